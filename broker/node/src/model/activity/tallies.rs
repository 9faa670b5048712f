//! What has happened in a shard since its last sample. A log without events has no entry, so the
//! cost does not depend on the number of idle queues.

use std::collections::BTreeMap;

use millrace_engine::outcome::Delivery;
use millrace_engine::{Exit, ExitCounts, Shard};
use millrace_types::{Address, LogId, Wall};
use parking_lot::{Mutex, MutexGuard};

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
    /// Only in the first sample: what had been dropped when this node began to lead.
    pub dropped_before: Option<DropTotals>,
    /// The present [`DropTotals::inboxes`].
    pub inboxes: BTreeMap<Address, [u64; 2]>,
}

/// The stored numbers of dropped messages in a shard, for the objects that have any.
#[derive(Debug, Default)]
pub struct DropTotals {
    /// In the order of [`Self::of_queue`].
    pub queues: BTreeMap<LogId, [u64; 3]>,
    /// By exchange: dropped by full inboxes, and expired in inboxes.
    pub inboxes: BTreeMap<Address, [u64; 2]>,
}

/// The events of one queue or partition.
#[derive(Debug, Default)]
pub struct LogTally {
    /// Numbers of messages.
    pub counts: EventCounts,
    /// The copied messages, by the partition that they came from.
    pub copies: BTreeMap<LogId, u64>,
}

/// Messages that queues or exchanges have lost since their last sample. Pumps count them, on other
/// threads than those of the shards.
#[derive(Debug)]
pub(crate) struct NewlyMissed<K = LogId>(Mutex<BTreeMap<K, u64>>);

impl DropTotals {
    /// The messages that were displaced, have expired, or had nowhere to go.
    #[must_use]
    pub fn of_queue(exits: &ExitCounts) -> [u64; 3] {
        [Exit::Displaced, Exit::Expired, Exit::Dropped].map(|it| exits.by(it))
    }

    fn of(shard: &Shard) -> Self {
        let queues = shard
            .queues()
            .map(|it| (it.log(), Self::of_queue(it.exits())));
        Self {
            queues: queues.filter(|(_, lost)| *lost != [0; 3]).collect(),
            inboxes: inbox_losses(shard),
        }
    }
}

impl ShardTallies {
    pub(crate) fn new(led_since: Wall, shard: &Shard) -> Self {
        Self {
            led_since,
            dropped_before: Some(DropTotals::of(shard)),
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
    pub(crate) fn take(&mut self, shard: &Shard) -> Self {
        Self {
            led_since: self.led_since,
            is_continued: std::mem::replace(&mut self.is_continued, true),
            logs: std::mem::take(&mut self.logs),
            dropped_before: self.dropped_before.take(),
            inboxes: inbox_losses(shard),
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

impl<K> Default for NewlyMissed<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord> NewlyMissed<K> {
    pub(crate) fn add(&self, object: K, missed: u64) {
        let mut all = self.lock();
        let count = all.entry(object).or_default();
        *count = count.saturating_add(missed);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<K, u64>> {
        self.0.lock()
    }
}

fn inbox_losses(shard: &Shard) -> BTreeMap<Address, [u64; 2]> {
    let losses = shard.clients().losses();
    losses.map(|(it, lost)| (it.clone(), lost)).collect()
}
