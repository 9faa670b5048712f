//! Counts queues and groups by verdict, and names those whose verdict is not good.

use std::collections::{BTreeMap, BTreeSet};

use millrace_cluster::{WatchedName, WatchedObject};
use millrace_front::OTHER_NAMESPACES;
use millrace_node::SeriesClaim;
use millrace_proto::v1::verdict::{Kind, Severity};
use millrace_types::Address;

use super::families::{
    Family, GROUP_VERDICT, GROUPS, LEADERLESS, LOST, QUEUE_VERDICT, QUEUES, RECENT_DEAD,
};
use super::{Details, ObjectList, Series, Sources, address, groups, named, objects};

/// Upper bound for the counts of one metric that name their namespace.
const COUNTS_MAX: usize = 1_000;

/// Numbers of objects, by namespace and the name of the verdict.
type VerdictCounts<'a> = BTreeMap<(&'a str, &'static str), u64>;

pub(super) fn add(details: &mut Details, sources: Sources<'_>) {
    let Sources { sampled, stats, .. } = sources;
    add_counts(details, (&QUEUES, "namespace"), &queue_counts(sources));
    let mut counts = VerdictCounts::new();
    for (_, group) in objects(sampled.watched, |namespace| &namespace.groups) {
        let key = (group.name.namespace(), group.verdict.name());
        *counts.entry(key).or_default() += 1;
    }
    add_counts(details, (&GROUPS, "tenant"), &counts);
    let leaderless = stats.leaderless_queues.values().sum();
    details.add(Series::new(&LEADERLESS, &[], leaderless));

    add_findings(details, sources);
    add_deletion_losses(details, sources);

    let groups = troubled(sources, |namespace| &namespace.groups);
    let taken = details.fill(8, groups.iter().map(|group| verdict(group)));
    details.omit("group_verdicts", groups.len(), taken);

    let is_shown = |queue| sampled.claim(queue) != SeriesClaim::Never;
    let mut queues = troubled(sources, |namespace| &namespace.queues);
    queues.retain(|queue| address(queue).is_some_and(is_shown));
    let leaderless = stats.first_leaderless.iter().filter(|it| is_shown(it));
    let leaderless = leaderless.map(|queue| {
        let series = Series::new(&QUEUE_VERDICT, &named(queue), 1);
        vec![series.with("verdict", Kind::NoLeader.name())]
    });
    let led = queues.iter().map(|queue| verdict(queue));
    let taken = details.fill(3, led.chain(leaderless));
    details.omit("queue_verdicts", queues.len(), taken);
    add_stalled_outboxes(details, sources, &queues);
}

/// A deleted queue whose dead letters cannot leave has a verdict under its former name.
fn add_stalled_outboxes(details: &mut Details, sources: Sources<'_>, living: &[&WatchedObject]) {
    let all = sources.sampled.watched.stalled_outboxes.iter();
    let mut deleted: BTreeSet<Address> = all.filter_map(|it| it.address.parse().ok()).collect();
    let stalled = living
        .iter()
        .filter(|it| it.verdict == Kind::BindingStalled);
    for queue in stalled.filter_map(|it| address(it)) {
        deleted.remove(queue);
    }
    let series = deleted.iter().map(|queue| {
        let series = Series::new(&QUEUE_VERDICT, &named(queue), 1);
        vec![series.with("verdict", Kind::BindingStalled.name())]
    });
    details.fill(16, series);
}

/// Losses and new dead letters, which can stand beside another verdict.
fn add_findings(details: &mut Details, sources: Sources<'_>) {
    let parts = sources.sampled.watched.namespaces();
    let all = parts.flat_map(|(_, it)| it.queues.iter().chain(&it.topics));
    let found = all.filter(|it| !it.losses.is_empty() || it.recent_dead_letters > 0);
    let mut found = Vec::from_iter(found.filter_map(|it| Some((address(it)?, it))));
    found.retain(|it| sources.sampled.claim(it.0) != SeriesClaim::Never);
    found.sort_by_key(|it| (it.1.losses.is_empty(), it.0));
    let series = found.iter().map(|(address, object)| {
        let (labels, letters) = (named(address), object.recent_dead_letters);
        let mut all =
            Vec::from_iter((letters > 0).then(|| Series::new(&RECENT_DEAD, &labels, letters)));
        for loss in &object.losses {
            all.push(Series::new(&LOST, &labels, loss.messages).with("cause", &loss.cause));
        }
        all
    });
    let taken = details.fill(8, series);
    details.omit("losses", found.len(), taken);
}

/// The losses of queues that are gone.
fn add_deletion_losses(details: &mut Details, sources: Sources<'_>) {
    let all = || sources.sampled.watched.deletion_losses();
    let series = all().map(|((queue, cause), messages)| {
        vec![Series::new(&LOST, &named(queue), messages).with("cause", cause)]
    });
    let taken = details.fill(16, series);
    details.omit("deleted_queues", all().count(), taken);
}

/// A queue that is in no sample is idle. The verdicts of a shard without a sample are unknown.
fn queue_counts(sources: Sources<'_>) -> VerdictCounts<'_> {
    let mut counts = VerdictCounts::new();
    for (shard, declared) in &sources.stats.led_queues {
        let sample = sources.sampled.watched.shards.get(shard);
        let rest = sample.map_or(Kind::Unspecified, |_| Kind::Idle);
        for (namespace, declared) in declared {
            let active = sample.and_then(|sample| sample.namespaces.get(namespace));
            let mut left = *declared;
            for one in active.iter().flat_map(|it| &it.verdicts) {
                if one.kind() != Kind::Idle {
                    *counts.entry((namespace, one.kind().name())).or_default() += one.queues;
                    left = left.saturating_sub(one.queues);
                }
            }
            *counts.entry((namespace, rest.name())).or_default() += left;
        }
    }
    counts.retain(|_, queues| *queues > 0);
    counts
}

/// `label` is the name of the label for the namespace.
fn add_counts(
    details: &mut Details,
    (family, label): (&'static Family, &'static str),
    counts: &VerdictCounts<'_>,
) {
    let mut bounded = VerdictCounts::new();
    for (at, (&(namespace, verdict), objects)) in counts.iter().enumerate() {
        let namespace = match at < COUNTS_MAX {
            true => namespace,
            false => OTHER_NAMESPACES,
        };
        *bounded.entry((namespace, verdict)).or_default() += objects;
    }
    for ((namespace, verdict), objects) in bounded {
        let series = Series::new(family, &[], objects).with(label, namespace);
        details.add(series.with("verdict", verdict));
    }
}

/// The objects whose verdict is not good, the most severe first. Among equals the names decide, so
/// that the same ones have series in each scrape.
fn troubled(sources: Sources<'_>, list: ObjectList) -> Vec<&WatchedObject> {
    let all = objects(sources.sampled.watched, list).map(|(_, object)| object);
    let mut found: Vec<_> = all
        .filter(|object| object.verdict.severity() != Severity::Good)
        .collect();
    found.sort_by(|a, b| {
        let by_severity = b.verdict.severity().cmp(&a.verdict.severity());
        by_severity.then_with(|| a.name.cmp(&b.name))
    });
    found
}

fn verdict(object: &WatchedObject) -> Vec<Series> {
    let series = match &object.name {
        WatchedName::Address(queue) => Series::new(&QUEUE_VERDICT, &named(queue), 1),
        WatchedName::Group(_) => Series::new(&GROUP_VERDICT, &groups::labels(object), 1),
    };
    vec![series.with("verdict", object.verdict.name())]
}
