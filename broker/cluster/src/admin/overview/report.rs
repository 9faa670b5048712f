//! One node's part of the overview: sums and the first objects of each list, from its last sample
//! and within the caller's rights.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_access::Resource;
use millrace_proto::v1;
use millrace_types::{Refusal, ShardId};
use prost::Message;

use super::activities::ReplyBudget;
use super::balances;
use super::filter::samples;
use super::sight::{RESOURCES, Sight, VisibleNames};
use crate::admin::AdminLayer;
use crate::admin::health::{ActivityDetail, WatchedNamespace, WatchedObject, add_totals};
use crate::auth::connections::ConnectionSearch;
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

/// Returns this node's part of the overview.
pub(crate) struct ReportShards;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReportRequest {
    /// The data shards on which the node is to report.
    #[prost(uint32, repeated, tag = "1")]
    pub(super) shards: Vec<u32>,
    /// Of all namespaces, since objects have sources in others.
    #[prost(message, required, tag = "2")]
    pub(super) sight: Sight,
    /// Empty: all.
    #[prost(string, tag = "3")]
    pub(super) namespace: String,
    #[prost(uint32, tag = "4")]
    pub(super) objects_max: u32,
    #[prost(message, required, tag = "5")]
    pub(super) connections: ConnectionSearch,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ShardReport {
    /// The shards that the rest is about.
    #[prost(uint32, repeated, tag = "1")]
    pub(super) sampled: Vec<u32>,
    /// Shards that do not serve on this node, and so will get no sample.
    #[prost(uint32, repeated, tag = "2")]
    pub(super) damaged: Vec<u32>,
    /// Unset if no object is active.
    #[prost(message, optional, tag = "3")]
    pub(super) totals: Option<v1::Totals>,
    /// Numbers of active queues, by verdict.
    #[prost(btree_map = "int32, uint64", tag = "4")]
    pub(super) queue_verdicts: BTreeMap<i32, u64>,
    #[prost(btree_map = "int32, uint64", tag = "5")]
    pub(super) group_verdicts: BTreeMap<i32, u64>,
    #[prost(message, repeated, tag = "6")]
    pub(super) queues: Vec<ReportedObject>,
    #[prost(message, repeated, tag = "7")]
    pub(super) groups: Vec<ReportedObject>,
    #[prost(message, repeated, tag = "8")]
    pub(super) dead_letters: Vec<ReportedObject>,
    /// The busiest topics and exchanges, with this node's part of their rates.
    #[prost(message, repeated, tag = "9")]
    pub(super) topics: Vec<ReportedTopic>,
    #[prost(btree_map = "string, uint64", tag = "10")]
    pub(super) connections: BTreeMap<String, u64>,
    /// The shards whose parts are in `balances`.
    #[prost(uint32, repeated, tag = "20")]
    pub(super) balanced: Vec<u32>,
    #[prost(message, repeated, tag = "21")]
    pub(super) balances: Vec<v1::NamespaceBalance>,
}

/// A queue or group.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ReportedObject {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(message, required, tag = "3")]
    pub(super) activity: v1::Activity,
    #[prost(uint64, tag = "4")]
    pub(super) dead_letters: u64,
    /// Messages that wait, or the lag of a group.
    #[prost(uint64, tag = "5")]
    pub(super) backlog: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ReportedTopic {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    /// Messages in a second.
    #[prost(double, tag = "3")]
    pub(super) received: f64,
    #[prost(bool, tag = "4")]
    pub(super) is_dropping: bool,
}

/// The visible objects of the namespaces so far that may belong to a list.
#[derive(Default)]
struct Shortlists<'a> {
    queues: Vec<&'a WatchedObject>,
    groups: Vec<&'a WatchedObject>,
    dead_letters: Vec<&'a WatchedObject>,
    topics: Vec<ReportedTopic>,
}

