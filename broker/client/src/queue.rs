//! Calls on queues without a session: receive a few messages, settle them, or look at messages
//! without taking them.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millrace_proto::v1::{
    self, Message, PeekRequest, ReceiveRequest, SettleRequest, peeked_message::State, settlement,
};
use tokio::time::Instant;

use crate::client::{Client, OnSilence};
use crate::error::Error;
use crate::message::{duration, timestamp, wire_duration};
use crate::routing::Route;

/// How a message is settled.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Settle {
    /// The message was handled, and is removed from the queue.
    Accept,
    /// The message was not handled, and goes back to the queue without counting a failure.
    Release {
        /// The message is not delivered again before this time has passed.
        delay: Duration,
    },
    /// Handling failed. The message is delivered again later, or becomes a dead letter if it failed
    /// too often.
    Retry {
        /// The message is not delivered again before this time has passed; `None` means the backoff
        /// of the queue.
        delay: Option<Duration>,
        /// Reason of the failure. It is kept with a dead letter.
        note: String,
    },
    /// The message can never be handled, and becomes a dead letter at once.
    Reject {
        /// Reason of the rejection. It is kept with the dead letter.
        note: String,
    },
    /// The message is still being handled: its lease starts anew.
    Extend,
}

/// A settlement of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settlement {
    /// Tag of the message's lease.
    pub tag: Bytes,
    /// How the message is settled.
    pub settle: Settle,
}

/// Options of [`Client::receive`].
#[derive(Clone, Debug)]
pub struct ReceiveOptions {
    /// Upper bound for the number of messages, 1 to 1000.
    pub messages_max: u32,
    /// Approximate upper bound for their bytes; 0 means the limit of the server.
    pub bytes_max: u64,
    /// How long to wait for the first message, at most 60 s.
    pub wait: Duration,
    /// Length of the leases; `None` means the length that the queue declares.
    pub lease: Option<Duration>,
}

impl Default for ReceiveOptions {
    fn default() -> Self {
        Self {
            messages_max: 1,
            bytes_max: 0,
            wait: Duration::ZERO,
            lease: None,
        }
    }
}

/// A message and its lease.
#[derive(Clone, Debug, PartialEq)]
pub struct Received {
    /// The message as it was published.
    pub message: Message,
    /// Names the lease when the message is settled. The content has no meaning for clients.
    pub tag: Bytes,
    /// Offset of the message in the queue.
    pub offset: u64,
    /// How often the delivery of the message has failed so far.
    pub attempts: u32,
    /// True if one more failure ends the deliveries of the message. Always false with brokers that
    /// do not report it.
    pub last_attempt: bool,
    /// How often the message was delivered, including this time.
    pub acquired: u32,
    /// When the message arrived in the queue.
    pub enqueued_at: SystemTime,
    /// Length of the lease, from the moment at which the message was sent.
    pub lease: Duration,
}

impl From<v1::Delivery> for Received {
    fn from(wire: v1::Delivery) -> Self {
        Self {
            message: wire.message.unwrap_or_default(),
            tag: wire.tag,
            offset: wire.offset,
            attempts: wire.attempts,
            last_attempt: wire.last_attempt,
            acquired: wire.acquired,
            enqueued_at: timestamp(wire.enqueued_at),
            lease: duration(wire.lease),
        }
    }
}

/// A message in a queue that was not taken.
#[derive(Clone, Debug, PartialEq)]
pub struct Peeked {
    /// The message as it was published.
    pub message: Message,
    /// Offset of the message in the queue.
    pub offset: u64,
    /// Whether the message is ready, delivered, or waits for its next delivery.
    pub state: State,
    /// How often the delivery of the message has failed so far.
    pub attempts: u32,
    /// How often the message was delivered.
    pub acquired: u32,
    /// When the message arrived in the queue.
    pub enqueued_at: SystemTime,
    /// The note of the last consumer of a parked message; otherwise empty.
    pub note: String,
}

