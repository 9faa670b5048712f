//! Starts the compaction of partitions, and the checkpoints that free the space of what it removes.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use millrace_engine::command::Command;
use millrace_engine::{CompactionWork, Partition};
use millrace_types::LogId;

use super::DataShard;
use crate::shards::owned_shard::OwnedShard as _;
use crate::shards::worker::input::Proposal;

/// A pass waits while this many ranges of removed messages wait for a checkpoint. They take about
/// 60 bytes of memory each, on every replica.
pub(crate) const THINNED_RANGES_MAX: usize = 100_000;
/// Upper bound of partitions, and queues bound to them, that one call checks. The rest follows a
/// second later.
const CHECKED_MAX: usize = 4_096;
/// Least time between two checkpoints that are made only for compaction, unless it waits for them.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Compacting {
    /// The work of the shard's task, which holds it until it ends.
    running: Weak<Vec<CompactionWork>>,
    /// The partition that was checked last; `None` at the end of a round.
    checked: Option<LogId>,
    /// When compaction last asked for a checkpoint.
    checkpointed: Option<Instant>,
}

impl DataShard {
    /// Whether `compact` or `free_thinned` may have anything to do.
    pub(super) fn has_compaction(&self) -> bool {
        let mut partitions = self.shard().partitions();
        partitions.any(Partition::may_need_compaction) || self.state.store.thinned_ranges() > 0
    }

    /// Starts a task for the partitions whose compaction is due, unless the shard has one.
    pub(super) fn compact(&mut self, now: Instant) {
        if self.work.compacting.running.strong_count() > 0 {
            return;
        }
        let (time, is_disk_full) = (self.core.time_of_day(), self.core.is_disk_full(self.id));
        let (mut left, mut last, mut due) = (CHECKED_MAX, None, Vec::new());
        for partition in self.shard().partitions_after(self.work.compacting.checked) {
            let log = partition.log();
            left -= 1;
            if partition.may_need_compaction() && !self.keeps_all(partition) {
                left = left.saturating_sub(self.core.catalogue.logs.bound_len(log));
                let wall = |since| self.clock.time_for(since, now, time);
                let (backlog, elapsed) = (self.work.backlogs.get(&log), self.clock.elapsed(now));
                let kept = backlog.and_then(|it| it.kept_from_compaction(partition, elapsed));
                let (cursor, kept) = (
                    self.core.lowest_cursor(log),
                    kept.unwrap_or(partition.end()),
                );
                let room = match is_disk_full {
                    true => 0,
                    false => self.core.room_in_quota(partition.topic().namespace()),
                };
                due.extend(partition.compaction_work_keeping(cursor, kept, room, wall));
            }
            if left == 0 {
                last = Some(log);
                break;
            }
        }
        self.work.compacting.checked = last;
        if !due.is_empty() {
            let due = Arc::new(due);
            self.work.compacting.running = Arc::downgrade(&due);
            self.hooks.compact(Arc::clone(&self.state.store), due);
        }
    }

    /// Makes a checkpoint if the store has bodies that compaction has removed. Each replica does
    /// this by itself.
    pub(super) fn free_thinned(&mut self, now: Instant) {
        let ranges = self.state.store.thinned_ranges();
        let is_recent = |at| now.saturating_duration_since(at) < CHECKPOINT_EVERY;
        let waits = self.work.compacting.checkpointed.is_some_and(is_recent);
        if ranges == 0 || self.plan.is_running() || (waits && ranges < THINNED_RANGES_MAX) {
            return;
        }
        if self.plan.covered() < self.shard().applied() {
            self.work.compacting.checkpointed = Some(now);
            self.checkpoint(true, now);
        } else if self.log.leads() && !self.work.tick {
            // A checkpoint needs an entry that the last one does not cover.
            self.work.tick = true;
            self.propose(Proposal::silent(self.id, Command::Tick), now);
        }
    }

    /// Tells a store that was just opened which of its gaps compaction has made.
    pub(super) fn resume_thinning(&self) {
        let partitions = self.shard().partitions();
        for partition in partitions.filter(|it| it.compacted_messages() > 0) {
            self.state.store.resume_thinning(partition.log());
        }
    }
}
