//! The parts of commands with which consumers shape their sessions and end their leases.

use alloc::string::String;

use millrace_types::{Elapsed, JMS_LEVEL, SESSION_LEASE_LEVEL, SessionId};
use serde::{Deserialize, Serialize};

use super::LeaseId;
use crate::codec::fields::{Needs, numbered};

/// What `Command::Widen` needs.
pub(super) const WIDEN_NEEDS: Needs = Needs {
    level: JMS_LEVEL,
    field: "messages",
};

/// How a session shares its queue with other sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharing {
    /// The queue has no other consumer beside this session.
    pub is_exclusive: bool,
    /// The session gets a message only if no session with a higher priority has room for it.
    pub priority: i32,
}

/// A change in the use of a queue, as in `Command::NoteUse`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Usage {
    /// A client has declared the queue again, so its time without use begins anew.
    Declared,
    /// A session gets no more messages and stops counting as a consumer. Its leases stay.
    Cancelled(SessionId),
    /// No session has the shared subscription of a group's queue. The queue is abandoned unless it
    /// has been used meanwhile. The outcome is `Numbered`: 1 if it is abandoned now, otherwise 0.
    Unneeded {
        /// `Queue::unused_group_since`, as it was before the sessions were checked.
        since: Elapsed,
    },
}

/// Settles or extends one lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The session, or the id of the `Receive` call, that owns the lease.
    pub owner: SessionId,
    /// The lease.
    pub held: LeaseId,
    /// What happens to the lease and its message.
    pub settle: Settle,
    /// With `Settle::Extend`: the new length of the lease, from now on. `None`: the lease keeps its
    /// length.
    #[serde(skip)]
    pub lease_ms: Option<u64>,
}

numbered! { struct Settlement { 1: lease_ms since SESSION_LEASE_LEVEL } }

/// What a consumer does with a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settle {
    /// The message was handled and leaves the queue.
    Accept,
    /// The consumer gives the message back; this does not count as a failure.
    Release {
        /// The message is not delivered again before this time has passed.
        delay_ms: u64,
    },
    /// The consumer failed to handle the message; this counts as a failed delivery.
    Retry {
        /// The message is not delivered again before this time has passed; `None` stands for the
        /// queue's backoff.
        delay_ms: Option<u64>,
        /// The consumer's reason. It is kept if the message becomes a dead letter.
        note: String,
    },
    /// The consumer will never be able to handle the message: it becomes a dead letter at once.
    Reject {
        /// The consumer's reason, kept with the dead letter.
        note: String,
    },
    /// The consumer needs more time: the lease starts anew with its full length.
    Extend,
}
