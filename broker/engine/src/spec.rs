//! Settings of queues and partitions in the form that a data shard needs: checked, with defaults
//! filled in and references resolved to log ids.

use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{
    Address, COMPACTION_LEVEL, DELETED_OUTBOX_LEVEL, Expression, LogId, Offset, PATTERNS_LEVEL,
    RULES_LEVEL, Wall,
};
use serde::{Deserialize, Serialize};

use crate::codec::fields::numbered;
use crate::mirror::COPIES_LEVEL;
pub use crate::rules::{
    AlertRules, ConnectionId, MetricsChoice, Ordering, Overflow, PRIORITIES_MAX, Paused, QueueRules,
};

/// Settings of a queue, without those that differ for each queue (such as its address): most queues
/// share one of a few specs. A reference to an address that does not exist is left out here, and
/// the catalogue reports it as a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueSpec {
    /// The bound topics, once for each period and in their order. If a partition is no longer
    /// listed here, its cursor is dropped.
    pub bindings: Vec<BoundTopic>,
    /// Length of a lease.
    pub lease_ms: u64,
    /// Upper bound of messages in flight, over all consumers.
    pub in_flight_max: u32,
    /// Number of failed deliveries after which a message becomes a dead letter.
    pub deliveries_max: u32,
    /// Delay after the first failed delivery.
    pub backoff_initial_ms: u64,
    /// Upper bound of the delay after a failed delivery.
    pub backoff_max_ms: u64,
    /// Factor by which the delay grows with each failure, in thousandths.
    pub backoff_factor_milli: u32,
    /// Upper bound of unsettled messages; `None`: no limit.
    pub messages_max: Option<u64>,
    /// Upper bound of the bytes of unsettled messages; `None`: no limit.
    pub bytes_max: Option<u64>,
    /// Upper bound of one encoded message.
    pub message_bytes_max: u32,
    /// How long the queue remembers the dedup id of a published message.
    pub dedup_ms: u64,
    /// Optional behaviour, such as priorities, delays and order by key.
    #[serde(skip)]
    pub rules: QueueRules,
}

numbered! { struct QueueSpec { 1: rules, 2: bindings } }

impl QueueSpec {
    /// The bound partitions of all topics.
    pub fn partitions(&self) -> impl Iterator<Item = LogId> {
        let topics = self.bindings.iter();
        topics.flat_map(|topic| topic.partitions.iter().copied())
    }
}

/// One consumer leaves one part in this many of a queue's `in_flight_max` to other consumers.
pub(crate) const IN_FLIGHT_SHARES: u32 = 8;

/// Upper bound of the messages that one consumer of a queue may have in flight, so that one that
/// hangs does not stop the queue. It leaves at least one message to others, unless the queue allows
/// no more than one.
#[must_use]
pub const fn in_flight_of_one(in_flight_max: u32) -> u32 {
    if in_flight_max <= 1 {
        return in_flight_max;
    }
    let others = in_flight_max / IN_FLIGHT_SHARES;
    in_flight_max - if others == 0 { 1 } else { others }
}

/// What happens to the dead letters of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetters {
    /// The queue has no dead letters, and drops rejected messages. Failed deliveries are repeated
    /// without limit, as in implicit dead-letter queues, unless `QueueRules::drops_dead` is set.
    Dropped,
    /// Dead letters wait in the outbox, because the address of the dead-letter queue does not
    /// resolve.
    Waiting,
    /// Dead letters go to this queue.
    To(LogId),
    /// The leader routes each dead letter as the catalogue says.
    Routed,
}

impl DeadLetters {
    /// Stands for the target of routed dead letters. No log has this id.
    pub const ROUTED: LogId = LogId::new(u64::MAX >> 1);

    /// The dead-letter queue, if dead letters can be sent now.
    #[must_use]
    pub const fn target(self) -> Option<LogId> {
        match self {
            Self::To(log) => Some(log),
            Self::Routed => Some(Self::ROUTED),
            Self::Dropped | Self::Waiting => None,
        }
    }
}

/// A topic that a queue is bound to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BoundTopic {
    /// Address of the topic, only shown to people.
    pub topic: Address,
    /// Log ids of the topic's partitions, by partition number.
    pub partitions: Vec<LogId>,
    /// The queue gets a message if any of these filters matches.
    pub filters: Vec<Filter>,
    /// The queue gets no message that was stored before this time; `None`: all that the topic
    /// keeps. Only counts for a topic that the queue was not bound to before.
    #[serde(skip)]
    pub start: Option<Wall>,
    /// Number of the period, which lasts from the first binding to the topic until the last one is
    /// removed. In each partition, the queue finishes a period before it begins a later one.
    #[serde(skip)]
    pub period: u64,
    /// The times of each filter; empty if all filters apply at all times.
    #[serde(skip)]
    pub times: Vec<FilterTimes>,
    /// By partition number, what the topic had before a link copied it anew.
    #[serde(skip)]
    pub replaced: Vec<ReplacedLog>,
}

numbered! { struct BoundTopic {
    1: start since PATTERNS_LEVEL,
    40: period since RULES_LEVEL,
    41: times since RULES_LEVEL,
    893: replaced since COPIES_LEVEL,
} }

