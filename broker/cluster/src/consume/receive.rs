//! Receives messages of a queue in single calls, and shows messages without taking them.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use millrace_access::Verb;
use millrace_node::{
    Broker, ConsumerClient, Delivered, Handover, Peek, PeekAnswer, Receive, WAIT_MAX,
};
use millrace_proto::v1;
use millrace_types::{RECEIVE_ID_LEVEL, RULES_LEVEL, Refusal};

use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::base::system::random;
use crate::base::wire;
use crate::consume::ConsumeLayer;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

/// Upper bound for the size of one answer, unless its first message alone is larger. It is below
/// the default limit of gRPC clients, 4 MiB.
pub const ANSWER_BYTES_MAX: u64 = 4 << 20;
/// Upper bound for the tags of one settlement, which limits the work of one command.
pub const SETTLE_TAGS_MAX: usize = 10_000;

/// Time that is reserved for an answer to reach its caller: a round trip around the world.
const ON_ITS_WAY_MAX: Duration = Duration::from_millis(200);
/// For calls with a short deadline, this part of the remaining time is reserved instead, if that is
/// less.
const ON_ITS_WAY_PARTS: u32 = 10;

/// Checks how many tags are settled together.
///
/// # Errors
/// `INVALID_ARGUMENT` if there are too many. Then none of them is settled.
pub fn check_settle(tags: usize) -> Result<(), Refusal> {
    if tags <= SETTLE_TAGS_MAX {
        return Ok(());
    }
    let text = format!("have {tags} tags; want at most {SETTLE_TAGS_MAX}; none was settled");
    Err(invalid("settlements", text)
        .with("limit", SETTLE_TAGS_MAX.to_string())
        .with("actual", tags.to_string()))
}

/// The result of `Cluster::receive_counting`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The messages, as `Cluster::receive` returns them.
    pub messages: Vec<Delivered>,
    /// Number of messages that are still ready.
    pub ready: u64,
}

/// Whether a call counts the messages that are still ready.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remaining {
    Ignored,
    Counted,
}

impl ConsumeLayer {
    /// Receives messages of a queue, and waits for the first one. An empty answer is not an error.
    /// Before messages are read, which may be long after the call, `room` is called with an upper
    /// bound of their size in bytes. It reserves memory and returns the number of bytes that may be
    /// read. One message is returned in any case.
    ///
    /// # Errors
    /// The refusal, also if the caller loses its right while it waits.
    #[crate::boxed]
    pub async fn receive(
        &self,
        caller: &Caller,
        receive: Receive,
        room: &mut (dyn FnMut(u64) -> u64 + Send),
    ) -> Result<Vec<Delivered>, Refusal> {
        let received = self.take_messages(caller, receive, room, Remaining::Ignored);
        Ok(received.await?.messages)
    }

    /// Like [`Self::receive`], and counts the messages that are still ready.
    ///
    /// # Errors
    /// The refusal; `INVALID_ARGUMENT` below feature level 4.
    #[crate::boxed]
    pub async fn receive_counting(
        &self,
        caller: &Caller,
        receive: Receive,
        room: &mut (dyn FnMut(u64) -> u64 + Send),
    ) -> Result<Received, Refusal> {
        self.require_level(RULES_LEVEL, "count_ready").await?;
        self.take_messages(caller, receive, room, Remaining::Counted)
            .await
    }

    async fn take_messages(
        &self,
        caller: &Caller,
        mut receive: Receive,
        room: impl FnMut(u64) -> u64 + Send,
        remaining: Remaining,
    ) -> Result<Received, Refusal> {
        let right = (&[Verb::Consume][..], receive.address.clone());
        let mut lapse = self.lapse(caller, Some(right));
        let caller = &self.admit(caller, Verb::Consume, &receive.address).await?;
        let find = || self.broker().receive_shard(&receive);
        let shard = self.awaiting_catalogue(caller, find).await?;
        self.check_owner(caller, &receive.address)?;
        // Stop waiting before the caller's deadline. Otherwise, the call could lease messages for a
        // caller that has given up, and other consumers would lack them.
        let until = caller.left().map(|left| {
            let on_its_way = ON_ITS_WAY_MAX.min(left / ON_ITS_WAY_PARTS);
            Instant::now() + left - on_its_way
        });
        let (mut caller, client) = self.introduced(caller);
        if self.broker().feature_level() >= RECEIVE_ID_LEVEL {
            if receive.id.is_none() {
                receive.id = NonZeroU64::new(u64::from_le_bytes(random()?));
            }
            // A repetition finds the leases that a lost leader has granted.
            let policy = caller.retry_policy().unwrap_or(RetryPolicy::ELECTION);
            caller = caller.awaiting_leader(policy.at_least_once());
        } else {
            // At this feature level leaders ignore ids, so a retry would miss the first messages.
            receive.id = None;
        }
        let call = Receiving {
            receive,
            client,
            began: Instant::now(),
            until,
            room,
            remaining,
            cluster: self,
        };
        tokio::select! {
            biased;
            refusal = lapse.ended() => Err(refusal),
            answer = self.at_leader(&caller, shard, call) => answer,
        }
    }

