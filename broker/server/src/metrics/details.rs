//! Verdicts and counters of single queues, topics, exchanges, bindings and groups. They get the
//! bytes of a scrape that all other metrics leave, so its size does not grow with the cluster.
//!
//! Counters begin at 0 under each leader. An idle object has them too while there is space, because
//! `increase` does not see the first value of a series.

mod balances;
mod families;
mod groups;
mod queues;
mod topics;
mod verdicts;

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;

use millrace_cluster::{Watched, WatchedName, WatchedNamespace, WatchedObject};
use millrace_node::{CatalogueView, SeriesClaim, ShardBalances, Stats};
use millrace_proto::v1::QueueMetrics;
use millrace_types::{Address, ShardId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::tables::count;
use super::{Labels, describe, value};
use families::{FAMILIES, Family, HISTORY, OMITTED};

/// Upper bound for a scrape, unless the other metrics alone come close to it.
const SCRAPE_BYTES_MAX: usize = 1_900_000;
/// The details get this much in any case.
const DETAIL_BYTES_MIN: usize = 200_000;
/// The size of the other metrics is rounded up to this, so that a figure which gets one more digit
/// takes no series away.
const STEP_BYTES: usize = 100_000;
/// Bytes of a series without its name and labels: prefix, suffix, brackets, and a long value.
const SERIES_BYTES: usize = 32;

/// The sample of the leader, and what queues have chosen with `spec.observability.metrics`.
#[derive(Debug)]
pub(super) struct Sampled<'a> {
    watched: &'a Watched,
    choices: &'a BTreeMap<Address, QueueMetrics>,
    /// Queues that were used within the hour.
    recent: HashSet<&'a Address>,
}

/// Everything that the details are made from.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) sampled: &'a Sampled<'a>,
    pub(super) stats: &'a Stats,
    pub(super) catalogue: &'a CatalogueView,
    pub(super) balances: &'a ShardBalances,
}

/// The series of one scrape.
#[derive(Debug)]
pub(super) struct Details {
    series: Vec<Series>,
    bytes_left: usize,
}

#[derive(Debug)]
struct Series {
    family: &'static Family,
    labels: Labels,
    value: f64,
}

impl<'a> Sampled<'a> {
    pub(super) fn new(watched: &'a Watched, choices: &'a BTreeMap<Address, QueueMetrics>) -> Self {
        let queues = objects(watched, |namespace| &namespace.queues);
        let recent = queues.filter(|(_, queue)| queue.is_recent);
        Self {
            watched,
            choices,
            recent: recent.filter_map(|(_, queue)| address(queue)).collect(),
        }
    }

    pub(super) fn claim(&self, queue: &Address) -> SeriesClaim {
        match self.choices.get(queue) {
            Some(QueueMetrics::Always) => SeriesClaim::Always,
            Some(QueueMetrics::Never) => SeriesClaim::Never,
            _ if self.recent.contains(queue) => SeriesClaim::Recent,
            _ => SeriesClaim::Ordinary,
        }
    }
}

impl Details {
    /// `written` is the size of the scrape so far. `counted` has the queues with counters in the
    /// last scrape, which keep them while they are in use; afterwards it has those of this one.
    pub(super) fn of(sources: Sources<'_>, written: usize, counted: &mut HashSet<Address>) -> Self {
        let left = SCRAPE_BYTES_MAX.saturating_sub(written.next_multiple_of(STEP_BYTES));
        let mut details = Self {
            series: Vec::new(),
            bytes_left: left.max(DETAIL_BYTES_MIN),
        };
        let history = sources.sampled.watched.history_bytes();
        details.add(Series::new(&HISTORY, &[], history as u64));
        verdicts::add(&mut details, sources);
        balances::add(&mut details, sources);
        groups::add(&mut details, sources);
        topics::add(&mut details, sources);
        queues::add(&mut details, sources, counted);
        details
    }

    /// Adds series whose number has a bound of its own.
    fn add(&mut self, series: Series) {
        self.bytes_left = self.bytes_left.saturating_sub(series.bytes());
        self.series.push(series);
    }

    /// Adds all series of each object for as long as they fit into one of `parts` parts of the
    /// bytes that are left. Returns the number of these objects.
    fn fill(&mut self, parts: usize, objects: impl Iterator<Item = Vec<Series>>) -> usize {
        let (mut share, mut taken) = (self.bytes_left / parts, 0);
        for object in objects {
            let Some(left) = share.checked_sub(object.iter().map(Series::bytes).sum()) else {
                break;
            };
            (share, taken) = (left, taken + 1);
            object.into_iter().for_each(|series| self.add(series));
        }
        taken
    }

    /// Reports how many of the first `wanted` objects were not among the `taken` ones.
    fn omit(&mut self, what: &str, wanted: usize, taken: usize) {
        let omitted = wanted.saturating_sub(taken) as u64;
        self.add(Series::new(&OMITTED, &[], omitted).with("what", what));
    }
}

impl Collector for Details {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in FAMILIES {
            let mut metric = describe(&mut encoder, family.name, family.help, family.kind)?;
            for series in self
                .series
                .iter()
                .filter(|it| it.family.name == family.name)
            {
                value(&mut metric, &series.labels, family.kind, series.value)?;
            }
        }
        Ok(())
    }
}

impl Series {
    fn new(family: &'static Family, labels: &[(&'static str, String)], number: u64) -> Self {
        Self {
            family,
            labels: labels.to_vec(),
            value: count(number).unwrap_or(0.0),
        }
    }

    fn with(mut self, label: &'static str, text: &str) -> Self {
        self.labels.push((label, text.to_owned()));
        self
    }

    /// Size of the series in a scrape. Quotes and backslashes are escaped there.
    fn bytes(&self) -> usize {
        let label = |(name, text): &(&str, String)| {
            name.len() + r#"="","#.len() + text.len() + text.matches(['"', '\\', '\n']).count()
        };
        SERIES_BYTES + self.family.name.len() + self.labels.iter().map(label).sum::<usize>()
    }
}

type ObjectList = fn(&WatchedNamespace) -> &Vec<Arc<WatchedObject>>;

/// The objects of one list in all shards that this node leads.
fn objects(watched: &Watched, list: ObjectList) -> impl Iterator<Item = (ShardId, &WatchedObject)> {
    watched.shards.iter().flat_map(move |(shard, sample)| {
        let all = sample.namespaces.values().flat_map(move |it| list(it));
        all.map(move |object| (*shard, &**object))
    })
}

const fn address(object: &WatchedObject) -> Option<&Address> {
    match &object.name {
        WatchedName::Address(address) => Some(address),
        WatchedName::Group(_) => None,
    }
}

/// The labels of a queue, topic or exchange.
fn named(address: &Address) -> Labels {
    let namespace = address.namespace().to_owned();
    vec![
        ("namespace", namespace),
        ("name", address.name().to_owned()),
    ]
}
