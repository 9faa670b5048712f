//! The next deadline of each queue and partition, computed from the state.

use alloc::collections::{BTreeMap, BTreeSet};

use millrace_types::LogId;

/// The next deadline of each log that has one, by time and by log id. `T` is the clock.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Schedule<T> {
    deadlines: BTreeSet<(T, LogId)>,
    by_log: BTreeMap<LogId, T>,
}

impl<T: Copy + Ord> Schedule<T> {
    pub(super) const fn new() -> Self {
        Self {
            deadlines: BTreeSet::new(),
            by_log: BTreeMap::new(),
        }
    }

    /// Replaces the deadline of a log.
    pub(super) fn set(&mut self, log: LogId, deadline: Option<T>) {
        let old = match deadline {
            Some(deadline) => self.by_log.insert(log, deadline),
            None => self.by_log.remove(&log),
        };
        if old == deadline {
            return;
        }
        if let Some(old) = old {
            self.deadlines.remove(&(old, log));
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, log));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_log.is_empty()
    }

    /// The earliest deadline and its log.
    pub(super) fn first(&self) -> Option<(T, LogId)> {
        self.deadlines.first().copied()
    }

    /// The logs whose deadline is not later than `upto`, the earliest first.
    pub(super) fn due(&self, upto: T) -> impl Iterator<Item = LogId> {
        let due = self.deadlines.range(..=(upto, LogId::new(u64::MAX)));
        due.map(|(_, log)| *log)
    }
}
