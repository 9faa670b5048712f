//! Reads a partition from a snapshot of format version 1, which has no dedup ids.

use millrace_types::{Address, LogId, Offset};
use serde::Deserialize;

use super::Partition;
use super::compacted::Compacted;
use super::skips::Skips;
use crate::codec::first;
use crate::dedup::Seen;
use crate::spans::Spans;

/// The fields of `Partition` in version 1.
#[derive(Deserialize)]
pub(crate) struct PartitionV1 {
    log: LogId,
    topic: Address,
    partition: u32,
    revision: u64,
    spec: first::PartitionSpecV1,
    frozen: bool,
    first: Offset,
    end: Offset,
    spans: Spans,
}

impl From<PartitionV1> for Partition {
    fn from(old: PartitionV1) -> Self {
        Self {
            log: old.log,
            topic: old.topic,
            partition: old.partition,
            revision: old.revision,
            spec: old.spec.into(),
            frozen: old.frozen,
            first: old.first,
            end: old.end,
            spans: old.spans,
            seen: Seen::default(),
            skips: Skips::default(),
            compacted: Compacted::default(),
            arrivals: Default::default(),
            kept_since: None,
            link: None,
            join_at: 0,
            undecided: Default::default(),
        }
    }
}
