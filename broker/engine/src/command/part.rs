//! One batch of a command that publishes to several queues and partitions.

use core::ops::Range;

use millrace_types::{EXCHANGES_LEVEL, LogId};
use serde::{Deserialize, Serialize};

use super::{BatchHeader, Dedup};
use crate::codec::fields::{Needs, numbered};

/// Upper bound of the batches in one command. It bounds the work of one entry.
pub const PUBLISH_PARTS_MAX: usize = 1_024;

/// The fields of a `Command::Publish`, and the place of its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishPart {
    /// Log id of the queue or partition.
    pub log: LogId,
    /// Number and size of the records.
    pub batch: BatchHeader,
    /// Recognises a retry of this batch.
    pub dedup: Option<Dedup>,
    /// Where the records begin in the entry's data. Parts with equal records share them.
    pub first_byte: usize,
}

numbered! { struct PublishPart { 1: batch } }

impl PublishPart {
    pub(super) const NEEDS: Needs = Needs {
        level: EXCHANGES_LEVEL,
        field: "parts",
    };

    /// The place of the records in the entry's data.
    #[must_use]
    pub fn bytes(&self) -> Range<usize> {
        let bytes = usize::try_from(self.batch.bytes).unwrap_or(usize::MAX);
        self.first_byte..self.first_byte.saturating_add(bytes)
    }
}
