//! Wakes the pumps that copy from partitions with new messages: one for each shard with bound
//! queues. Each step serves only some partitions.

use std::collections::BTreeSet;

use millrace_types::LogId;

use crate::view::logs::{BoundShard, Logs};

/// Approximate upper bound of pumps that one step wakes. This takes well under a millisecond.
const WAKES_MAX: usize = 1_024;

/// Partitions whose pumps have to be woken.
#[derive(Debug, Default)]
pub(super) struct Waking {
    partitions: BTreeSet<LogId>,
    /// The next step begins with this partition, so that each gets its turn.
    turn: LogId,
}

impl Waking {
    /// Adds a partition that has new messages or was just created.
    pub(super) fn add(&mut self, partition: LogId) {
        self.partitions.insert(partition);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.partitions.is_empty()
    }

    /// The shards whose pumps are to be woken now.
    pub(super) fn next(&mut self, logs: &Logs) -> Vec<BoundShard> {
        let (mut woken, mut left) = (Vec::new(), WAKES_MAX);
        while left > 0
            && let Some(&first) = self.partitions.first()
        {
            let later = self.partitions.range(self.turn..).next();
            let partition = later.copied().unwrap_or(first);
            self.partitions.remove(&partition);
            self.turn = LogId::new(partition.get().saturating_add(1));
            let mut shards = logs.bound_shards(partition);
            // A partition without bound queues counts as one, because it also takes time.
            left = left.saturating_sub(shards.len().max(1));
            woken.append(&mut shards);
        }
        woken
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::{Offset, ShardId};

    use super::*;

    #[test]
    fn partitions_that_keep_growing_keep_no_other_waiting() {
        let (logs, mut waking) = (Logs::default(), Waking::default());
        let partitions = || (1..=WAKES_MAX as u64 + 1).map(LogId::new);
        let cursors = partitions().map(|it| (it, Offset::default())).collect();
        logs.set_queue(ShardId::new(1), LogId::new(9_999), cursors);

        let mut woken = BTreeSet::new();
        for _ in 0..2 {
            partitions().for_each(|it| waking.add(it));
            let step = waking.next(&logs);
            assert_eq!(step.len(), WAKES_MAX);
            woken.extend(step.iter().map(|it| it.partition));
        }

        assert!(woken.into_iter().eq(partitions()));
    }
}
