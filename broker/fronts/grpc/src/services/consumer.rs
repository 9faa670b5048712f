//! The `Consumer` service: delivers messages of queues and settles them. The cluster API keeps the
//! session of a stream. This module handles the frames of the stream, its keep-alive and its end.
//!
//! A stream can end in these ways. If the client closes the session, its messages are released. If
//! the client ends its frames or disconnects, the session can be resumed until its time to live is
//! over. If the client is silent for that long and holds no message, the session is closed. The
//! leader can also end the session or stop.

pub(super) mod session;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_cluster::argument::{self, Bounded, invalid};
use millrace_cluster::{
    ANSWER_BYTES_MAX, Caller, Delivered, FailurePolicy, Inbound, MESSAGES_MAX, Peek, Receive,
    SettleTag, WAIT_MAX, check_settle,
};
use millrace_front::{Meter, Unread};
use millrace_proto::encoded::consumer_server::Consumer;
use millrace_proto::{encoded, v1};
use millrace_types::{Address, Offset, Refusal};
use prost::Message as _;
use tonic::{Request, Response, Status, Streaming};

use super::outbox::{Replies, outbox};
use super::serve::serve;
use super::{Front, caller};
use crate::convert;
use crate::convert::time;
use crate::status::status;
use crate::traffic::holding;
use crate::transport::Spawner;

/// Default number of messages for `Peek`.
const PEEK_MESSAGES_DEFAULT: u32 = 10;

/// Implements `Consumer`.
#[derive(Clone, Debug)]
pub(super) struct ConsumerService(pub(super) Front);

/// The client of a call whose answer contains messages.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) caller: Caller,
    /// Memory of the answers that the client has not read.
    pub(super) unread: Arc<Unread>,
    /// `None` if another node forwards the call. That node counts the messages.
    pub(super) meter: Option<Meter>,
}

impl Client {
    pub(super) fn count_delivered(&self, messages: usize) {
        if let Some(meter) = &self.meter {
            meter.delivered(messages);
        }
    }

    fn count_leased(&self, queue: &Address, delivered: &[Delivered]) {
        if let Some(meter) = &self.meter {
            meter.delivered(delivered.len());
            meter.waited(queue, delivered);
        }
    }
}

serve! {
    impl Consumer for ConsumerService {
        type ConsumeStream = Replies<encoded::ConsumeReply>;
        fn consume(Streaming<v1::ConsumeFrame>) -> Replies<encoded::ConsumeReply>;
        fn receive(v1::ReceiveRequest) -> encoded::ReceiveResponse;
        fn settle(v1::SettleRequest) -> v1::SettleResponse;
        fn peek(v1::PeekRequest) -> encoded::PeekResponse;
    }
}

impl ConsumerService {
    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeFrame>>,
    ) -> Result<Response<Replies<encoded::ConsumeReply>>, Status> {
        self.0.admit()?;
        let client = self.0.client(&request);
        let connection = request.extensions().get().cloned();
        let frames = request.into_inner().into();
        Ok(Response::new(start(&self.0, connection, client, frames)))
    }

    async fn receive(
        &self,
        request: Request<v1::ReceiveRequest>,
    ) -> Result<Response<encoded::ReceiveResponse>, Status> {
        self.0.admit()?;
        let client = self.0.client(&request);
        let Client { caller, unread, .. } = &client;
        let request = request.into_inner();
        let mut wanted = receive(&request).map_err(status)?;
        if request.wait.is_none() {
            wanted.wait = self.0.cluster.receive_wait(&wanted.address);
        }
        // Memory is taken later, because the first message may arrive after a long time.
        unread.ready().await.map_err(status)?;
        let mut room = None;
        let take = &mut |bytes| room.insert(unread.take_some(bytes)).bytes();
        let (cluster, queue) = (&self.0.cluster, wanted.address.clone());
        let (mut delivered, ready) = if request.count_ready {
            let received = cluster.receive_counting(caller, wanted, take).await;
            received.map(|it| (it.messages, it.ready)).map_err(status)?
        } else {
            (
                cluster
                    .receive(caller, wanted, take)
                    .await
                    .map_err(status)?,
                0,
            )
        };
        client.count_leased(&queue, &delivered);
        let handover = Arc::new(self.0.cluster.handover(caller, &delivered));
        convert::detach(delivered.iter_mut().map(|one| &mut one.message));
        let answer = encoded::ReceiveResponse {
            deliveries: delivered.into_iter().map(convert::delivery).collect(),
            ready,
        };
        let bytes = answer.encoded_len() as u64;
        let room = room.unwrap_or_else(|| unread.enter(bytes));
        let mut response = holding(room.fit(bytes), answer);
        response.extensions_mut().insert(handover);
        Ok(response)
    }

    async fn settle(
        &self,
        request: Request<v1::SettleRequest>,
    ) -> Result<Response<v1::SettleResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let address = optional_address(&request.address).map_err(status)?;
        let (entries, mut refused) = split(request.settlements).map_err(status)?;
        let tags: Vec<_> = entries.iter().map(|entry| entry.tag.clone()).collect();
        let mut settled = 0;
        if !entries.is_empty() {
            let answers = self.0.cluster.settle(&caller, address.as_ref(), entries);
            for (tag, answer) in tags.into_iter().zip(answers.await.map_err(status)?) {
                match answer {
                    Ok(()) => settled += 1,
                    Err(refusal) => refused.push(convert::settle_refusal(tag, refusal)),
                }
            }
        }
        let refused = convert::bounded::settle_refusals(refused);
        Ok(Response::new(v1::SettleResponse { refused, settled }))
    }

    async fn peek(
        &self,
        request: Request<v1::PeekRequest>,
    ) -> Result<Response<encoded::PeekResponse>, Status> {
        self.0.admit()?;
        let Client { caller, unread, .. } = self.0.client(&request);
        let room = unread.take(ANSWER_BYTES_MAX).await.map_err(status)?;
        let wanted = peek(&request.into_inner(), room.bytes()).map_err(status)?;
        let peeked = self.0.cluster.peek(&caller, wanted).await;
        let mut peeked = peeked.map_err(status)?;
        convert::detach(peeked.messages.iter_mut().map(|one| &mut one.message));
        let answer = encoded::PeekResponse {
            messages: peeked.messages.into_iter().map(convert::peeked).collect(),
            next: peeked.next.map(Offset::get),
        };
        Ok(holding(room.fit(answer.encoded_len() as u64), answer))
    }
}

