//! Passes the steps of a cut to the worker's shards, and ends pauses that last too long.

use std::time::Instant;

use millrace_types::ShardId;

use super::{Worker, not_here};
use crate::shards::shard_replica::cutting::CutStep;

impl Worker {
    pub(super) fn take_cut_step(&mut self, id: ShardId, cut: u64, step: CutStep, now: Instant) {
        let Some(shard) = self.shards.get_mut(id) else {
            return step.refuse(not_here(id));
        };
        shard.on_cut(cut, step, now);
        self.resume_at = self.resume_at.into_iter().chain(shard.resume_at(now)).min();
    }

    pub(super) fn resume_overdue(&mut self, now: Instant) {
        let shards = self.shards.all_mut();
        self.resume_at = shards.filter_map(|(_, shard)| shard.resume_at(now)).min();
    }
}
