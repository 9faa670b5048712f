//! The counters of queues and of their bindings, and the choice of the queues that have them.

use std::collections::{HashMap, HashSet};

use millrace_cluster::{ActivityDetail, WatchedObject};
use millrace_node::{Exit, SeriesClaim};
use millrace_proto::v1::{Counters, Inflow};
use millrace_types::Address;

use super::families::{
    BINDING_LAG, COPIED, DEAD, DELIVERED, MISSED, RECEIVED, REDELIVERED, REMOVED, SETTLED, STALLED,
};
use super::{Details, Labels, Series, Sources, address, named, objects};
use crate::metrics::labels as part_labels;

/// The order in which queues get counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Always,
    /// An alert reads its counters.
    NewDeadLetters,
    /// It is in use, and had counters in the last scrape.
    Continued,
    InUse,
    Idle,
}

pub(super) fn add(details: &mut Details, sources: Sources<'_>, counted: &mut HashSet<Address>) {
    let Sources { sampled, stats, .. } = sources;
    for (queue, missed) in &stats.missed_by_queue {
        if sampled.claim(queue) != SeriesClaim::Never {
            details.add(Series::new(&MISSED, &part_labels(queue), *missed));
        }
    }
    let shown = stats.queues.keys();
    let shown = shown.filter(|it| matches!(it, Address::Queue { .. }));
    let mut all: HashMap<&Address, Option<&WatchedObject>> = shown.map(|it| (it, None)).collect();
    for (_, object) in objects(sampled.watched, |namespace| &namespace.queues) {
        all.extend(address(object).map(|queue| (queue, Some(object))));
    }
    let mut ordered = Vec::with_capacity(all.len());
    for (queue, object) in all {
        let has_died = object.is_some_and(|it| it.recent_dead_letters > 0);
        let precedence = match sampled.claim(queue) {
            SeriesClaim::Never => continue,
            SeriesClaim::Always => Precedence::Always,
            _ if has_died => Precedence::NewDeadLetters,
            SeriesClaim::Recent if counted.contains(queue) => Precedence::Continued,
            SeriesClaim::Recent => Precedence::InUse,
            SeriesClaim::Ordinary => Precedence::Idle,
        };
        ordered.push((precedence, queue, object));
    }
    ordered.sort_unstable_by_key(|&(precedence, queue, _)| (precedence, queue));
    let queues = ordered.iter();
    let taken = details.fill(1, queues.map(|it| series(sources, it.1, it.2)));
    let in_use = ordered.partition_point(|it| it.0 < Precedence::Idle);
    details.omit("queue_counters", in_use, taken);
    *counted = ordered.iter().take(taken).map(|it| it.1.clone()).collect();
}

fn series(sources: Sources<'_>, queue: &Address, object: Option<&WatchedObject>) -> Vec<Series> {
    let (mut all, labels) = (Vec::new(), named(queue));
    match object.map(|it| it.activity(ActivityDetail::Counters)) {
        Some(activity) => {
            all.extend(activity.counters.iter().flat_map(|it| flow(&labels, it)));
            all.extend(activity.inflows.iter().flat_map(|it| binding(&labels, it)));
        }
        None if is_sampled(sources, queue) => all.extend(flow(&labels, &Counters::default())),
        None => {}
    }
    if !sources.stats.missed_by_queue.contains_key(queue) {
        all.push(Series::new(&MISSED, &part_labels(queue), 0));
    }
    for part in [Some(queue), queue.dead_letter().as_ref()]
        .into_iter()
        .flatten()
    {
        if let Some(figures) = sources.stats.queues.get(part) {
            let labels = part_labels(part);
            all.extend(Exit::ALL.map(|exit| {
                Series::new(&REMOVED, &labels, figures.removed.by(exit)).with("reason", exit.name())
            }));
        }
    }
    all
}

/// True if the queue's shard is in the sample, so that a queue which is not has done nothing.
fn is_sampled(sources: Sources<'_>, queue: &Address) -> bool {
    let place = sources.catalogue.require_queue(queue);
    place.is_ok_and(|(shard, _)| sources.sampled.watched.shards.contains_key(&shard))
}

fn flow(labels: &Labels, counters: &Counters) -> Vec<Series> {
    let settled = |outcome, leases| Series::new(&SETTLED, labels, leases).with("outcome", outcome);
    let dead = |reason, letters| Series::new(&DEAD, labels, letters).with("reason", reason);
    vec![
        Series::new(&RECEIVED, labels, counters.received),
        Series::new(&DELIVERED, labels, counters.delivered),
        Series::new(&REDELIVERED, labels, counters.redelivered),
        settled("accepted", counters.accepted),
        settled("retried", counters.retried),
        settled("rejected", counters.rejected),
        settled("released", counters.released),
        settled("expired", counters.lapsed),
        dead("max_deliveries", counters.dead_max_deliveries),
        dead("rejected", counters.dead_rejected),
        dead("expired", counters.dead_expired),
        dead("displaced", counters.dead_displaced),
    ]
}

fn binding(labels: &Labels, inflow: &Inflow) -> Vec<Series> {
    let of = |family, number| Series::new(family, labels, number).with("topic", &inflow.topic);
    let is_stalled = !inflow.stalled.is_empty();
    let mut all = vec![of(&COPIED, inflow.copied), of(&STALLED, is_stalled.into())];
    all.extend(inflow.lag.map(|lag| of(&BINDING_LAG, lag)));
    all
}
