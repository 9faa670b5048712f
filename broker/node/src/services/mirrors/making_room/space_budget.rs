//! Decides how many bytes of old values the copies in a shard give up. Each disk counts only the
//! shards of which it has a replica.

use std::collections::{BTreeMap, BTreeSet};

use millrace_types::{NodeId, ShardId};

use crate::services::mirrors::serving::LINK_FRAME_BYTES;

#[derive(Default)]
pub(super) struct SpaceBudget {
    /// As `Core::disk_loan_bytes`.
    pub(super) loan: u64,
    pub(super) disks: BTreeMap<NodeId, ShortDisk>,
    pub(super) shards: BTreeMap<ShardId, CopyBytes>,
}

#[derive(Default)]
pub(super) struct ShortDisk {
    /// The bytes that its reserve lacked at the start.
    pub(super) lacking: u64,
    pub(super) shards: BTreeSet<ShardId>,
}

/// The sizes of the stopped copies in one shard.
#[derive(Default)]
pub(super) struct CopyBytes {
    pub(super) at_start: u64,
    pub(super) present: u64,
    pub(super) source: u64,
    /// What the source lacks, and bound queues hold on to.
    pub(super) held: u64,
}

impl SpaceBudget {
    /// The bytes to remove from a shard now; 0 unless its sources will fit on all of its disks.
    pub(super) fn excess(&self, shard: ShardId) -> u64 {
        if self.stuck().contains(&shard) {
            return 0;
        }
        let disks = self.disks.values().filter(|it| it.shards.contains(&shard));
        let lacking = disks.map(|disk| self.lacking(disk, |_, it| it.present));
        // The disk stays short, but the loan has room for an append.
        let lent = self.loan.saturating_sub(2 * LINK_FRAME_BYTES) / 2;
        lacking.max().unwrap_or(0).saturating_sub(lent)
    }

    /// The shards on disks that are too small. They will free nothing on their other disks either.
    fn stuck(&self) -> BTreeSet<ShardId> {
        let mut stuck = BTreeSet::<ShardId>::new();
        loop {
            let at_end = |shard: ShardId, it: &CopyBytes| match stuck.contains(&shard) {
                true => it.present,
                false => it.source.saturating_add(it.held),
            };
            let mut others = self
                .disks
                .values()
                .filter(|it| !it.shards.is_subset(&stuck));
            // A source that is as full as this cluster differs by the overhead of its files.
            let Some(disk) = others.find(|it| self.lacking(it, at_end) > self.loan / 2) else {
                return stuck;
            };
            stuck.extend(&disk.shards);
        }
    }

    /// What a disk's reserve lacks if its copies have these sizes.
    fn lacking(&self, disk: &ShortDisk, size: impl Fn(ShardId, &CopyBytes) -> u64) -> u64 {
        let before: u64 = disk.shards.iter().map(|it| self.shards[it].at_start).sum();
        let sizes = disk.shards.iter().map(|it| size(*it, &self.shards[it]));
        sizes
            .fold(disk.lacking, u64::saturating_add)
            .saturating_sub(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_gives_up_values_only_if_its_sources_fit_on_each_of_its_disks() {
        let shards = [1, 2, 3].map(ShardId::new);
        for (sources, expected) in [
            ([50, 50, 50], [10, 20, 20]),
            // The sum of all three would fit.
            ([150, 50, 10], [0, 0, 20]),
            // The sum would not.
            ([900, 50, 10], [0, 0, 20]),
            // The third needs space that the second cannot free.
            ([900, 50, 110], [0, 0, 0]),
        ] {
            let mut budget = SpaceBudget::default();
            for (node, shared) in (1..).zip(shards.windows(2)) {
                let disk = budget.disks.entry(NodeId::new(node)).or_default();
                disk.lacking = 10 * node;
                disk.shards.extend(shared);
            }
            for (shard, source) in shards.into_iter().zip(sources) {
                let bytes = budget.shards.entry(shard).or_default();
                (bytes.at_start, bytes.present, bytes.source) = (100, 100, source);
            }
            assert_eq!(shards.map(|it| budget.excess(it)), expected, "{sources:?}");
        }
    }
}
