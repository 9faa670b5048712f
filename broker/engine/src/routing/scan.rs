//! The result of matching a range of a partition against the index of a shard.

use alloc::collections::BTreeMap;

use millrace_types::{Address, LogId, Offset};
use serde::{Deserialize, Serialize};

/// Says which queues of a shard have no message in the offsets `from..to` of a partition. Stored
/// messages never change, so a scan stays true whatever the queues do meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The topic of the partition.
    pub topic: Address,
    /// The topology revision that the shard had applied completely when the scan began. The scan
    /// says nothing about a queue with a later one, whose filters it may have missed.
    pub revision: u64,
    /// The first offset that was matched.
    pub from: Offset,
    /// The offset after the last one that was matched.
    pub to: Offset,
    /// For each queue that has messages in the range, the offset after its last one.
    pub matched: BTreeMap<LogId, Offset>,
}

impl Scan {
    /// True if a queue that was configured at `revision` has no message in `cursor..to`.
    #[must_use]
    pub fn clears(&self, queue: LogId, revision: u64, cursor: Offset) -> bool {
        let clear_from = self.matched.get(&queue).copied().unwrap_or_default();
        revision <= self.revision && cursor >= self.from.max(clear_from)
    }
}
