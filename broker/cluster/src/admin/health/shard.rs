//! The objects of one shard under one leader: which of them a sample looks at, which keep their
//! last hour, and which are forgotten. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_types::{Address, LogId, Wall};

use super::flows::Flows;
use super::namespace::{WatchedNamespace, WatchedShard};
use super::object::{WatchedName, WatchedObject};
use super::observation::{Observation, SampleTime};
use super::timing::{HOUR_MS, Timing};
use super::tracker::ObjectTracker;
use super::trend::Trend;

/// Upper bound of the objects of a node that have their last hour, each in under 2 KiB.
const OBJECT_TRENDS_MAX: usize = 5_000;
/// The same for the sums of a namespace in a shard.
const NAMESPACE_TRENDS_MAX: usize = 3_000;
/// Upper bound of the objects at rest that one sample looks at. They take turns.
const RESTING_MAX: usize = 1_000;

/// The trackers of one shard, or of the exchanges of this node.
#[derive(Debug)]
pub(super) struct ShardTrackers {
    trackers: BTreeMap<WatchedName, ObjectTracker>,
    /// The sums of the last sample, which have the trends of their namespaces.
    published: WatchedShard,
    time: Option<SampleTime>,
    /// The event with which each trend begins.
    beginning: Option<&'static str>,
    /// Objects without a tracker have had no events since this time.
    calm_since: Wall,
    /// The position of the first object at rest that the next sample looks at.
    turn: usize,
}

impl ShardTrackers {
    pub(super) fn of_shard(led_since: Wall) -> Self {
        Self {
            beginning: Some("new leader"),
            ..Self::of_exchanges(led_since)
        }
    }

    pub(super) fn of_exchanges(started: Wall) -> Self {
        Self {
            trackers: BTreeMap::new(),
            published: WatchedShard::default(),
            time: None,
            beginning: None,
            calm_since: started,
            turn: 0,
        }
    }

    pub(super) const fn is_new(&self) -> bool {
        self.time.is_none()
    }

    /// The times of a sample that is taken now.
    pub(super) fn time(&self, timing: Timing, now: Wall) -> SampleTime {
        let step_ms = self.time.map_or(0, |it| now.millis_since(it.now).max(1));
        SampleTime {
            timing,
            now,
            step_ms,
            window_ms: step_ms + self.time.map_or(0, |it| it.step_ms),
            first: self.time.map_or(now, |it| it.first),
        }
    }

    /// The queues and topics that a sample has to look at even if they have had no events.
    pub(super) fn due(&mut self, now: Wall) -> (BTreeSet<LogId>, Vec<Address>) {
        let (mut queues, mut topics, mut resting) = (BTreeSet::new(), Vec::new(), 0);
        let turn = self.turn..self.turn + RESTING_MAX;
        for (name, tracker) in &self.trackers {
            let WatchedName::Address(address) = name else {
                continue;
            };
            let is_due = tracker.is_restless
                || tracker.idle_at.is_some_and(|at| at <= now)
                || turn.contains(&resting);
            resting += usize::from(!tracker.is_restless);
            match tracker.log {
                Some(log) if is_due => queues.extend([log]),
                None if is_due => topics.push(address.clone()),
                _ => {}
            }
        }
        self.turn = if turn.end < resting { turn.end } else { 0 };
        (queues, topics)
    }

    /// Forgets the objects that were removed.
    pub(super) fn remove(&mut self, is_gone: impl Fn(&WatchedName, Option<LogId>) -> bool) {
        self.trackers.retain(|name, it| !is_gone(name, it.log));
    }

    pub(super) fn observe(&mut self, name: WatchedName, seen: Observation, time: &SampleTime) {
        let known = self.trackers.get_mut(&name);
        if let Some(tracker) = known.filter(|it| it.log == seen.log) {
            return tracker.observe(seen, time);
        }
        if !seen.is_occupied() && seen.counts.is_empty() && seen.audience.exit.is_none() {
            self.trackers.remove(&name);
            return;
        }
        let mut object = WatchedObject::idle(name.clone(), self.calm_since);
        object.trend = Some(Box::new(self.new_trend(time)));
        let mut tracker = ObjectTracker::new(object, seen.log, time.now);
        tracker.observe(seen, time);
        self.trackers.insert(name, tracker);
    }

    /// Ends a sample. The node's memory for the last hour is divided among `parts` such values.
    pub(super) fn publish(&mut self, time: &SampleTime, parts: usize) -> WatchedShard {
        self.forget(time, OBJECT_TRENDS_MAX / parts);
        let mut found = BTreeMap::<&str, (Vec<Arc<WatchedObject>>, Flows)>::new();
        for (name, tracker) in &self.trackers {
            let (objects, flows) = found.entry(name.namespace()).or_default();
            objects.push(Arc::clone(&tracker.object));
            if !matches!(name, WatchedName::Address(Address::DeadLetter { .. })) {
                *flows = *flows + tracker.share();
            }
        }
        let mut namespaces = BTreeMap::new();
        for (name, (objects, flows)) in found {
            let mut namespace = WatchedNamespace::new(objects);
            if namespaces.len() < NAMESPACE_TRENDS_MAX / parts {
                let mut trend = match self.published.namespaces.get(name) {
                    Some(known) => (known.trend.clone()).unwrap_or(Trend::new(time.now, time.now)),
                    None => self.new_trend(time),
                };
                trend.add(time.now, time.step_ms, flows, namespace.levels());
                namespace.trend = Some(trend);
            }
            namespaces.insert(name.to_owned(), Arc::new(namespace));
        }
        self.time = Some(*time);
        self.published = WatchedShard {
            namespaces,
            calm_since: self.calm_since,
        };
        self.published.clone()
    }

    fn new_trend(&self, time: &SampleTime) -> Trend {
        let mut trend = Trend::new(self.calm_since.max(time.first), time.now);
        if let Some(event) = self.beginning {
            trend.note(time.first, event);
        }
        trend
    }

    /// Drops the trends of all but the objects that were used last, and the trackers that have
    /// nothing to show without one.
    fn forget(&mut self, time: &SampleTime, trends_max: usize) {
        let with_trend = self.trackers.values_mut();
        let mut with_trend: Vec<_> = with_trend.filter(|it| it.object.trend.is_some()).collect();
        if with_trend.len() > trends_max {
            with_trend.sort_by_key(|it| Reverse(it.used));
            for tracker in with_trend.into_iter().skip(trends_max) {
                Arc::make_mut(&mut tracker.object).trend = None;
            }
        }
        let calm_since = &mut self.calm_since;
        self.trackers.retain(|_, it| {
            let is_recent = time.timing.is_within(HOUR_MS, it.used, time.now);
            let stays =
                it.is_occupied || it.is_restless || (is_recent && it.object.trend.is_some());
            if !stays {
                *calm_since = it.used.unwrap_or_default().max(*calm_since);
            }
            stays
        });
    }
}