impl Operation for ReportShards {
    const NAME: &'static str = "ReportShards";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ReportRequest;
    type Reply = ShardReport;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: ReportRequest,
    ) -> Result<ShardReport, Refusal> {
        let mut report = report(cluster, &request);
        let shards = Vec::from_iter(request.shards.iter().copied().map(ShardId::new));
        let all = cluster.broker().balances(&shards).await;
        let sight = request.sight.narrowed(&request.namespace);
        report.balances = balances::visible(&all, &sight, request.objects_max as usize);
        report.balanced = all.shards.iter().map(|shard| shard.get()).collect();
        if report.sampled.len() < request.shards.len() {
            let replicas = cluster.broker().replicas().await;
            report.damaged = request.shards;
            report.damaged.retain(|shard| {
                let replica = replicas.get(&ShardId::new(*shard));
                replica.is_some_and(|it| it.unavailable.is_some())
            });
        }
        Ok(report)
    }
}

fn report(cluster: &AdminLayer, request: &ReportRequest) -> ShardReport {
    let (watched, count) = (cluster.watched(), request.objects_max as usize);
    let samples = samples(cluster, &watched.shards, &request.shards);
    let mut report = ShardReport {
        sampled: samples.keys().map(|shard| shard.get()).collect(),
        connections: cluster.connections_by_protocol(&request.connections),
        ..ShardReport::default()
    };
    let mut lists = Shortlists::default();
    for sample in samples.values().copied().chain([&watched.exchanges]) {
        for (namespace, part) in &sample.namespaces {
            let names = RESOURCES.map(|it| request.sight.names(it, namespace));
            let is_selected = request.namespace.is_empty() || *namespace == request.namespace;
            if is_selected && !names.iter().all(|it| it.is_empty()) {
                report.count(part, names);
                report.hide_lag(part, namespace, &request.sight);
                lists.add(part, names, count);
            }
        }
    }
    for objects in [&mut lists.queues, &mut lists.groups] {
        objects.sort_by_key(|it| (it.rank(), &it.name));
    }
    let most_dead = |it: &WatchedObject| Reverse((it.recent_dead_letters, it.dead_letters));
    (lists.dead_letters).sort_by_key(|it| (most_dead(it), &it.name));
    let mut budget = ReplyBudget::default();
    let mut reported = |objects: &[&WatchedObject]| {
        let first = objects.iter().take(count).map(|it| ReportedObject {
            namespace: it.name.namespace().to_owned(),
            name: it.name.name().to_owned(),
            activity: budget.fit(it.activity(ActivityDetail::Full)),
            dead_letters: it.dead_letters,
            backlog: it.lag.unwrap_or(it.ready),
        });
        first.collect::<Vec<_>>()
    };
    ShardReport {
        queues: reported(&lists.queues),
        groups: reported(&lists.groups),
        dead_letters: reported(&lists.dead_letters),
        topics: busiest(lists.topics, count),
        ..report
    }
}

impl ShardReport {
    /// Adds the report of another node. Its lists are appended, not sorted.
    pub(super) fn add(&mut self, other: Self) {
        self.sampled.extend(other.sampled);
        self.damaged.extend(other.damaged);
        self.balanced.extend(other.balanced);
        self.balances.extend(other.balances);
        if let Some(totals) = other.totals {
            self.add_totals(totals);
        }
        add_counts(&mut self.queue_verdicts, other.queue_verdicts);
        add_counts(&mut self.group_verdicts, other.group_verdicts);
        add_counts(&mut self.connections, other.connections);
        self.queues.extend(other.queues);
        self.groups.extend(other.groups);
        self.dead_letters.extend(other.dead_letters);
        self.topics.extend(other.topics);
    }

    fn add_totals(&mut self, part: v1::Totals) {
        match &mut self.totals {
            Some(sum) => add_totals(sum, &part),
            None => self.totals = Some(part),
        }
    }

