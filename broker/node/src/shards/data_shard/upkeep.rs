//! Work that a shard does by itself: ticks when something is due, and trimming by retention.

use std::collections::BTreeMap;
use std::time::Instant;

use millrace_engine::command::Command;
use millrace_types::{Elapsed, LogId, Stamp};

use super::DataShard;
use crate::model::backlog::{AwaitedReaders, ReaderBacklog};
use crate::model::retention;
use crate::shards::peers::neighbours::Neighbours;
use crate::shards::worker::input::Proposal;

/// Upper bound of partitions, and queues bound to them, that retention checks in one turn. This
/// takes a fraction of a millisecond. The rest follows a second later, which makes no difference to
/// retention.
const TRIMS_MAX: usize = 4_096;
/// While a timer runs, an idle shard records its time after this part of what the timer has left.
/// A timer of a week then costs about 800 entries.
const RECORD_TIME_PARTS: u64 = 100;
/// Lower bound of that interval, because each entry costs a sync on every replica.
const RECORD_TIME_MS_MIN: u64 = 5_000;

impl DataShard {
    /// When the worker must next call `on_time`: for leases, backoff, sessions and waiting calls.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        // Time 0 has passed, so this is due at once.
        let wakes = (!self.work.waking.is_idle()).then(|| self.clock.instant(Elapsed::default()));
        if !self.log.leads() {
            return wakes;
        }
        let tick = self.state.shard.next_deadline().filter(|_| !self.work.tick);
        let tick = match self.work.groups.deadline {
            Some(groups) => Some(tick.map_or(groups, |tick| tick.min(groups))),
            None => tick,
        };
        let tick = tick.map(|elapsed| self.clock.instant(elapsed));
        [
            tick,
            self.work.waiters.next_deadline(),
            self.work.sweep.next(),
            wakes,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does everything that is due.
    pub(crate) fn on_time(&mut self, now: Instant) {
        self.wake_bound();
        if !self.log.leads() {
            return;
        }
        if self.work.sweep.next().is_some() {
            self.look_around(now);
        }
        let due = self.state.shard.next_deadline();
        if !self.work.tick && due.is_some_and(|due| due <= self.clock.elapsed(now)) {
            self.work.tick = true;
            self.propose(Proposal::silent(self.id, Command::Tick), now);
        }
        if (self.work.groups.deadline).is_some_and(|due| due <= self.clock.elapsed(now)) {
            self.coordinate_on_time(now);
        }
        for waiter in self.work.waiters.expire(now) {
            // The caller may have gone away.
            waiter.reply.send(Ok(Vec::new())).ok();
        }
    }

    /// Whether `keep_up` has anything to do.
    pub(super) fn has_upkeep(&self) -> bool {
        let applied = self.shard().applied();
        if self.plan.covered() < applied || !self.log.leads() {
            return self.plan.covered() < applied || self.work.sweep.is_due(applied);
        }
        self.steering.needs_recheck()
            || self.is_upgrade_due()
            || self.has_overdue()
            || self.shard().next_timeout().is_some()
            || !self.work.connections.is_empty()
            || !self.work.unrecorded.is_empty()
            || self.work.sweep.is_due(applied)
            || self.core.peers.neighbours.asks(&self.core)
            || !self.shard().groups().is_empty()
            || !self.shard().clients().is_empty()
            || self.shard().partitions().any(retention::has_bounds)
            || self.has_client_hosts()
            || self.has_compaction()
            || self.has_tidying()
    }

    /// Maintains connections, leases and retention. Called about once a second.
    pub(super) fn keep_up(&mut self, now: Instant) {
        self.free_thinned(now);
        if !self.log.leads() {
            self.look_around(now);
            return;
        }
        if self.steering.needs_recheck() {
            self.steering.mark_dirty();
        }
        Neighbours::look(&self.core, &self.hooks);
        self.upgrade(None, now);
        for command in std::mem::take(&mut self.work.unrecorded) {
            self.propose(Proposal::silent(self.id, command), now);
        }
        self.check_connections(now);
        self.check_client_hosts(now);
        self.check_dedup_ids();
        self.work.tallies.bound();
        self.watch_overdue(now);
        self.check_groups(now);
        self.check_client_exchanges(now);
        self.sweep(now);
        self.trim(now);
        self.compact(now);
        self.tidy(now);
        self.record_time(now);
    }

    /// Shard time resumes at the last entry after an election or a restart. Without these entries,
    /// the leases and dedup windows of an idle shard would begin anew.
    fn record_time(&mut self, now: Instant) {
        let Some(timeout) = self.shard().next_timeout() else {
            return;
        };
        let recorded = self.shard().elapsed();
        let every_ms = (timeout.millis_since(recorded) / RECORD_TIME_PARTS).max(RECORD_TIME_MS_MIN);
        let is_due = self.clock.elapsed(now) >= recorded.plus_millis(every_ms);
        // The reserve of a full disk is for commands that free space.
        if is_due && !self.work.tick && !self.core.is_disk_full(self.id) {
            self.work.tick = true;
            self.propose(Proposal::silent(self.id, Command::Tick), now);
        }
    }

    /// Trims partitions by retention, some in each call.
    fn trim(&mut self, now: Instant) {
        if self.work.trims > 0 {
            return;
        }
        let time = self.core.time_of_day();
        let (mut left, mut last, mut trims) = (TRIMS_MAX, None, Vec::new());
        let mut backlogs = std::mem::take(&mut self.work.backlogs);
        let is_disk_full = self.core.is_disk_full(self.id);
        for partition in self.shard().partitions_after(self.work.trimmed) {
            let log = partition.log();
            left = left.saturating_sub(1 + self.core.catalogue.logs.bound_len(log));
            last = (left == 0).then_some(log);
            let readers = AwaitedReaders {
                queues: self.core.lowest_cursor(log),
                link: self.core.catalogue.link_cursors.get(log, now),
                is_disk_full,
            };
            let oldest = partition.oldest().unwrap_or_default();
            let wall = self.clock.time_for(oldest, now, time);
            let point = match ReaderBacklog::is_needed(partition) {
                true => {
                    let elapsed = self.clock.elapsed(now);
                    let backlog = backlogs
                        .entry(log)
                        .or_insert_with(|| ReaderBacklog::new(partition));
                    backlog.observe(partition, &readers, Stamp { wall, elapsed });
                    backlog.trim_to(partition, &readers, Stamp { wall, elapsed })
                }
                false => retention::trim_to(partition, readers.queues, wall),
            };
            if let Some(first) = point.filter(|_| !self.keeps_all(partition)) {
                trims.push((log, first));
            }
            if left == 0 {
                break;
            }
        }
        (self.work.trimmed, self.work.backlogs) = (last, backlogs);
        self.work.trims = trims.len();
        for (partition, first) in trims {
            let command = Command::Trim { partition, first };
            self.propose(Proposal::silent(self.id, command), now);
        }
    }

    /// A new leader does not know for how long the readers of its partitions have had to wait.
    pub(super) fn backlogs_at_election(&self) -> BTreeMap<LogId, ReaderBacklog> {
        let used = self.shard().partitions().filter(|it| it.first() < it.end());
        let used = used.filter(|it| ReaderBacklog::is_needed(it));
        let now = self.work.led_since;
        used.map(|it| (it.log(), ReaderBacklog::at_election(it, now)))
            .collect()
    }

    /// Answers all waiting `Receive` calls without messages, because the node drains.
    pub(crate) fn stop_waiting(&mut self) {
        for waiter in self.work.waiters.take_all() {
            // The caller may have gone away.
            waiter.reply.send(Ok(Vec::new())).ok();
        }
    }

    /// Number of waiting `Receive` calls.
    pub(crate) fn waiting(&self) -> u64 {
        self.work.waiters.len()
    }
}
