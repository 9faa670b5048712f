//! A message on its way to subscribers, and its one encoding for disks and for other nodes.

use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use millrace_proto::v1;
use millrace_types::{ErrorCode, Qos, Refusal, Wall};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::backlog::BudgetCharge;
use crate::base::marks;

/// Format version of an encoded message.
const VERSION: u8 = 1;
/// Bytes of an encoded message besides its texts and its record, at most.
const HEAD_BYTES_MAX: usize = 40;

/// A message for watchers, inboxes and last values. All of its subscribers share one `Arc`.
pub struct LiveMessage {
    /// The subject of `record`.
    pub subject: String,
    /// The quality of service with which it was published.
    pub qos: Qos,
    /// True if it was published as the last value of its subject.
    pub retain: bool,
    /// Client id of the publisher, for subscriptions with `no_local`.
    pub sender: Option<String>,
    /// For a last value, the [`crate::ClientSession::epoch`] of the publisher's connection.
    pub epoch: Option<u64>,
    /// When a node took the message.
    pub published_at: Wall,
    /// How long after `published_at` the message is of use.
    pub ttl_ms: Option<u64>,
    /// The encoded `v1::Message`, without a length before it.
    pub record: Bytes,
    cache: OnceLock<Box<dyn Any + Send + Sync>>,
    /// Counts the message against the node's budget, from its first backlog on.
    pub(super) charge: OnceLock<BudgetCharge>,
}

/// What precedes the record.
#[derive(Serialize, Deserialize)]
struct Head<'a> {
    subject: &'a str,
    qos: Qos,
    retain: bool,
    sender: Option<&'a str>,
    epoch: Option<u64>,
    published_at: Wall,
    ttl_ms: Option<u64>,
}

impl LiveMessage {
    /// Encodes a message that is published at `now`.
    #[must_use]
    pub fn new(
        message: &v1::Message,
        qos: Qos,
        retain: bool,
        sender: Option<String>,
        now: Wall,
    ) -> Self {
        Self {
            subject: message.subject.clone(),
            qos,
            retain,
            sender,
            epoch: None,
            published_at: now,
            ttl_ms: message.ttl.map(marks::millis),
            record: message.encode_to_vec().into(),
            cache: OnceLock::new(),
            charge: OnceLock::new(),
        }
    }

    /// True if a message is due after `now`. Only queues can hold it back; no subscriber gets it.
    #[must_use]
    pub fn is_delayed(message: &v1::Message, now: Wall) -> bool {
        message.deliver_at.is_some_and(|due| marks::wall(due) > now)
    }

    /// The message as it is stored and sent to other nodes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_after(Vec::with_capacity(self.size())).into()
    }

    /// Appends the encoded message to `bytes`.
    pub(crate) fn encode_after(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        let head = Head {
            subject: &self.subject,
            qos: self.qos,
            retain: self.retain,
            sender: self.sender.as_deref(),
            epoch: self.epoch,
            published_at: self.published_at,
            ttl_ms: self.ttl_ms,
        };
        bytes.push(VERSION);
        let mut bytes =
            postcard::serialize_with_flavor(&head, bytes).expect("a vector grows as needed");
        bytes.extend_from_slice(&self.record);
        bytes
    }

    /// The reverse of `encode`; `None` if the bytes are damaged or from a later version. The record
    /// shares the memory of `bytes`.
    #[must_use]
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let rest = bytes.strip_prefix(&[VERSION])?;
        let (head, record): (Head<'_>, _) = postcard::take_from_bytes(rest).ok()?;
        Some(Self {
            subject: head.subject.into(),
            qos: head.qos,
            retain: head.retain,
            sender: head.sender.map(Into::into),
            epoch: head.epoch,
            published_at: head.published_at,
            ttl_ms: head.ttl_ms,
            record: bytes.slice_ref(record),
            cache: OnceLock::new(),
            charge: OnceLock::new(),
        })
    }

    /// Decodes the record. The payload is not copied.
    ///
    /// # Errors
    /// `INTERNAL` if the record is damaged.
    pub fn message(&self) -> Result<v1::Message, Refusal> {
        v1::Message::decode(self.record.clone()).map_err(|error| {
            Refusal::new(
                ErrorCode::Internal,
                format!("a message is damaged: {error}"),
            )
        })
    }

    /// Upper bound of the length of `encode`, which is also about the memory of the message.
    #[must_use]
    pub fn size(&self) -> usize {
        let sender = self.sender.as_ref().map_or(0, String::len);
        HEAD_BYTES_MAX + self.subject.len() + sender + self.record.len()
    }

    /// When the time to live ends.
    #[must_use]
    pub fn expires_at(&self) -> Option<Wall> {
        self.ttl_ms.map(|ttl| self.published_at.plus_millis(ttl))
    }

    /// True if the time to live has passed. A message with a time to live of 0 can still be
    /// delivered in the millisecond of its publish.
    #[must_use]
    pub fn is_expired(&self, now: Wall) -> bool {
        self.expires_at().is_some_and(|end| now > end)
    }

    /// A value that is made once for all subscribers, such as a front's encoding. Only the first
    /// type that is asked for is kept; others are made for each call.
    pub fn cached<T: Any + Clone + Send + Sync>(&self, make: impl FnOnce() -> T) -> Cow<'_, T> {
        let mut make = Some(make);
        let mut made = || make.take().expect("a value is either kept or returned")();
        match self.cache.get_or_init(|| Box::new(made())).downcast_ref() {
            Some(kept) => Cow::Borrowed(kept),
            None => Cow::Owned(made()),
        }
    }
}

/// A copy has an empty cache, since its fields may be changed.
impl Clone for LiveMessage {
    fn clone(&self) -> Self {
        Self {
            subject: self.subject.clone(),
            sender: self.sender.clone(),
            record: self.record.clone(),
            cache: OnceLock::new(),
            charge: OnceLock::new(),
            ..*self
        }
    }
}

impl PartialEq for LiveMessage {
    fn eq(&self, other: &Self) -> bool {
        self.encode() == other.encode()
    }
}

impl Eq for LiveMessage {}

impl fmt::Debug for LiveMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveMessage")
            .field("subject", &self.subject)
            .field("qos", &self.qos)
            .field("retain", &self.retain)
            .field("sender", &self.sender)
            .field("record_bytes", &self.record.len())
            .finish_non_exhaustive()
    }
}
