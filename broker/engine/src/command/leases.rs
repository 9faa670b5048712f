//! What commands say about the leases of a session.

use alloc::vec::Vec;

use millrace_types::{Count, LogId, Offset, SUSPECTS_LEVEL, SessionId};
use serde::{Deserialize, Serialize};

use crate::codec::fields::numbered;

/// Upper bound of what a session has in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// Number of messages; 0 stops deliveries.
    pub messages: Count,
    /// Bytes of the messages; a single message may exceed it when nothing else is in flight.
    pub bytes: u64,
}

/// Identifies one lease, as its holder does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId {
    /// Offset of the leased message.
    pub offset: Offset,
    /// How often the message has been delivered, including this time. Distinguishes this lease from
    /// others of the same message.
    pub acquired: u32,
}

/// Leases that one connection of a session has sent to its client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentLeases {
    /// The session that owns the leases.
    pub session: SessionId,
    /// Epoch of the connection. Leases of an earlier epoch than the present one are ignored.
    pub epoch: u32,
    /// The leases that were sent.
    pub held: Vec<LeaseId>,
    /// The queue of these leases if they belong to a `Receive` call, which has no session;
    /// `session` is the call's id then.
    #[serde(skip)]
    pub queue: Option<LogId>,
    /// What the end of these leases means.
    #[serde(skip)]
    pub blame: Blame,
}

/// The meaning of a lease's end for a message that the consumer has not settled. The leader decides
/// this when the lease is about to end, or when it loses the consumer's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Blame {
    /// Not decided. As in version 0.1.0, the delivery has failed if the lease ends by time, and has
    /// not failed if the session ends.
    #[default]
    Undecided,
    /// The delivery has failed: the consumer had begun to handle the message.
    Failed,
    /// The delivery has not failed: the consumer had not begun to handle the message, or it was the
    /// broker that lost the connection.
    Spared,
    /// The consumer had several messages and did not say which of them it had begun to handle. The
    /// delivery has not failed, and the message is a *suspect*: from now on it is delivered alone.
    /// From feature level 4 on, the queue spares a message the first time, and other policies than
    /// `FailurePolicy::Suspect` count a failure.
    Suspected,
}

numbered! { struct SentLeases {
    1: queue since SUSPECTS_LEVEL,
    2: blame since SUSPECTS_LEVEL,
} }
