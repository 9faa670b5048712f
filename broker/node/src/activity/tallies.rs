//! What has happened in a shard since its last sample. A log without events has no entry, so the
//! cost does not depend on the number of idle queues.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use millrace_engine::outcome::Delivery;
use millrace_types::{LogId, Wall};

use super::counts::{Counted, EventCounts};

/// Approximate upper bound of the entries that are kept while no samples are taken.
const UNSAMPLED_MAX: usize = 4_096;

/// The events of one shard, by queue or partition.
#[derive(Debug, Default)]
pub struct ShardTallies {
    /// When this node began to lead the shard.
    pub led_since: Wall,
    /// False up to the first sample of this leader, and in that sample.
    pub is_continued: bool,
    /// An entry without counts means that the log has changed in another way.
    pub logs: BTreeMap<LogId, LogTally>,
}

/// The events of one queue or partition.
#[derive(Debug, Default)]
pub struct LogTally {
    /// Numbers of messages.
    pub counts: EventCounts,
    /// The copied messages, by the partition that they came from.
    pub copies: BTreeMap<LogId, u64>,
}

/// Messages that bound queues have missed since their last sample. Pumps count them, on other
/// threads than those of the shards.
#[derive(Debug, Default)]
pub(crate) struct NewlyMissed(Mutex<BTreeMap<LogId, u64>>);

impl ShardTallies {
    pub(crate) fn new(led_since: Wall) -> Self {
        Self {
            led_since,
            ..Self::default()
        }
    }

    pub(crate) fn of(&mut self, log: LogId) -> &mut LogTally {
        self.logs.entry(log).or_default()
    }

    pub(crate) fn add(&mut self, log: LogId, event: Counted, messages: u64) {
        self.of(log).counts[event] += messages;
    }

    pub(crate) fn delivered(&mut self, queue: LogId, deliveries: &[Delivery]) {
        let again = deliveries.iter().filter(|it| it.acquired > 1).count();
        let counts = &mut self.of(queue).counts;
        counts[Counted::Delivered] += deliveries.len() as u64;
        counts[Counted::Redelivered] += again as u64;
    }

    /// Has the next sample look at a log. The first sample looks at all of them anyway.
    pub(crate) fn touch(&mut self, log: LogId) {
        if self.is_continued {
            self.of(log);
        }
    }

    /// Limits the memory on a node that takes no samples, as below feature level 4.
    pub(crate) fn bound(&mut self) {
        if !self.is_continued && self.logs.len() > UNSAMPLED_MAX {
            self.logs.clear();
        }
    }

    /// Returns the events so far, and begins anew.
    pub(crate) fn take(&mut self) -> Self {
        Self {
            led_since: self.led_since,
            is_continued: std::mem::replace(&mut self.is_continued, true),
            logs: std::mem::take(&mut self.logs),
        }
    }
}

impl LogTally {
    /// Adds the events of a later time.
    pub fn merge(&mut self, later: Self) {
        self.counts += &later.counts;
        for (partition, copies) in later.copies {
            *self.copies.entry(partition).or_default() += copies;
        }
    }
}

impl NewlyMissed {
    pub(crate) fn add(&self, queue: LogId, missed: u64) {
        let mut all = self.lock();
        let count = all.entry(queue).or_default();
        *count = count.saturating_add(missed);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<LogId, u64>> {
        // No code panics while it holds the lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
