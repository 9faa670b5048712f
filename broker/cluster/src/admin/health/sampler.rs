//! The task that samples the shards which this node leads, and publishes the result. A shard that
//! does not answer is left out until it does, and its events are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_engine::balance::Fate;
use millrace_node::{Broker, Counted};
use millrace_proto::v1::queue_policy::Target;
use millrace_proto::v1::verdict::Kind;
use millrace_types::{Address, BALANCE_LEVEL, RULES_LEVEL, ShardId, Wall};
use tokio::time::{MissedTickBehavior, interval};

use super::leading::{LedShard, SampleRound};
use super::losses::LossLedger;
use super::object::WatchedName;
use super::observation::Observation;
use super::shard::ShardTrackers;
use super::timing::Timing;
use super::unrouted::RouteHistories;
use super::{Watched, WatchedShard, earlier, wall_now};
use crate::admin::AdminLayer;

/// Upper bound of the time until a new leader takes its first sample.
const TICK_MAX: Duration = Duration::from_millis(500);
/// After a larger step of the clock, all times that were noted are void.
const CLOCK_STEP_MS_MAX: u64 = 10_000;
/// Upper bound of the losses without an object that a node reports.
const DELETED_MAX: usize = 1_000;
/// The losses that are a finding even if their queue is gone. The others are part of its verdict,
/// and go with it.
const WITHOUT_QUEUE: [Fate; 6] = [
    Fate::DeadLetterUnroutable,
    Fate::DeadLetterDeleted,
    Fate::QueueExpired,
    Fate::NoSuchQueue,
    Fate::TargetDeleted,
    Fate::NoExchange,
];

struct NodeSampler {
    cluster: AdminLayer,
    timing: Timing,
    shards: BTreeMap<ShardId, LedShard>,
    exchanges: ShardTrackers,
    /// What this node has counted outside of its shards, below the feature level of the balance.
    unstored: LossLedger,
    routes: RouteHistories,
    watched: Watched,
    /// The last sample of all shards, by both clocks.
    sampled: Option<(Instant, Wall)>,
    /// When the clients that have left were last forgotten.
    tidied: Wall,
}

pub(super) async fn run(cluster: AdminLayer, timing: Timing) -> Result<(), Infallible> {
    let stop = cluster.tasks().stop().clone();
    let tick = Duration::from_millis(timing.every).min(TICK_MAX);
    let mut ticks = interval(tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sampler = NodeSampler {
        cluster,
        timing,
        shards: BTreeMap::new(),
        exchanges: ShardTrackers::of_exchanges(wall_now()),
        unstored: LossLedger::default(),
        routes: RouteHistories::default(),
        watched: Watched::default(),
        sampled: None,
        tidied: wall_now(),
    };
    let every = Duration::from_millis(timing.every) - tick / 2;
    loop {
        let next = async {
            ticks.tick().await;
            sampler.step(every).await;
        };
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = next => {}
        }
    }
}

impl NodeSampler {
    /// Samples everything if `every` has passed, and otherwise the shards with a new leader.
    async fn step(&mut self, every: Duration) {
        let (cluster, now) = (self.cluster.clone(), wall_now());
        let broker = cluster.broker();
        self.tidy(broker, now);
        cluster.note_syncs();
        for ((queue, fate), messages) in broker.take_deletion_losses() {
            if broker.feature_level() < BALANCE_LEVEL {
                self.unstored.add(&queue, fate, messages, now);
            }
        }
        if broker.feature_level() < RULES_LEVEL {
            return;
        }
        let is_due = self.sampled.is_none_or(|(at, _)| at.elapsed() >= every);
        if is_due {
            self.check_clock(now);
        }
        let led: BTreeSet<ShardId> = broker.led_shards().into_iter().collect();
        self.shards.retain(|id, _| led.contains(id));
        if !is_due && led.iter().eq(self.watched.shards.keys()) {
            return;
        }
        self.watched.shards.retain(|id, _| led.contains(id));
        for id in &led {
            self.shards.entry(*id).or_insert_with(|| LedShard::new(*id));
        }
        let losses = self.recent_losses(broker, now).await;
        // In a statement of its own: a second read while the first lasts would deadlock a writer.
        let view = broker.catalogue().borrow().clone();
        let round = SampleRound {
            losses,
            cluster: &cluster,
            broker,
            view,
            timing: self.timing,
            parts: led.len() + 1,
            quotas: cluster.full_quotas(),
            held: broker.held_partitions(),
        };
        if is_due {
            self.watched.exchanges = self.sample_exchanges(&round, now);
            self.watched.deleted = losses_without_queue(&round, &led);
        }
        let (round, known) = (&round, &self.watched.shards);
        let mut samples = Vec::new();
        for (id, shard) in &mut self.shards {
            if is_due || !known.contains_key(id) {
                samples.push(async move { (*id, shard.sample(round).await) });
            }
        }
        for (id, sample) in join_all(samples).await {
            match sample {
                Ok(sample) => drop(self.watched.shards.insert(id, sample)),
                Err(refusal) => {
                    tracing::debug!(shard = %id, %refusal, "a shard gives no sample");
                    self.watched.shards.remove(&id);
                }
            }
        }
        let stalled = self.shards.values().flat_map(|it| &it.stalled);
        self.watched.stalled_outboxes = stalled.cloned().collect();
        let watched = Arc::new(self.watched.clone());
        cluster.samples().last.send_replace(watched);
    }