    /// Guards an answer with messages until it is sent to the caller of [`Self::receive`]. If it
    /// is dropped before, the messages return to their queue at once. If it is sent so late that
    /// the caller may have given up, the end of the leases does not count as a failure.
    pub fn handover(&self, caller: &Caller, delivered: &[Delivered]) -> Handover {
        let tags = delivered.iter().map(|one| one.tag.clone());
        let left = caller.left();
        let in_time = left.map(|left| Instant::now() + left.saturating_sub(ON_ITS_WAY_MAX));
        self.broker().handover(tags, in_time)
    }

    /// Shows messages of a queue without taking them.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn peek(&self, caller: &Caller, peek: Peek) -> Result<PeekAnswer, Refusal> {
        let caller = &self.admit(caller, Verb::Browse, &peek.address).await?;
        let shard = self.queue_shard(caller, &peek.address).await?;
        self.at_leader(caller, shard, Peeking(peek)).await
    }
}

struct Receiving<'a, F> {
    receive: Receive,
    client: ConsumerClient,
    began: Instant,
    /// If no message has come by this time, the call is answered without messages.
    until: Option<Instant>,
    room: F,
    remaining: Remaining,
    cluster: &'a ConsumeLayer,
}

impl<F: FnMut(u64) -> u64 + Send> Receiving<'_, F> {
    /// The rest of the wait, so that it does not begin anew at the next leader.
    fn wait_left(&self) -> Duration {
        let wait = self.receive.wait.min(WAIT_MAX);
        wait.saturating_sub(self.began.elapsed())
    }

    /// True if this node was frozen during a try, so that the leases of its answer may have ended.
    /// Another try with the same id gets the messages that the call holds now.
    fn must_ask_again(&self, began: Instant) -> bool {
        self.receive.id.is_some() && self.cluster.freeze_since(began).is_some()
    }

    async fn take(&mut self, broker: &Broker, wait: Duration) -> Result<Received, Refusal> {
        let mut receive = self.receive.clone();
        receive.wait = wait;
        let _poll = broker.begin_poll(&self.receive.address, &self.client);
        let messages = broker.receive_within(receive, &mut self.room).await?;
        let ready = match self.remaining {
            Remaining::Ignored => 0,
            Remaining::Counted => broker.ready(&self.receive.address).await,
        };
        Ok(Received { messages, ready })
    }
}

impl<F: FnMut(u64) -> u64 + Send> AtLeader for Receiving<'_, F> {
    type Answer = Received;

    fn is_poll(&self) -> bool {
        !self.wait_left().is_zero()
    }

    async fn here(&mut self, broker: &Broker) -> Result<Received, Refusal> {
        let (began, mut wait) = (Instant::now(), self.wait_left());
        if let Some(until) = self.until {
            wait = wait.min(until.saturating_duration_since(began));
        }
        let received = self.take(broker, wait).await?;
        if received.messages.is_empty() || !self.must_ask_again(began) {
            return Ok(received);
        }
        self.take(broker, Duration::ZERO).await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<Received, Refusal> {
        let Receive {
            address,
            messages_max,
            bytes_max,
            lease,
            policy,
            id,
            ..
        } = &self.receive;
        let mut request = v1::ReceiveRequest {
            address: address.to_string(),
            messages_max: *messages_max,
            bytes_max: (*bytes_max).clamp(1, ANSWER_BYTES_MAX),
            wait: Some(wire::duration(self.wait_left())),
            lease: lease.map(wire::duration),
            failure_policy: wire::failure_policy(*policy).into(),
            count_ready: self.remaining == Remaining::Counted,
            receive_id: id.map_or(0, NonZeroU64::get),
        };
        let (mut consumer, began) = (remote.consumer(), Instant::now());
        let call = consumer.receive(remote.request(caller, request.clone()));
        let answer = tokio::select! {
            biased;
            () = self.cluster.tasks().stop().draining() => None,
            answer = remote.ask(call) => {
                Some(answer?).filter(|it| it.deliveries.is_empty() || !self.must_ask_again(began))
            }
        };
        let answer = if let Some(answer) = answer {
            answer
        } else {
            // This node stops, or was frozen while the leases of an answer may have ended. A last
            // try fetches the messages that the call holds now.
            request.wait = Some(wire::duration(Duration::ZERO));
            let last = consumer.receive(remote.request(caller, request));
            remote.ask(last).await?
        };
        Ok(Received {
            messages: answer.deliveries.into_iter().map(wire::delivered).collect(),
            ready: answer.ready,
        })
    }
}

struct Peeking(Peek);

impl AtLeader for Peeking {
    type Answer = PeekAnswer;

    async fn here(&mut self, broker: &Broker) -> Result<PeekAnswer, Refusal> {
        broker.peek(self.0.clone()).await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<PeekAnswer, Refusal> {
        let request = v1::PeekRequest {
            address: self.0.address.to_string(),
            from: self.0.from.get(),
            messages_max: self.0.messages_max,
        };
        let mut consumer = remote.consumer();
        let call = consumer.peek(remote.request(caller, request));
        Ok(wire::peeked(remote.look(call).await?))
    }
}
