//! The changes of a queue that people and publishers request.

use alloc::vec::Vec;

use millrace_types::{LogId, Offset};
use serde::{Deserialize, Serialize};

use crate::spec::Paused;

/// A change of one queue that a client requests and that is not part of the queue's declaration.
/// New kinds of changes get a field of their own in `Command::Manage`, because earlier brokers
/// cannot read them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Removes all messages that no consumer holds.
    Purge,
    /// Sets what is paused in the queue, in addition to the pauses in its declaration.
    Pause(Paused),
    /// Removes a message that was never delivered, or one that is parked.
    Cancel {
        /// Offset of the message.
        offset: Offset,
    },
    /// Starts to move messages to another queue, in the order given. The leader then proposes
    /// `AcceptDead` there, with `returning_source` as the source. Messages that a consumer holds
    /// stay. The outcome says how many messages are being moved.
    Send {
        /// Log id of the queue that receives the messages.
        to: LogId,
        /// The messages.
        offsets: Vec<Offset>,
    },
    /// Removes moved messages that have arrived in the queue to which they were sent.
    Arrived {
        /// The queue in which the messages have arrived.
        to: LogId,
        /// One past the number of the last message that has arrived.
        number: u64,
    },
    /// Returns messages to this queue because the queue they were being moved to was removed.
    TakeBack {
        /// The removed queue.
        to: LogId,
        /// One past the number of the last message that had arrived.
        arrived: u64,
    },
    /// Delivers parked messages again, as if they had never failed.
    Retry {
        /// The message; `None`: all that are parked now. The outcome says how many these are.
        offset: Option<Offset>,
    },
}

/// The things that a plain purge spares, and that a `Command::Purge` removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeExtras {
    /// The messages that consumers hold; their leases end.
    pub in_flight: bool,
    /// The dedup ids that publishers gave their messages.
    pub dedup_ids: bool,
    /// For bound partitions, the offset below which no more messages are copied.
    pub copies_below: Vec<(LogId, Offset)>,
}
