//! Translates declared objects into the commands that data shards get, with log ids instead of
//! names. The log ids come from the objects that the declaration refers to.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::Address;

use super::clients::Origin;
use super::declared::{DeclaredQueue, DeclaredSpec};
use super::exchanges::exchange_at;
use super::history::Dated;
use super::placed::{Lane, Part, Placed, PlacedState};
use super::problem;
use super::topology::Scene;
use crate::command::Command;
use crate::queue::OutboxTarget;
use crate::spec::{
    BoundTopic, DeadLetters, Filter, FilterTimes, PartitionSpec, QueueRules, QueueSpec,
};

/// The state of an active log, as its shard should have it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum LogSpec {
    Queue {
        spec: QueueSpec,
        dead_letters: DeadLetters,
    },
    Partition {
        number: u32,
        spec: PartitionSpec,
    },
}

/// The state that a log of an object should have on its shard; `None` if the object is frozen.
pub(super) fn spec(scene: &Scene<'_>, placed: &Placed, part: Part) -> Option<LogSpec> {
    if placed.state != PlacedState::Active {
        return None;
    }
    match (&*placed.spec, part) {
        (DeclaredSpec::Queue(queue), Part::Dead) => Some(LogSpec::Queue {
            spec: dead_letter_spec(queue),
            dead_letters: DeadLetters::Dropped,
        }),
        (DeclaredSpec::Queue(queue), _) => Some(LogSpec::Queue {
            spec: queue_spec(scene, placed, queue),
            dead_letters: dead_letters(scene, &placed.address, queue),
        }),
        (DeclaredSpec::Topic(topic), Part::Partition(number)) => {
            let mut spec = topic.partition.clone();
            if placed.has_level_6_defaults() && spec.has_bounds() {
                spec.passes_transactions.get_or_insert(true);
            }
            Some(LogSpec::Partition { number, spec })
        }
        // The catalogue never gives a topic the logs of a queue.
        (DeclaredSpec::Topic(_), Part::Queue | Part::Dead) | (DeclaredSpec::Exchange(_), _) => None,
    }
}

/// The command that brings a log of an object to its declared state.
pub(super) fn command(scene: &Scene<'_>, placed: &Placed, lane: Lane) -> Command {
    let (log, revision) = (lane.log, lane.told);
    let address = match lane.part {
        Part::Dead => placed.address.dead_letter(),
        Part::Queue | Part::Partition(_) => None,
    };
    let address = address.unwrap_or_else(|| Address::clone(&placed.address));
    let index = match lane.part {
        Part::Queue => 0,
        Part::Dead => 1,
        Part::Partition(number) => number as usize,
    };
    let role = placed.role.as_ref().map(|it| Box::new(it.of_log(index)));
    match spec(scene, placed, lane.part) {
        None => Command::Freeze { log, revision },
        Some(LogSpec::Queue { spec, dead_letters }) => Command::ConfigureQueue {
            log,
            address,
            revision,
            spec,
            dead_letters,
            role,
        },
        Some(LogSpec::Partition { number, spec }) => Command::ConfigurePartition {
            log,
            address,
            partition: number,
            revision,
            spec,
            role,
        },
    }
}

fn queue_spec(scene: &Scene<'_>, placed: &Placed, queue: &DeclaredQueue) -> QueueSpec {
    QueueSpec {
        bindings: bindings(scene, placed),
        messages_max: queue.limits.messages_max,
        bytes_max: queue.limits.bytes_max,
        message_bytes_max: queue.limits.message_bytes_max,
        rules: QueueRules {
            sheds_dead: (placed.sheds_without()).is_some_and(|it| is_missing(scene, it)),
            ..queue.rules
        },
        ..dead_letter_spec(queue)
    }
}

fn is_missing(scene: &Scene<'_>, target: &Address) -> bool {
    scene.declared(target).is_none() && exchange_at(target, None).is_none()
}