/// Begins to serve a `Consume` stream.
pub(super) fn start(
    front: &Front,
    connection: Option<Spawner>,
    client: Client,
    frames: Inbound<v1::ConsumeFrame>,
) -> Replies<encoded::ConsumeReply> {
    let (outbox, replies) = outbox();
    let serving = session::serve(front.cluster.clone(), client, frames, outbox);
    front.run_stream(connection, "consume stream", Box::pin(serving));
    replies
}

impl Front {
    /// Returns the client of a call whose answer contains messages.
    pub(super) fn client<T>(&self, request: &Request<T>) -> Client {
        let caller = caller(request);
        Client {
            meter: (!caller.is_passed_on()).then(|| self.meter.clone()),
            caller,
            unread: self.traffic.unread(request.extensions()),
        }
    }
}

fn receive(request: &v1::ReceiveRequest) -> Result<Receive, Refusal> {
    let messages_max = Bounded {
        field: "messages_max",
        default: 1,
        max: MESSAGES_MAX,
    };
    let wait = request.wait.as_ref();
    let wait_ms = wait.map(|wait| argument::millis("wait", wait, WAIT_MAX));
    Ok(Receive {
        address: argument::address(&request.address)?,
        messages_max: messages_max.check(request.messages_max)?,
        bytes_max: answer_bytes(request.bytes_max)?,
        wait: Duration::from_millis(wait_ms.transpose()?.unwrap_or(0)),
        lease: request.lease.as_ref().map(time::lease).transpose()?,
        policy: failure_policy(request.failure_policy)?,
        id: std::num::NonZeroU64::new(request.receive_id),
    })
}

fn failure_policy(number: i32) -> Result<FailurePolicy, Refusal> {
    use v1::FailurePolicy::{Count, Requeue, Suspect, Unspecified};
    match v1::FailurePolicy::try_from(number) {
        Ok(Unspecified | Suspect) => Ok(FailurePolicy::Suspect),
        Ok(Count) => Ok(FailurePolicy::Count),
        Ok(Requeue) => Ok(FailurePolicy::Requeue),
        Err(_) => Err(invalid("failure_policy", format!("{number} is no policy"))),
    }
}

fn peek(request: &v1::PeekRequest, bytes_max: u64) -> Result<Peek, Refusal> {
    let messages_max = Bounded {
        field: "messages_max",
        default: PEEK_MESSAGES_DEFAULT,
        max: MESSAGES_MAX,
    };
    Ok(Peek {
        address: argument::address(&request.address)?,
        from: Offset::new(request.from),
        messages_max: messages_max.check(request.messages_max)?,
        bytes_max,
    })
}

/// Checks the maximum size of an answer. 0 stands for the upper bound.
pub(super) fn answer_bytes(bytes_max: u64) -> Result<u64, Refusal> {
    match bytes_max {
        0 => Ok(ANSWER_BYTES_MAX),
        bytes if bytes > ANSWER_BYTES_MAX => {
            let text = format!("is {bytes}; want at most {ANSWER_BYTES_MAX}");
            Err(invalid("bytes_max", text).with("limit", ANSWER_BYTES_MAX.to_string()))
        }
        bytes => Ok(bytes),
    }
}

/// Parses an address, which may be empty because a tag already names its queue. If it is set, it is
/// only checked.
fn optional_address(text: &str) -> Result<Option<Address>, Refusal> {
    if text.is_empty() {
        return Ok(None);
    }
    argument::address(text).map(Some)
}

/// Refused tags, as the client receives them.
type Refused = Vec<v1::SettleRefusal>;

/// Separates valid tags from those that are refused before the cluster sees them.
///
/// # Errors
/// `INVALID_ARGUMENT` if there are too many tags. Then none of them is settled.
fn split(settlements: Vec<v1::Settlement>) -> Result<(Vec<SettleTag>, Refused), Refusal> {
    let tags: usize = settlements.iter().map(|one| one.tags.len()).sum();
    check_settle(tags)?;
    let mut good = Vec::with_capacity(tags);
    let mut refused = Vec::new();
    for entry in convert::settlements(settlements) {
        match entry {
            Ok(entry) => good.push(entry),
            Err((tag, refusal)) => refused.push(convert::settle_refusal(tag, refusal)),
        }
    }
    Ok((good, refused))
}

/// Adds the tags that the cluster refused to those that were refused before.
fn refusals(mut refused: Refused, more: Vec<(Bytes, Refusal)>) -> Refused {
    let more = more.into_iter();
    refused.extend(more.map(|(tag, why)| convert::settle_refusal(tag, why)));
    convert::bounded::settle_refusals(refused)
}
