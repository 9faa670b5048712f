//! Queue of the replies of a stream. A client that reads nothing for a while is disconnected, so
//! that a stalled connection does not hold memory forever.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use millrace_cluster::{SubstreamMessage, SubstreamSource};
use millrace_front::Portion;
use millrace_types::Refusal;
use parking_lot::Mutex;
use tokio::task::coop::consume_budget;
use tokio::time::timeout;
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

/// The sending half of a stream's replies, for one task.
#[derive(Debug)]
pub(super) struct Outbox<T>(Arc<Mutex<Letters<T>>>);

/// The receiving half, from which the transport reads.
#[derive(Debug)]
pub(super) struct Replies<T> {
    letters: Arc<Mutex<Letters<T>>>,
    /// Memory of the last reply. The transport asks for the next reply after it has sent that one.
    portion: Option<Portion>,
}

/// What both halves share. A channel of tokio would take kilobytes for each stream.
#[derive(Debug)]
struct Letters<T> {
    waiting: VecDeque<Letter<T>>,
    /// True once one of the halves is dropped.
    is_closed: bool,
    sender: Option<Waker>,
    receiver: Option<Waker>,
}

/// A reply, or the error that ends the stream.
#[derive(Debug)]
struct Letter<T> {
    reply: Result<T, Status>,
    /// Reserved memory of a reply with messages.
    portion: Option<Portion>,
}

pub(super) fn outbox<T>() -> (Outbox<T>, Replies<T>) {
    let letters = Arc::new(Mutex::new(Letters {
        waiting: VecDeque::new(),
        is_closed: false,
        sender: None,
        receiver: None,
    }));
    let portion = None;
    (Outbox(Arc::clone(&letters)), Replies { letters, portion })
}

impl<T: prost::Message + 'static> Replies<T> {
    /// The replies for a substream, which keeps their memory.
    pub(super) fn into_source(self) -> SubstreamSource {
        let letters = stream::poll_fn(move |context| self.poll_letter(context));
        let encode = |Letter { reply, portion }: Letter<T>| {
            let memory = portion.map(|portion| Box::new(portion) as Box<dyn Send>);
            reply.map(|reply| SubstreamMessage::new(&reply, memory))
        };
        letters.map(encode).boxed()
    }
}

impl<T> Replies<T> {
    fn poll_letter(&self, context: &Context<'_>) -> Poll<Option<Letter<T>>> {
        let mut letters = self.letters.lock();
        let was_full = letters.is_full();
        let letter = letters.waiting.pop_front();
        if letter.is_none() && !letters.is_closed {
            register(&mut letters.receiver, context);
            return Poll::Pending;
        }
        let sender = letters.sender.take_if(|_| was_full);
        drop(letters);
        wake(sender);
        Poll::Ready(letter)
    }
}

impl<T> Stream for Replies<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.portion = None;
        let letter = ready!(self.poll_letter(context));
        Poll::Ready(letter.map(|Letter { reply, portion }| {
            self.portion = portion;
            reply
        }))
    }
}

impl<T> Drop for Replies<T> {
    fn drop(&mut self) {
        let mut letters = self.letters.lock();
        letters.is_closed = true;
        let (_unread, sender) = (std::mem::take(&mut letters.waiting), letters.sender.take());
        drop(letters);
        wake(sender);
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
        if self.is_full() {
            // Boxed, so that a stream does not keep the memory of the timer.
            let roomy = Box::pin(timeout(STALL_MAX, self.roomy()));
            roomy.await.map_err(|_| Gone)?;
        } else {
            // A stream whose replies are always ready must not keep its thread.
            consume_budget().await;
        }
        let mut letters = self.0.lock();
        if letters.is_closed {
            return Err(Gone);
        }
        letters.waiting.push_back(Letter { reply, portion });
        let receiver = letters.receiver.take();
        drop(letters);
        wake(receiver);
        Ok(())
    }

    /// Ends the stream with an error.
    pub(super) async fn fail(self, refusal: Refusal) {
        // If the client has disconnected, it cannot receive the error, and the stream has ended
        // anyway.
        let _gone = self.post(Err(status(refusal)), None).await;
    }

    /// True if a reply would have to wait.
    pub(super) fn is_full(&self) -> bool {
        self.0.lock().is_full()
    }

    /// Resolves when a reply would not have to wait. Cancel-safe.
    pub(super) async fn roomy(&self) {
        // If the client has disconnected, nothing waits, and the next reply fails at once.
        self.until(|letters| !letters.is_full()).await;
    }

    /// Resolves when the client has disconnected. Cancel-safe.
    pub(super) async fn closed(&self) {
        self.until(|letters| letters.is_closed).await;
    }

    fn until(&self, holds: fn(&Letters<T>) -> bool) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            let mut letters = self.0.lock();
            if holds(&letters) {
                return Poll::Ready(());
            }
            register(&mut letters.sender, context);
            Poll::Pending
        })
    }
}

impl<T> Drop for Outbox<T> {
    fn drop(&mut self) {
        let mut letters = self.0.lock();
        letters.is_closed = true;
        let receiver = letters.receiver.take();
        drop(letters);
        wake(receiver);
    }
}

impl<T> Letters<T> {
    fn is_full(&self) -> bool {
        self.waiting.len() >= REPLIES_MAX
    }
}

fn register(waker: &mut Option<Waker>, context: &Context<'_>) {
    match waker {
        Some(known) => known.clone_from(context.waker()),
        None => *waker = Some(context.waker().clone()),
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use millrace_cluster::draining;

    use super::*;

    #[tokio::test]
    async fn more_replies_than_fit_arrive_in_order_and_before_the_error() {
        let (outbox, replies) = outbox();
        let sending = tokio::spawn(async move {
            for number in 0..100 {
                outbox.send(number).await.unwrap();
                assert!(outbox.0.lock().waiting.len() <= REPLIES_MAX);
            }
            outbox.fail(draining()).await;
        });

        let arrived: Vec<Option<u32>> = replies.map(Result::ok).collect().await;

        let expected: Vec<Option<u32>> = (0..100).map(Some).chain([None]).collect();
        assert_eq!(arrived, expected);
        sending.await.unwrap();
    }

    #[tokio::test]
    async fn a_sender_that_waits_learns_that_the_client_is_gone() {
        let (outbox, replies) = outbox();
        while !outbox.is_full() {
            outbox.send(1).await.unwrap();
        }
        assert!(outbox.closed().now_or_never().is_none());

        tokio::spawn(async move { drop(replies) });

        assert!(outbox.send(2).await.is_err());
        assert!(outbox.closed().now_or_never().is_some());
    }
}
