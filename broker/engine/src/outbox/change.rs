//! The content of `Command::Outbox`: what the leader's pumps have done with messages of the outbox.

use alloc::vec::Vec;

use millrace_types::{LogId, ShardId};
use serde::{Deserialize, Serialize};

/// A step of the outbox's messages. It can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxChange {
    /// Last values, watchers and inboxes have the first messages, which now join the lanes of their
    /// targets. Ignored unless the outbox still begins with `first`.
    Routed {
        /// Number of the first message.
        first: u64,
        /// One past the number of the last message.
        end: u64,
        /// The messages of each target.
        shares: Vec<LaneShare>,
    },
    /// Removes messages from a lane.
    Arrived {
        /// The queue or partition that has them, or that was removed.
        log: LogId,
        /// One past the lane's number for the last message.
        end: u64,
    },
}

/// The messages of one step that a target gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneShare {
    /// The queue or partition.
    pub target: LaneTarget,
    /// Indexes among the messages of the step, in ascending order.
    pub positions: Vec<u16>,
}

/// A queue or partition that is bound to an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LaneTarget {
    /// Its log id.
    pub log: LogId,
    /// The shard in which it lives.
    pub home: ShardId,
    /// A queue can be full, a partition cannot.
    pub kind: TargetKind,
}

/// What kind of log a target is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TargetKind {
    /// The target is a queue that is bound to the exchange.
    Queue,
    /// A partition of a stored topic.
    Partition,
}