    /// The losses of the last hour, in all shards that this node leads.
    async fn recent_losses(&mut self, broker: &Broker, now: Wall) -> LossLedger {
        let mut reads = Vec::new();
        for shard in self.shards.values_mut() {
            reads.push(shard.read_remains(broker, self.timing));
        }
        join_all(reads).await;
        let (mut all, shards) = (LossLedger::default(), self.shards.values_mut());
        for part in shards.map(|it| &mut it.losses).chain([&mut self.unstored]) {
            all.add_recent(part, self.timing, now);
        }
        all
    }

    fn tidy(&mut self, broker: &Broker, now: Wall) {
        let recent = self.timing.recent;
        if now.as_millis().abs_diff(self.tidied.as_millis()) >= recent {
            // A sample takes the last consumer of a queue long before this.
            broker.forget_clients_before(earlier(now, recent));
            self.tidied = now;
        }
    }

    /// Notes the time of a sample, and begins anew if the clock was set since the last one.
    fn check_clock(&mut self, now: Wall) {
        let Some((at, wall)) = self.sampled.replace((Instant::now(), now)) else {
            return;
        };
        let passed = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let expected = wall.plus_millis(passed).as_millis();
        if expected.abs_diff(now.as_millis()) > CLOCK_STEP_MS_MAX {
            self.shards.values_mut().for_each(|it| it.begin_anew(now));
            self.exchanges = ShardTrackers::of_exchanges(now);
        }
    }

    fn sample_exchanges(&mut self, round: &SampleRound<'_>, now: Wall) -> WatchedShard {
        let mut routed = std::mem::take(&mut *self.cluster.exchange_counts().lock());
        for (exchange, messages) in round.broker.take_due_unroutable() {
            routed.entry(exchange).or_default()[Counted::DueUnroutable] += messages;
        }
        let trackers = &mut self.exchanges;
        let time = trackers.time(self.timing, now);
        let losing = round.losses.recent.keys();
        let losing = losing.filter(|it| round.is_exchange(it)).cloned();
        for exchange in trackers.due(now).1.into_iter().chain(losing) {
            routed.entry(exchange).or_default();
        }
        let mut removed = BTreeSet::new();
        for (exchange, counts) in routed {
            let is_removed = round.is_removed(&exchange);
            let mut seen = Observation::of_topic(counts);
            round.add_losses(&exchange, &mut seen);
            if let Some(topology) = round.view.topology().ok().filter(|_| !round.has_balance()) {
                let lost = self.routes.lost(&exchange, &counts, topology, &time);
                self.unstored.add(&exchange, Fate::Unroutable, lost, now);
            }
            let name = WatchedName::Address(exchange);
            match is_removed {
                true => removed.extend([name]),
                false => trackers.observe(name, seen, &time),
            }
        }
        self.routes.forget_old(&time);
        trackers.remove(|name, _| removed.contains(name));
        trackers.publish(&time, round.parts)
    }
}

/// The losses that no verdict of this node shows: their queue is deleted, has never existed, or was
/// declared later in a shard of another node. Only a policy can declare them as intended.
fn losses_without_queue(
    round: &SampleRound<'_>,
    led: &BTreeSet<ShardId>,
) -> BTreeMap<(Address, &'static str), u64> {
    let mut found = BTreeMap::new();
    for (address, losses) in &round.losses.recent {
        let home = round.view.lookup(address).and_then(|it| it.queue());
        if round.is_exchange(address) || home.is_some_and(|it| led.contains(&it.0)) {
            continue;
        }
        let (namespace, name) = (address.namespace(), address.name());
        let alerts = round.cluster.policy_alerts(Target::Queues, namespace, name);
        if alerts.disabled & (1 << Kind::Dropping as u32) != 0 || found.len() >= DELETED_MAX {
            continue;
        }
        // A queue and its own dead-letter queue have the same labels in metrics.
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        let object = match address.is_queue() {
            true => Address::Queue { namespace, name },
            false => address.clone(),
        };
        for (fate, messages) in losses.drops().filter(|it| WITHOUT_QUEUE.contains(&it.0)) {
            *found.entry((object.clone(), fate.name())).or_default() += messages;
        }
    }
    found
}
