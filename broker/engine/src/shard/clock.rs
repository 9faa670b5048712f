//! The times of a shard. Queues go by the time of day, and the stored times of partitions by a wall
//! time that never goes back.

use core::cmp::Reverse;
use core::ops::RangeInclusive;

use millrace_types::{Elapsed, LogId, Stamp, Wall};

use super::Shard;
use super::schedule::Schedule;
use crate::command::Entry;
use crate::guard::{ClockGuard, Skip, proven};
use crate::limits::APPOINTMENT_LOOK_MS;

/// The queues with overdue messages, by the first and by the last expiry of these.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct OverdueQueues {
    first: Schedule<Wall>,
    last: Schedule<Reverse<Wall>>,
}

impl OverdueQueues {
    pub(super) const fn new() -> Self {
        Self {
            first: Schedule::new(),
            last: Schedule::new(),
        }
    }

    pub(super) fn set(&mut self, log: LogId, times: Option<RangeInclusive<Wall>>) {
        if times.is_some() || !self.first.is_empty() {
            self.first.set(log, times.as_ref().map(|it| *it.start()));
            self.last.set(log, times.map(|it| Reverse(*it.end())));
        }
    }

    /// A queue with an overdue message that has expired for certain, or not at all.
    pub(super) fn due(&self, now: Wall, skip: Option<Skip>) -> Option<LogId> {
        let (first, log) = self.first.first()?;
        if first <= proven(now, skip) {
            return Some(log);
        }
        let (Reverse(last), log) = self.last.first()?;
        (last > now).then_some(log)
    }
}

impl Shard {
    /// Takes over the times of an entry. If its stamp is earlier than the previous one, it tells
    /// nothing about the clock, and the wall time stands still.
    pub(super) fn advance(&mut self, entry: &Entry) {
        if entry.stamp.wall >= self.wall() {
            let wall = entry.guard.time_of_day(entry.stamp.wall);
            self.stamp.wall = wall;
            self.guard = ClockGuard {
                ahead_ms: entry.stamp.wall.millis_since(wall),
                ..entry.guard
            };
        }
        self.stamp.elapsed = self.stamp.elapsed.max(entry.stamp.elapsed);
    }

    /// Wall time of the last applied entry. It never goes back.
    #[must_use]
    pub const fn wall(&self) -> Wall {
        self.stamp.wall.plus_millis(self.guard.ahead_ms)
    }

    /// The times at which a partition stores messages now.
    pub(super) const fn partition_stamp(&self) -> Stamp {
        Stamp {
            wall: self.wall(),
            elapsed: self.stamp.elapsed,
        }
    }

    /// Time of day of the last applied entry.
    #[must_use]
    pub const fn time_of_day(&self) -> Wall {
        self.stamp.wall
    }

    /// The time that was not proven to have passed at the last applied entry.
    #[must_use]
    pub const fn skip(&self) -> Option<Skip> {
        self.guard.skip
    }

    /// Whether any queue holds messages back until the clock is proven.
    #[must_use]
    pub fn has_overdue(&self) -> bool {
        !self.overdue.first.is_empty()
    }

    /// Number of messages that queues hold back until the clock is proven.
    #[must_use]
    pub fn overdue_messages(&self) -> u64 {
        let logs = self.overdue.first.due(Wall::from_millis(u64::MAX));
        let queues = logs.filter_map(|log| self.queue(log));
        queues.map(|queue| queue.stats().overdue).sum()
    }

    /// When to look at the time of day again because of the next appointment. The two clocks of the
    /// shard can drift apart, so this is at most a minute ahead.
    pub(super) fn next_appointment(&self) -> Option<Elapsed> {
        let (now, skip) = (self.stamp.wall, self.guard.skip);
        let next = self.appointments.first();
        let next = next.map(|(at, _)| at.millis_since(now));
        let overdue = self
            .overdue
            .first
            .first()
            .map(|(at, _)| match self.overdue.due(now, skip) {
                Some(_) => 0,
                None => at.millis_since(proven(now, skip)),
            });
        let left = next.into_iter().chain(overdue).min()?;
        let left = left.min(APPOINTMENT_LOOK_MS);
        Some(self.stamp.elapsed.plus_millis(left))
    }
}
