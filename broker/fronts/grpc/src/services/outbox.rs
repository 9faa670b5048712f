//! Queue of the replies of a stream. A client that reads nothing for a while is disconnected, so
//! that a stalled connection does not hold memory forever.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use millrace_cluster::{SubstreamMessage, SubstreamSource};
use millrace_front::Portion;
use millrace_types::Refusal;
use tokio::sync::mpsc;
use tonic::Status;

use crate::status::status;

/// Upper bound for replies that wait for the transport. The bound is low, because a reply can have
/// megabytes, but high enough to keep the transport busy while the next one is made.
const REPLIES_MAX: usize = 8;
/// A client that reads nothing for this long has stalled or is gone. This is the interval of three
/// keep-alive pings of HTTP/2.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The client has disconnected or stalled, so its stream ends without an error.
#[derive(Debug)]
pub(super) struct Gone;

/// The sending half of a stream's replies.
#[derive(Debug)]
pub(super) struct Outbox<T>(mpsc::Sender<Letter<T>>);

/// The receiving half, from which the transport reads.
#[derive(Debug)]
pub(super) struct Replies<T> {
    letters: mpsc::Receiver<Letter<T>>,
    /// Memory of the last reply. The transport asks for the next reply after it has sent that one.
    portion: Option<Portion>,
}

/// A reply, or the error that ends the stream.
#[derive(Debug)]
struct Letter<T> {
    reply: Result<T, Status>,
    /// Reserved memory of a reply with messages.
    portion: Option<Portion>,
}

pub(super) fn outbox<T>() -> (Outbox<T>, Replies<T>) {
    let (sender, letters) = mpsc::channel(REPLIES_MAX);
    let portion = None;
    (Outbox(sender), Replies { letters, portion })
}

impl<T: prost::Message + 'static> Replies<T> {
    /// The replies for a substream, which keeps their memory.
    pub(super) fn into_source(self) -> SubstreamSource {
        let mut letters = self.letters;
        let letters = stream::poll_fn(move |context| letters.poll_recv(context));
        let encode = |Letter { reply, portion }: Letter<T>| {
            let memory = portion.map(|portion| Box::new(portion) as Box<dyn Send>);
            reply.map(|reply| SubstreamMessage::new(&reply, memory))
        };
        letters.map(encode).boxed()
    }
}

impl<T> Stream for Replies<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.portion = None;
        let letter = ready!(self.letters.poll_recv(context));
        Poll::Ready(letter.map(|Letter { reply, portion }| {
            self.portion = portion;
            reply
        }))
    }
}

impl<T> Outbox<T> {
    /// Queues a reply without messages.
    pub(super) async fn send(&self, reply: T) -> Result<(), Gone> {
        self.post(Ok(reply), None).await
    }

    /// Queues a reply with messages, together with its reserved memory.
    pub(super) async fn send_large(&self, reply: T, portion: Portion) -> Result<(), Gone> {
        self.post(Ok(reply), Some(portion)).await
    }

    async fn post(&self, reply: Result<T, Status>, portion: Option<Portion>) -> Result<(), Gone> {
        let letter = Letter { reply, portion };
        let sent = self.0.send_timeout(letter, STALL_MAX).await;
        sent.map_err(|_| Gone)
    }

    /// Ends the stream with an error.
    pub(super) async fn fail(self, refusal: Refusal) {
        // If the client has disconnected, it cannot receive the error, and the stream has ended
        // anyway.
        let _gone = self.post(Err(status(refusal)), None).await;
    }

    /// True if a reply would have to wait.
    pub(super) fn is_full(&self) -> bool {
        self.0.capacity() == 0
    }

    /// Resolves when a reply would not have to wait. Cancel-safe.
    pub(super) async fn roomy(&self) {
        // If the client has disconnected, the next reply fails at once.
        drop(self.0.reserve().await);
    }

    /// Resolves when the client has disconnected. Cancel-safe.
    pub(super) async fn closed(&self) {
        self.0.closed().await;
    }
}
