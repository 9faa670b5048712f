//! Walks over the catalogue for a scrape: collects the figures of the queues and topics that get
//! series of their own, and counts all queues.

use millrace_engine::catalogue::{Object, ObjectKind};
use millrace_engine::outcome::QueueStats;
use millrace_types::Address;

use super::{AsOf, Claims, places, topic_facts, unsettled};
use crate::api::Broker;
use crate::model::facts::Stats;
use crate::model::shown::{Activity, SeriesClaim};
use crate::shards::calls::log_facts::LOGS_SLICE;
use crate::view::leaders::Led;

impl Broker {
    /// Adds figures of the queues and partitions that this node leads. Followers report none, so
    /// that a sum over all nodes counts each object once.
    pub(super) async fn add_objects(
        &self,
        objects_max: usize,
        claim: &Claims<'_>,
        stats: &mut Stats,
    ) {
        if objects_max == 0 {
            return;
        }
        let (view, now) = (self.core.view(), self.core.host.now());
        let mut queues = self.core.figures.shown.choose(objects_max / 2, now);
        let mut topics = self.core.figures.shown.choose(objects_max, now);
        let mut objects = view.iter();
        loop {
            let some: Vec<_> = objects.by_ref().take(LOGS_SLICE).collect();
            if some.is_empty() {
                break;
            }
            let dead = |address: &Address| {
                let dead = address.dead_letter()?;
                let object = view.lookup(&dead)?;
                Some((dead, object))
            };
            let logs = some.iter().flat_map(|(address, object)| {
                let dead = dead(address).map(|(_, object)| places(&object));
                places(object).into_iter().chain(dead.unwrap_or_default())
            });
            let here = logs.filter(|(shard, _)| self.core.led(*shard) == Led::Here);
            let facts = self.log_facts(here.collect(), AsOf::Applied).await;
            for (address, object) in some {
                self.count_object(address, &object, objects_max, stats);
                if let ObjectKind::Topic { partitions } = object.kind {
                    if let Some(topic) = topic_facts(partitions, &facts) {
                        let load = load(topic.messages > 0);
                        topics.offer(address, load, (address.clone(), topic));
                    }
                    continue;
                }
                let both = [Some((address.clone(), object)), dead(address)];
                let both = both.into_iter().flatten().filter_map(|(address, object)| {
                    let (_, log) = object.queue()?;
                    let stats = facts.get(&log)?.queue()?;
                    Some((address, stats))
                });
                let both: Vec<(Address, QueueStats)> = both.collect();
                if both.is_empty() {
                    continue;
                }
                let is_busy = |q: &QueueStats| unsettled(*q) > 0 || q.consumers > 0;
                let load = load(both.iter().any(|(_, stats)| is_busy(stats)));
                match claim(address) {
                    SeriesClaim::Always => queues.offer_first(address, both),
                    SeriesClaim::Recent => queues.offer(address, Activity::Busy, both),
                    SeriesClaim::Ordinary => queues.offer(address, load, both),
                    SeriesClaim::Never => {}
                }
            }
        }
        let ((queues, queues_omitted), (topics, topics_omitted)) = (queues.done(), topics.done());
        stats.queues = queues.into_iter().flatten().collect();
        stats.topics = topics.into_iter().collect();
        stats.omitted_objects = queues_omitted + topics_omitted;
    }

    /// Counts a queue by its leader, or notes an exchange. At most `max` of a kind are named.
    fn count_object(&self, address: &Address, object: &Object<'_>, max: usize, stats: &mut Stats) {
        if object.is_exchange() && stats.first_exchanges.len() < max {
            stats.first_exchanges.push(address.clone());
        }
        let (Address::Queue { .. }, Some((shard, _))) = (address, object.queue()) else {
            return;
        };
        let counts = match self.core.led(shard) {
            Led::There(_) => return,
            Led::Here => stats.led_queues.entry(shard).or_default(),
            Led::Nobody => {
                if stats.first_leaderless.len() < max {
                    stats.first_leaderless.push(address.clone());
                }
                &mut stats.leaderless_queues
            }
        };
        match counts.get_mut(address.namespace()) {
            Some(count) => *count += 1,
            None => _ = counts.insert(address.namespace().to_owned(), 1),
        }
    }
}

const fn load(is_busy: bool) -> Activity {
    if is_busy {
        Activity::Busy
    } else {
        Activity::Idle
    }
}