    /// Adds the figures of a namespace: its ready sums, unless some of its objects are hidden.
    fn count(&mut self, part: &WatchedNamespace, names: [&VisibleNames; 3]) {
        let kinds = [&part.queues, &part.topics, &part.groups];
        let mut kinds_with_names = kinds.iter().zip(names);
        if kinds_with_names.all(|(objects, names)| names.is_all || objects.is_empty()) {
            self.add_totals(part.totals(ActivityDetail::Full));
            for count in &part.verdicts {
                add_counts(&mut self.queue_verdicts, [(count.kind, count.queues)]);
                add_counts(&mut self.group_verdicts, [(count.kind, count.groups)]);
            }
            return;
        }
        for ((objects, names), resource) in kinds.into_iter().zip(names).zip(RESOURCES) {
            for object in visible(objects, names) {
                self.add_totals(object.totals(ActivityDetail::Full));
                let one = [(i32::from(object.verdict), 1)];
                match resource {
                    Resource::Queues => add_counts(&mut self.queue_verdicts, one),
                    Resource::Groups => add_counts(&mut self.group_verdicts, one),
                    Resource::Topics => {}
                }
            }
        }
    }

    /// Takes the lag of groups that read a hidden topic out of the sum, since it is a figure of
    /// that topic.
    fn hide_lag(&mut self, part: &WatchedNamespace, namespace: &str, sight: &Sight) {
        let Some(totals) = self.totals.as_mut().filter(|_| !sight.is_all()) else {
            return;
        };
        for group in visible(&part.groups, sight.names(Resource::Groups, namespace)) {
            if let Some(lag) = group.lag.filter(|lag| *lag > 0)
                && !group.sources().all(|topic| sight.covers_text(topic))
            {
                totals.lag = totals.lag.saturating_sub(lag);
            }
        }
    }
}

impl<'a> Shortlists<'a> {
    /// Takes the first `count` visible objects of each list, which the sample has sorted.
    fn add(&mut self, part: &'a WatchedNamespace, names: [&VisibleNames; 3], count: usize) {
        let [queues, topics, groups] = names;
        self.queues
            .extend(visible(&part.queues, queues).take(count));
        self.groups
            .extend(visible(&part.groups, groups).take(count));
        let dead_letters = visible(&part.dead_letters, queues);
        self.dead_letters.extend(dead_letters.take(count));
        for topic in visible(&part.topics, topics).take(count) {
            self.topics.push(ReportedTopic {
                namespace: topic.name.namespace().to_owned(),
                name: topic.name.name().to_owned(),
                received: topic.rates.map_or(0.0, |rates| rates.received),
                is_dropping: topic.verdict.severity() >= v1::verdict::Severity::Warning,
            });
        }
    }
}

/// Sums up the parts of each topic, and returns the first `count` by losses and then by rates.
pub(super) fn busiest(parts: Vec<ReportedTopic>, count: usize) -> Vec<ReportedTopic> {
    let mut sums = BTreeMap::<_, (bool, f64)>::new();
    for part in parts {
        let sum = sums.entry((part.namespace, part.name)).or_default();
        *sum = (sum.0 || part.is_dropping, sum.1 + part.received);
    }
    let topic = |((namespace, name), (is_dropping, received))| ReportedTopic {
        namespace,
        name,
        received,
        is_dropping,
    };
    let mut topics: Vec<ReportedTopic> = sums.into_iter().map(topic).collect();
    topics.sort_by_key(|it| Reverse((it.is_dropping, it.received.to_bits())));
    topics.truncate(count);
    topics
}

fn visible<'a>(
    objects: &'a [Arc<WatchedObject>],
    names: &VisibleNames,
) -> impl Iterator<Item = &'a WatchedObject> {
    let objects = objects.iter().map(Arc::as_ref);
    objects.filter(move |it| names.has(it.name.name()))
}

fn add_counts<K: Ord>(sums: &mut BTreeMap<K, u64>, more: impl IntoIterator<Item = (K, u64)>) {
    for (key, count) in more {
        *sums.entry(key).or_default() += count;
    }
}
