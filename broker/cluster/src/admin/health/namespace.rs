//! The objects of one shard in a sample: by namespace, ranked, and with their sums.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::{Address, Wall};

use super::object::{ActivityDetail, WatchedName, WatchedObject};
use super::sums::add_totals;
use super::trend::{Trend, TrendLevels};

/// One shard in a sample.
#[derive(Clone, Debug, Default)]
pub struct WatchedShard {
    /// Only the namespaces that have objects which are not idle.
    pub namespaces: BTreeMap<String, Arc<WatchedNamespace>>,
    /// Nothing has happened to the other objects since this time.
    pub(super) calm_since: Wall,
}

/// The objects of one namespace in one shard.
#[derive(Debug, Default)]
pub struct WatchedNamespace {
    /// The queues that have messages, dead letters, consumers or a verdict, or were used within the
    /// hour, in the order of [`WatchedObject::rank`]. Implicit dead-letter queues are left out.
    pub queues: Vec<Arc<WatchedObject>>,
    /// All groups, in the same order.
    pub groups: Vec<Arc<WatchedObject>>,
    /// The topics that were used within the hour, the busiest first.
    pub topics: Vec<Arc<WatchedObject>>,
    /// The queues with dead letters: the most recent ones first, and then the most.
    pub dead_letters: Vec<Arc<WatchedObject>>,
    /// How many of `queues` and `groups` have each verdict, the worst first.
    pub verdicts: Vec<v1::VerdictCount>,
    by_name: Vec<Arc<WatchedObject>>,
    sums: v1::Totals,
    pub(super) trend: Option<Trend>,
}

impl WatchedShard {
    /// An object, unless it is idle.
    #[must_use]
    pub fn object(&self, name: &WatchedName) -> Option<&Arc<WatchedObject>> {
        let all = &self.namespaces.get(name.namespace())?.by_name;
        all.get(all.binary_search_by(|it| it.name.cmp(name)).ok()?)
    }

    pub(super) fn activity(&self, name: &WatchedName, detail: ActivityDetail) -> v1::Activity {
        match self.object(name) {
            Some(object) => object.activity(detail),
            None => WatchedObject::idle(name.clone(), self.calm_since).activity(detail),
        }
    }
}

impl WatchedNamespace {
    /// Ranks and sums objects, which come in order of their names.
    pub(super) fn new(by_name: Vec<Arc<WatchedObject>>) -> Self {
        let mut namespace = Self::default();
        namespace.sums.rates = Some(v1::Rates::default());
        for object in &by_name {
            let list = match object.name {
                WatchedName::Address(Address::Queue { .. }) => &mut namespace.queues,
                WatchedName::Address(Address::DeadLetter { .. }) => continue,
                WatchedName::Address(Address::Topic { .. }) => &mut namespace.topics,
                WatchedName::Group(_) => &mut namespace.groups,
            };
            list.push(Arc::clone(object));
            add_totals(&mut namespace.sums, &object.totals(ActivityDetail::List));
            if object.dead_letters + object.recent_dead_letters > 0 {
                namespace.dead_letters.push(Arc::clone(object));
            }
        }
        namespace.queues.sort_by_cached_key(|it| it.rank());
        namespace.groups.sort_by_cached_key(|it| it.rank());
        namespace.topics.sort_by_cached_key(|it| it.rank());
        let letters = &mut namespace.dead_letters;
        letters.sort_by_key(|it| Reverse((it.recent_dead_letters, it.dead_letters)));
        namespace.verdicts = namespace.count_verdicts();
        namespace.by_name = by_name;
        namespace
    }

    /// The sums over its objects. They have a history only with [`ActivityDetail::Full`].
    #[must_use]
    pub fn totals(&self, detail: ActivityDetail) -> v1::Totals {
        let trend = self.trend.as_ref();
        let trend = trend.filter(|_| detail == ActivityDetail::Full);
        v1::Totals {
            history: trend.map(Trend::history),
            ..self.sums.clone()
        }
    }

    pub(super) fn levels(&self) -> TrendLevels {
        TrendLevels {
            backlog: Some(self.sums.ready),
            consumers: self.queues.iter().map(|it| u64::from(it.consumers)).sum(),
        }
    }

    pub(super) fn history_bytes(&self) -> usize {
        let trends = self.by_name.iter().filter_map(|it| it.trend.as_deref());
        trends.chain(&self.trend).map(Trend::bytes).sum()
    }

    fn count_verdicts(&self) -> Vec<v1::VerdictCount> {
        let mut counts = BTreeMap::<Kind, (u64, u64)>::new();
        for queue in &self.queues {
            counts.entry(queue.verdict).or_default().0 += 1;
        }
        for group in &self.groups {
            counts.entry(group.verdict).or_default().1 += 1;
        }
        let kinds = Kind::ALL.into_iter().chain([Kind::Unspecified]);
        let counted = kinds.filter_map(|kind| {
            let (queues, groups) = *counts.get(&kind)?;
            Some(v1::VerdictCount {
                kind: kind.into(),
                queues,
                groups,
            })
        });
        counted.collect()
    }
}
