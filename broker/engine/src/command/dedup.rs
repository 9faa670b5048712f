//! The ids by which a shard recognises the retries of a publish.

use millrace_types::{DedupKey, STREAMS_LEVEL};
use serde::{Deserialize, Serialize};

use crate::codec::fields::Needs;
use crate::transaction::{self, Ticket};

/// Recognises the retries of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dedup {
    /// Id of the publish, the same for each attempt.
    pub id: DedupId,
    /// Time since the first attempt, in milliseconds; 0 for the first attempt itself.
    pub age_ms: u64,
}

/// Identifies a publish: all its attempts have the same id, and no other publish to that queue or
/// partition has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DedupId {
    /// The publisher gave the message an id.
    Message(DedupKey),
    /// The publisher is a producer, which numbers its batches.
    Batch {
        /// Key of the producer's id.
        producer: DedupKey,
        /// The producer's number for the batch. Numbers may have gaps.
        sequence: u64,
        /// The producer no longer sends or repeats batches below this number.
        floor: u64,
    },
    /// The publisher is an ordered producer. Needs `STREAMS_LEVEL`.
    Ordered(OrderedBatch),
    /// The publisher is an ordered producer in a transaction. Needs `TRANSACTIONS_LEVEL`.
    Transactional(OrderedBatch, Ticket),
}

/// The place of a batch among the messages of an ordered producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedBatch {
    /// Key of the producer's id.
    pub producer: DedupKey,
    /// A higher epoch numbers its messages anew, and ends the lower ones.
    pub epoch: u32,
    /// Number of the batch's first message, at most `SEQUENCE_MAX`.
    pub sequence: u32,
    /// True for a further part of the batch before, which was too large for one command.
    pub continues: bool,
}

/// Highest number of an ordered producer's message. The next one is 0.
pub const SEQUENCE_MAX: u32 = (1 << 31) - 1;

impl OrderedBatch {
    /// The feature level from which on a command may have such a batch.
    pub const NEEDS: Needs = Needs {
        level: STREAMS_LEVEL,
        field: "producer.order",
    };
}

impl DedupId {
    pub(crate) const fn is_ordered(&self) -> bool {
        matches!(self, Self::Ordered(_) | Self::Transactional(..))
    }

    pub(super) const fn needs(&self) -> Option<Needs> {
        match self {
            Self::Message(_) | Self::Batch { .. } => None,
            Self::Ordered(_) => Some(OrderedBatch::NEEDS),
            Self::Transactional(..) => Some(transaction::NEEDS),
        }
    }

    /// The key under which a queue or partition stores the id; all batches of a producer share one.
    #[must_use]
    pub const fn key(&self) -> DedupKey {
        match self {
            Self::Message(key) => *key,
            Self::Batch { producer, .. } => *producer,
            Self::Ordered(batch) | Self::Transactional(batch, _) => batch.producer,
        }
    }
}