/// A partition that was discarded for a new copy, in which its readers keep their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplacedLog {
    /// The id that the partition had.
    pub log: LogId,
    /// Below this end, an offset stands for the same record in both logs.
    pub shared_end: Offset,
}

impl BoundTopic {
    /// The filters, each with its times.
    pub fn timed_filters(&self) -> impl Iterator<Item = (&Filter, FilterTimes)> {
        let always = core::iter::repeat(FilterTimes::default());
        let times = self.times.iter().copied().chain(always);
        self.filters.iter().zip(times)
    }

    /// When the last binding of the period was removed; `None` while the queue has one.
    #[must_use]
    pub fn end(&self) -> Option<Wall> {
        let mut ends = self.times.iter().map(|times| times.until);
        let first = ends.next()??;
        ends.try_fold(first, |last, until| Some(last.max(until?)))
    }
}

/// The stored times of the messages that a filter applies to. Both bounds are included, because a
/// message of the same millisecond may have been stored while the binding was declared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FilterTimes {
    /// `None`: wherever the cursor is.
    pub since: Option<Wall>,
    /// When the binding was removed; `None` while it is declared.
    pub until: Option<Wall>,
}

impl FilterTimes {
    /// Whether the filter applies to a message that its topic stored at this time.
    #[must_use]
    pub fn contains(self, stored_at: Wall) -> bool {
        self.since <= Some(stored_at) && self.until.is_none_or(|until| stored_at <= until)
    }
}

/// The messages that one binding selects: by subject and by headers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Filter {
    /// Pattern that the subject has to match.
    pub pattern: String,
    /// Conditions on the headers.
    pub headers: Vec<HeaderCondition>,
    /// True if one header condition is enough; false if all have to hold.
    pub any: bool,
    /// Has to hold besides the pattern and the header conditions.
    pub selector: Option<Expression>,
}

/// A condition on one header.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HeaderCondition {
    /// Name of the header.
    pub name: String,
    /// Value of the header as text; `None`: any value.
    pub value: Option<String>,
}

/// Settings of one partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionSpec {
    /// Retention by age: older messages may be trimmed. `None`: no bound.
    pub age_ms_max: Option<u64>,
    /// Retention by size: bytes that are kept. `None`: no bound.
    pub bytes_max: Option<u64>,
    /// Retention by number: messages that are kept. `None`: no bound.
    pub messages_max: Option<u64>,
    /// Upper bound of one encoded message.
    pub message_bytes_max: u32,
    /// How long the partition remembers the dedup id of a published message.
    pub dedup_ms: u64,
    /// `None`: a message does not remove the older ones of its key.
    #[serde(skip)]
    pub compaction: Option<Compaction>,
    /// Whether retention may remove the messages of open transactions. `None` stands for false,
    /// and the catalogue replaces it with true for a topic that was created at feature level 6.
    #[serde(skip)]
    pub passes_transactions: Option<bool>,
}

numbered! { struct PartitionSpec {
    130: compaction since COMPACTION_LEVEL,
    860: passes_transactions since DELETED_OUTBOX_LEVEL,
} }

impl PartitionSpec {
    /// Whether retention has any bound.
    #[must_use]
    pub const fn has_bounds(&self) -> bool {
        self.age_ms_max.is_some() || self.bytes_max.is_some() || self.messages_max.is_some()
    }
}

/// Settings of a partition that keeps only the newest message of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Compaction {
    /// How long a tombstone stays after the older messages of its key are removed.
    pub tombstones_ms: u64,
    /// A younger message neither is removed nor removes others.
    pub lag_ms_min: u64,
    /// A message of this age starts a pass, however few bytes are new. `None`: no bound.
    pub lag_ms_max: Option<u64>,
    /// The share of new bytes that starts a pass.
    pub dirty_percent: u32,
}

impl Default for Compaction {
    /// The defaults of Kafka.
    fn default() -> Self {
        Self {
            tombstones_ms: 86_400_000,
            lag_ms_min: 0,
            lag_ms_max: None,
            dirty_percent: 50,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_consumer_leaves_an_eighth_to_others_and_at_least_one_message() {
        let all = [0, 1, 2, 5, 7, 8, 16, 1000, u32::MAX];
        let one = [0, 1, 1, 4, 6, 7, 14, 875, u32::MAX - u32::MAX / 8];
        assert_eq!(all.map(in_flight_of_one), one);
    }
}

#[cfg(test)]
pub(crate) mod testing {
    //! Specs for tests to start from.

    use super::*;

    pub(crate) fn queue_spec() -> QueueSpec {
        QueueSpec {
            bindings: Vec::new(),
            lease_ms: 30_000,
            in_flight_max: 1000,
            deliveries_max: 5,
            backoff_initial_ms: 1000,
            backoff_max_ms: 60_000,
            backoff_factor_milli: 2000,
            messages_max: None,
            bytes_max: None,
            message_bytes_max: 1 << 20,
            dedup_ms: 120_000,
            rules: QueueRules::default(),
        }
    }
}