impl From<v1::PeekedMessage> for Peeked {
    fn from(wire: v1::PeekedMessage) -> Self {
        Self {
            state: wire.state(),
            message: wire.message.unwrap_or_default(),
            offset: wire.offset,
            attempts: wire.attempts,
            acquired: wire.acquired,
            enqueued_at: timestamp(wire.enqueued_at),
            note: wire.note,
        }
    }
}

impl Client {
    /// Receives up to `messages_max` messages. Waits for the first one; the result is empty if none
    /// arrives.
    ///
    /// # Errors
    /// When the queue does not exist, an option is invalid, or no server can be reached.
    pub async fn receive(
        &self,
        address: &str,
        options: ReceiveOptions,
    ) -> Result<Vec<Received>, Error> {
        let request = ReceiveRequest {
            address: address.to_owned(),
            messages_max: options.messages_max,
            bytes_max: options.bytes_max,
            lease: options.lease.map(wire_duration),
            // Another server is tried if one freezes, and finds what the first has leased.
            receive_id: getrandom::u64().unwrap_or(0),
            ..ReceiveRequest::default()
        };
        let first_try = OnceLock::new();
        let ask = |route: Route| {
            let now = Instant::now();
            let waited = now.duration_since(*first_try.get_or_init(|| now));
            let request = ReceiveRequest {
                wait: Some(wire_duration(options.wait.saturating_sub(waited))),
                ..request.clone()
            };
            async move { route.consumer().receive(request).await }
        };
        let answer = self.query(Some((address, 0)), options.wait, ask).await?;
        Ok(answer.deliveries.into_iter().map(Received::from).collect())
    }

    /// Settles messages. The results have the same order as `settlements`.
    ///
    /// # Errors
    /// When the call as a whole failed. Each settlement also has a result of its own.
    pub async fn settle(
        &self,
        address: &str,
        settlements: &[Settlement],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let request = SettleRequest {
            address: address.to_owned(),
            settlements: settlements
                .iter()
                .map(|one| wire_settlement(vec![one.tag.clone()], &one.settle))
                .collect(),
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.consumer().settle(request).await }
        };
        let settling = self.call_with(OnSilence::Fail, Some((address, 0)), Duration::ZERO, ask);
        let answer = settling.await?;
        let refused = |tag: &Bytes| answer.refused.iter().find(|refused| refused.tag == *tag);
        Ok(settlements
            .iter()
            .map(|one| refused(&one.tag).map_or(Ok(()), |refused| Err(refusal(refused))))
            .collect())
    }

    /// Returns up to `messages_max` messages from an offset on, without taking them, and the offset
    /// at which to continue; `None` at the end of the queue.
    ///
    /// # Errors
    /// When the queue does not exist, or no server can be reached.
    pub async fn peek(
        &self,
        address: &str,
        from: u64,
        messages_max: u32,
    ) -> Result<(Vec<Peeked>, Option<u64>), Error> {
        let request = PeekRequest {
            address: address.to_owned(),
            from,
            messages_max,
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.consumer().peek(request).await }
        };
        let answer = self.query(Some((address, 0)), Duration::ZERO, ask).await?;
        let peeked = answer.messages.into_iter().map(Peeked::from);
        Ok((peeked.collect(), answer.next))
    }
}

/// Encodes several leases with the same outcome.
pub(crate) fn wire_settlement(tags: Vec<Bytes>, settle: &Settle) -> v1::Settlement {
    use settlement::Outcome;
    let (outcome, delay, note) = match settle {
        Settle::Accept => (Outcome::Accept, None, ""),
        Settle::Release { delay } => (Outcome::Release, Some(*delay), ""),
        Settle::Retry { delay, note } => (Outcome::Retry, *delay, note.as_str()),
        Settle::Reject { note } => (Outcome::Reject, None, note.as_str()),
        Settle::Extend => (Outcome::Extend, None, ""),
    };
    v1::Settlement {
        tags,
        outcome: outcome.into(),
        delay: delay.map(wire_duration),
        note: note.to_owned(),
        lease: None,
    }
}

/// Converts the refusal of one settlement.
pub(crate) fn refusal(refused: &v1::SettleRefusal) -> Error {
    match &refused.error {
        Some(error) => Error::from(error.clone()),
        None => Error::protocol("a settlement was refused without a reason"),
    }
}
