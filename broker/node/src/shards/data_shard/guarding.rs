//! Tells the engine how far this leader's clock can be trusted, and says in the log when messages
//! wait for that.

use std::time::Instant;

use millrace_engine::command::Command;
use millrace_engine::{ClockGuard, Semantics};
use millrace_types::Stamp;

use super::DataShard;
use crate::base::clock::Skips;
use crate::shards::worker::input::Proposal;

impl DataShard {
    /// The unproven time with which a new leader begins.
    pub(super) fn skips_at_election(&self, now: Instant) -> Skips {
        let skips = Skips::after(self.shard().time_of_day(), self.shard().skip(), now);
        let time = self.core.time_of_day();
        match self.log.has_kept_up() && self.core.wall_clock.is_shared(time, now) {
            true => skips.unbroken(now, time),
            false => skips,
        }
    }

    /// The times of a command that is proposed now.
    pub(super) fn stamp(&mut self, now: Instant) -> (Stamp, ClockGuard) {
        let time = self.core.time_of_day();
        let stamp = self.clock.stamp(now, time);
        let skip = self.work.skips.read(now, time);
        let guard = match self.semantics() {
            Semantics::Legacy => ClockGuard::default(),
            Semantics::Current => ClockGuard {
                ahead_ms: stamp.wall.millis_since(time.wall()),
                skip,
            },
        };
        (stamp, guard)
    }

    /// Whether `watch_overdue` has anything to do.
    pub(super) fn has_overdue(&self) -> bool {
        self.work.has_logged_overdue || self.shard().has_overdue()
    }

    /// Logs when messages begin and cease to be overdue, and lets the engine decide about them as
    /// soon as the clock is proven or corrected.
    pub(super) fn watch_overdue(&mut self, now: Instant) {
        let has_overdue = self.shard().has_overdue();
        let was_logged = std::mem::replace(&mut self.work.has_logged_overdue, has_overdue);
        match (was_logged, has_overdue) {
            (false, true) => tracing::warn!(
                shard = %self.id,
                messages = self.shard().overdue_messages(),
                skipped_seconds = self.shard().skip().map_or(0, |skip| skip.ms / 1000),
                "messages have expired by time that a start or a jump of the clock has skipped; \
                 they are held back, and removed when the clock has kept its time for ten minutes"
            ),
            (true, false) => tracing::info!(shard = %self.id, "no messages are overdue any more"),
            (false, false) | (true, true) => {}
        }
        if has_overdue && !self.work.tick && self.stamp(now).1.skip != self.shard().skip() {
            self.work.tick = true;
            self.propose(Proposal::silent(self.id, Command::Tick), now);
        }
    }
}