/// Where the dead letters of a removed queue still have to go. `None` if they were for its implicit
/// dead-letter queue, or for a target that the same change removes.
pub(super) fn outbox_target(
    before: &Scene<'_>,
    now: &Scene<'_>,
    removed: &Placed,
) -> Option<OutboxTarget> {
    let DeclaredSpec::Queue(queue) = &*removed.spec else {
        return None;
    };
    let route = queue.dead_letter.route.as_ref();
    let address = route
        .map(|it| &it.to)
        .or(queue.dead_letter.queue.as_ref())?;
    let is_by_subject = route.is_some() && address.is_queue();
    let is_gone = !is_by_subject && is_missing(now, address);
    (!is_gone || is_missing(before, address)).then(|| OutboxTarget {
        address: address.clone(),
        route: route.cloned(),
        was_missing: is_gone,
        declaration: match is_by_subject {
            true => removed.wire.clone(),
            false => Bytes::new(),
        },
        is_from_client: removed.origin == Origin::Client,
    })
}

fn dead_letters(scene: &Scene<'_>, address: &Address, queue: &DeclaredQueue) -> DeadLetters {
    if queue.rules.drops_dead {
        return DeadLetters::Dropped;
    }
    if queue.dead_letter.route.is_some() {
        return DeadLetters::Routed;
    }
    let target = problem::dead_letter_target(address, queue);
    let log = target.and_then(|target| problem::dead_letter_log(scene, address, &target));
    log.map_or(DeadLetters::Waiting, DeadLetters::To)
}

/// The spec of a queue's implicit dead-letter queue: it has the same consumer settings and no
/// bindings.
fn dead_letter_spec(queue: &DeclaredQueue) -> QueueSpec {
    let limits = &queue.dead_letter.limits;
    QueueSpec {
        bindings: Vec::new(),
        lease_ms: queue.lease_ms,
        in_flight_max: queue.in_flight_max,
        deliveries_max: queue.deliveries_max,
        backoff_initial_ms: queue.backoff_initial_ms,
        backoff_max_ms: queue.backoff_max_ms,
        backoff_factor_milli: queue.backoff_factor_milli,
        messages_max: limits.messages_max,
        bytes_max: limits.bytes_max,
        message_bytes_max: limits.message_bytes_max,
        dedup_ms: queue.dedup_ms,
        rules: QueueRules::default(),
    }
}

/// The bound topics, each with all filters on it. An orphaned topic stays bound, so that the queue
/// still has its cursors when the topic returns.
fn bindings(scene: &Scene<'_>, placed: &Placed) -> Vec<BoundTopic> {
    if !placed.history.is_empty() {
        return periods(scene, placed);
    }
    let mut topics: BTreeMap<&Address, Vec<Filter>> = BTreeMap::new();
    for binding in placed.all_bindings() {
        let filters = topics.entry(&binding.topic).or_default();
        filters.push(binding.filter.clone());
    }
    let bound = topics.into_iter().filter_map(|(topic, filters)| {
        let partitions = stored(scene, topic)?.partitions().iter();
        Some(BoundTopic {
            topic: topic.clone(),
            partitions: partitions.map(|(_, log)| *log).collect(),
            filters,
            start: placed.starts.get(topic).copied(),
            period: 0,
            times: Vec::new(),
            replaced: stored(scene, topic)?.replaced.to_vec(),
        })
    });
    bound.collect()
}

/// The bound topics of a queue with a history, once for each period and in their order.
fn periods(scene: &Scene<'_>, placed: &Placed) -> Vec<BoundTopic> {
    let mut periods: BTreeMap<(&Address, u64), Vec<&Dated>> = BTreeMap::new();
    for dated in placed.history.iter() {
        let period = (&dated.binding.topic, dated.period);
        periods.entry(period).or_default().push(dated);
    }
    let bound = periods.into_iter().filter_map(|((topic, period), all)| {
        let partitions = stored(scene, topic)?.partitions().iter();
        let mut times: Vec<FilterTimes> = all.iter().map(|dated| dated.times()).collect();
        let start = times.iter().map(|times| times.since).min().flatten();
        if times.iter().all(|times| *times == FilterTimes::default()) {
            times.clear();
        }
        Some(BoundTopic {
            topic: topic.clone(),
            partitions: partitions.map(|(_, log)| *log).collect(),
            filters: all.iter().map(|it| it.binding.filter.clone()).collect(),
            start,
            period,
            times,
            replaced: stored(scene, topic)?.replaced.to_vec(),
        })
    });
    bound.collect()
}

/// The stored topic with an address. Bindings to an exchange concern no shard.
fn stored<'a>(scene: &Scene<'a>, topic: &Address) -> Option<&'a Placed> {
    let placed = scene.declared(topic)?;
    matches!(*placed.spec, DeclaredSpec::Topic(_)).then_some(placed)
}
