//! What subscriptions by subject ask for, and who numbers the messages that reach them.

use serde::{Deserialize, Serialize};

use crate::filter::SubjectFilter;
use crate::id::{LogId, NodeId, ShardId};

/// The limits of a persistent session, which it gets from the listener at each connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLimits {
    /// Longest time for which the session outlasts its connection.
    pub expiry_ms: u64,
    /// Number of messages beyond which the inbox of an absent client does not grow.
    pub inbox_messages: u32,
    /// The same in bytes.
    pub inbox_bytes: u64,
    /// Shared subscriptions count too.
    pub subscriptions: u32,
}

impl SessionLimits {
    /// The limits of a session that has none of its own. Stored entries depend on these values.
    pub const FIXED: Self = Self {
        expiry_ms: 7 * 24 * 3_600_000,
        inbox_messages: 1_000,
        inbox_bytes: 16 << 20,
        subscriptions: 100,
    };
    /// The highest settings. One entry may have to search or release a whole inbox.
    pub const MAX: Self = Self {
        expiry_ms: 87_600 * 3_600_000,
        inbox_messages: 100_000,
        inbox_bytes: 1 << 30,
        subscriptions: 10_000,
    };
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            subscriptions: Self::MAX.subscriptions,
            ..Self::FIXED
        }
    }
}

/// How often a message is delivered, as in MQTT. A higher one promises more.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Qos {
    /// The message is not acknowledged, and may be lost.
    #[default]
    AtMostOnce,
    /// The message is sent until it is acknowledged.
    AtLeastOnce,
    /// As `AtLeastOnce`, and the receiver recognises a repetition.
    ExactlyOnce,
}

impl Qos {
    /// MQTT's number: 0, 1 or 2.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// `None` for a number above 2.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }
}

/// A client's subscription to the subjects of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectSubscription {
    /// A client has at most one subscription for each filter.
    pub filter: SubjectFilter,
    /// Messages with a higher QoS are delivered with this one.
    pub qos: Qos,
    /// True if messages that the same client id has published are left out.
    pub no_local: bool,
    /// True if deliveries keep the publisher's retain flag.
    pub retain_as_published: bool,
    /// Chosen by the client, and returned with each delivery.
    pub id: Option<u32>,
}

impl SubjectSubscription {
    /// A subscription without options.
    #[must_use]
    pub const fn new(filter: SubjectFilter, qos: Qos) -> Self {
        Self {
            filter,
            qos,
            no_local: false,
            retain_as_published: false,
            id: None,
        }
    }
}

/// A sender that numbers its messages, so that receivers can skip those that it repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LiveSource {
    /// The publishers of a node. The numbers begin again with each incarnation.
    Node {
        /// The node that took the messages from its clients.
        node: NodeId,
        /// Higher for each later start of the node.
        incarnation: u64,
    },
    /// The outbox of a shard, whichever replica leads it.
    Outbox(ShardId),
    /// The dead letters of a queue, whichever replica leads it. Needs `SESSION_HOMES_LEVEL`.
    DeadLetters(LogId),
}
