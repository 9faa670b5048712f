//! What topics have stored and exchanges have routed. A topic has a series for each shard, because
//! a sum over the shards of a node would fall when one of them gets another leader.

use std::collections::BTreeMap;

use millrace_cluster::{ActivityDetail, WatchedObject};
use millrace_proto::v1::Counters;
use millrace_types::{Address, ShardId};

use super::families::{ROUTED, TOPIC_RECEIVED, UNROUTABLE};
use super::{Details, Series, Sources, address, named, objects};

/// The part of a topic in a shard, or an exchange without a shard.
type TopicPart<'a> = (&'a Address, Option<ShardId>);

pub(super) fn add(details: &mut Details, sources: Sources<'_>) {
    let (watched, stats) = (sources.sampled.watched, sources.stats);
    let stored = objects(watched, |namespace| &namespace.topics);
    let stored = stored.map(|(shard, topic)| (Some(shard), topic));
    let routed = watched.exchanges.namespaces.values();
    let routed = routed.flat_map(|it| &it.topics).map(|it| (None, &**it));
    let mut used: BTreeMap<TopicPart<'_>, &WatchedObject> = BTreeMap::new();
    for (shard, object) in stored.chain(routed) {
        used.extend(address(object).map(|address| ((address, shard), object)));
    }
    let mut idle: Vec<TopicPart<'_>> = Vec::new();
    for topic in stats.topics.keys() {
        let partitions = sources.catalogue.require_topic(topic).unwrap_or_default();
        let hosts = |shard: &&ShardId| partitions.iter().any(|(host, _)| host == *shard);
        let shards = watched.shards.keys().filter(hosts);
        idle.extend(shards.map(|shard| (topic, Some(*shard))));
    }
    idle.extend(stats.first_exchanges.iter().map(|it| (it, None)));
    idle.retain(|part| !used.contains_key(part));
    let counted = used.iter().map(|(part, object)| {
        let counters = object.activity(ActivityDetail::Counters).counters;
        counters.map_or_else(Vec::new, |counters| series(*part, &counters))
    });
    let zeros = idle.iter().map(|part| series(*part, &Counters::default()));
    let taken = details.fill(4, counted.chain(zeros));
    details.omit("topic_counters", used.len(), taken);
}

fn series((address, shard): TopicPart<'_>, counters: &Counters) -> Vec<Series> {
    let labels = named(address);
    match shard {
        Some(shard) => {
            let received = Series::new(&TOPIC_RECEIVED, &labels, counters.received);
            vec![received.with("shard", &shard.to_string())]
        }
        None => vec![
            Series::new(&ROUTED, &labels, counters.received),
            Series::new(&UNROUTABLE, &labels, counters.unroutable),
        ],
    }
}
