//! One queue, topic, exchange or group as of its last sample.

use std::time::Duration;

use millrace_engine::group::GroupName;
use millrace_node::{Counted, EventCounts};
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::{Address, Wall};

use super::flows::Flows;
use super::sums;
use super::trend::Trend;
use crate::base::wire;

/// Names an object of any kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchedName {
    /// A queue, dead-letter queue, topic or exchange.
    Address(Address),
    /// A consumer group.
    Group(GroupName),
}

/// The parts of a `v1::Activity` that a caller needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityDetail {
    /// Neither counters nor history.
    List,
    /// Counters, and no history.
    Counters,
    /// Everything.
    Full,
}

/// An object that is not idle, or was used within the hour.
#[derive(Clone, Debug)]
pub struct WatchedObject {
    /// Its address, or the name of a group.
    pub name: WatchedName,
    /// `Unspecified` while a new leader cannot tell yet.
    pub verdict: Kind,
    /// `None` in the first sample of a leader.
    pub rates: Option<v1::Rates>,
    /// Messages of a queue that may be delivered now.
    pub ready: u64,
    /// Messages of a queue under a lease.
    pub in_flight: u64,
    /// Messages of a queue that wait for their time, or are parked.
    pub delayed: u64,
    /// Messages in the implicit dead-letter queue.
    pub dead_letters: u64,
    /// The dead letters that came within the last hour. Without any of its own: those that it keeps
    /// for other queues.
    pub recent_dead_letters: u64,
    /// Unread messages of a group; `None` if they are not known, and for other objects.
    pub lag: Option<u64>,
    /// Consumers and pollers of a queue, or members of a group.
    pub consumers: u32,
    /// True if it was used within the last hour.
    pub is_recent: bool,
    /// The dropped messages, until an hour after the last message.
    pub losses: Vec<v1::Loss>,
    /// The time of the oldest message of a queue, or of the oldest one that a group has not read.
    pub(crate) oldest: Option<Wall>,
    /// The dead letters of other queues that wait here.
    pub(super) kept_dead_letters: u64,
    pub(super) drop_policy: String,
    pub(super) evidence: String,
    pub(super) since: Option<Wall>,
    /// The part of the received rate that clients have published here directly.
    pub(super) published: f64,
    pub(super) counts: EventCounts,
    pub(super) counted_since: Wall,
    pub(super) trend: Option<Box<Trend>>,
    pub(super) late_by_ms: Option<u64>,
    pub(super) inflows: Vec<v1::Inflow>,
    pub(super) further_sources: Vec<String>,
    pub(super) kinds: Vec<v1::ConsumerCount>,
    pub(super) departure: Option<Box<v1::Departure>>,
}

impl WatchedName {
    /// The namespace that the object belongs to.
    #[must_use]
    pub fn namespace(&self) -> &str {
        match self {
            Self::Address(address) => address.namespace(),
            Self::Group(group) => group.namespace(),
        }
    }

    /// The name within the namespace; for a dead-letter queue, that of its queue.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Address(address) => address.name(),
            Self::Group(group) => group.name(),
        }
    }
}

impl WatchedObject {
    /// An object to which nothing has happened since a time.
    pub(super) fn idle(name: WatchedName, counted_since: Wall) -> Self {
        Self {
            name,
            verdict: Kind::Idle,
            rates: Some(v1::Rates::default()),
            ready: 0,
            in_flight: 0,
            delayed: 0,
            dead_letters: 0,
            recent_dead_letters: 0,
            lag: None,
            consumers: 0,
            is_recent: false,
            losses: Vec::new(),
            oldest: None,
            kept_dead_letters: 0,
            drop_policy: String::new(),
            evidence: super::evidence::NO_TRAFFIC.to_owned(),
            since: None,
            published: 0.0,
            counts: EventCounts::default(),
            counted_since,
            trend: None,
            late_by_ms: None,
            inflows: Vec::new(),
            further_sources: Vec::new(),
            kinds: Vec::new(),
            departure: None,
        }
    }

    /// The object in the protocol.
    #[must_use]
    pub fn activity(&self, detail: ActivityDetail) -> v1::Activity {
        let late_by = self.late_by_ms.map(Duration::from_millis);
        v1::Activity {
            verdict: Some(v1::Verdict {
                kind: self.verdict.into(),
                severity: self.verdict.severity().into(),
                evidence: self.evidence.clone(),
                since: self.since.map(wire::timestamp),
            }),
            rates: self.rates,
            counters: (detail != ActivityDetail::List).then(|| self.counters()),
            history: self.history(detail),
            recent_dead_letters: self.recent_dead_letters,
            late_by: late_by.map(wire::duration),
            inflows: self.inflows.clone(),
            consumers: self.kinds.clone(),
            losses: self.losses.clone(),
            drop_policy: match self.losses.is_empty() {
                true => String::new(),
                false => self.drop_policy.clone(),
            },
            last_departure: self.departure.as_deref().cloned(),
        }
    }

    /// Its share of the totals of its namespace. In the history, an object that gets copies has no
    /// share of the received messages.
    #[must_use]
    pub fn totals(&self, detail: ActivityDetail) -> v1::Totals {
        let mut history = self.history(detail);
        if let Some(history) = &mut history {
            history.events.clear();
            if !self.inflows.is_empty() {
                history.received.fill(0.0);
            }
            if matches!(self.name, WatchedName::Group(_)) {
                history.backlog.fill(0.0);
                history.consumers.fill(0.0);
            }
        }
        let received = self.published;
        v1::Totals {
            rates: self.rates.map(|rates| v1::Rates { received, ..rates }),
            history,
            ready: self.ready,
            in_flight: self.in_flight,
            delayed: self.delayed,
            dead_letters: self.dead_letters + self.kept_dead_letters,
            lag: self.lag.unwrap_or(0),
        }
    }

    /// All topics that a group reads, also beyond those that its activity lists.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &String> {
        let listed = self.inflows.iter().map(|inflow| &inflow.topic);
        listed.chain(&self.further_sources)
    }

    /// Sorts the worst verdict first, then the busiest object, then the largest backlog.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        let backlog = std::cmp::Reverse(self.lag.unwrap_or(self.ready));
        (sums::rank(self.verdict, self.rates), backlog)
    }

    fn history(&self, detail: ActivityDetail) -> Option<v1::History> {
        let trend = self.trend.as_deref();
        let trend = trend.filter(|_| detail == ActivityDetail::Full);
        trend.map(Trend::history)
    }

    fn counters(&self) -> v1::Counters {
        let counts = &self.counts;
        v1::Counters {
            since: Some(wire::timestamp(self.counted_since)),
            received: Flows::of(counts).received,
            delivered: counts[Counted::Delivered],
            redelivered: counts[Counted::Redelivered],
            accepted: counts[Counted::Accepted],
            retried: counts[Counted::Retried],
            rejected: counts[Counted::Rejected],
            released: counts[Counted::Released],
            lapsed: counts[Counted::Lapsed],
            dead_max_deliveries: counts[Counted::DeadFailed],
            dead_rejected: counts[Counted::DeadRejected],
            dead_expired: counts[Counted::DeadExpired],
            dead_displaced: counts[Counted::DeadDisplaced],
            unroutable: counts[Counted::Unroutable],
            read: counts[Counted::Read],
        }
    }
}
