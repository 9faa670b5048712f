//! Takes one sample of one shard that this node leads. All questions are asked before anything is
//! counted, so a sample that fails changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::balance::{BalanceObject, MissedRange};
use millrace_engine::group::GroupName;
use millrace_node::{
    BlockedBinding, Broker, CatalogueView, Counted, CursorLag, CursorMove, DropTotals, EventCounts,
    HeldPartition, LogSample, LogTally, QueueSample,
};
use millrace_proto::v1;
use millrace_proto::v1::queue_policy::Target;
use millrace_types::{Address, BALANCE_LEVEL, LogId, Offset, Refusal, ShardId, Wall};
use tokio::time::timeout;

use super::groups::{FoundGroup, GroupMarks};
use super::losses::LossLedger;
use super::object::WatchedName;
use super::observation::{Observation, SampleTime};
use super::queues::{self, FoundQueue};
use super::shard::ShardTrackers;
use super::timing::{HOUR_MS, Timing};
use super::transactions::{OpenTransactions, PartitionName};
use super::unstored::{CountedQueue, DropCounters};
use super::{WatchedShard, earlier, wall_now, words};
use crate::admin::{AdminLayer, outboxes};

/// The lag in a partition is unknown if its shard does not answer within this time.
const MEASURE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Upper bound of the stalled outboxes that a shard reports.
const STALLED_MAX: usize = 100;
/// Upper bounds of the missed ranges in one command, and of those that wait for a shard.
const MISSED_AT_ONCE: usize = 1_000;
const MISSED_WAITING_MAX: usize = 20_000;
/// Number of objects after which other tasks get a turn.
const OBJECTS_AT_ONCE: usize = 500;

/// What the samples of all shards at one time have in common.
pub(super) struct SampleRound<'a> {
    pub(super) cluster: &'a AdminLayer,
    pub(super) broker: &'a Broker,
    pub(super) view: Arc<CatalogueView>,
    pub(super) timing: Timing,
    /// Number of the parts that share the memory for the last hour.
    pub(super) parts: usize,
    /// A sentence for each namespace whose quota is used up.
    pub(super) quotas: BTreeMap<String, String>,
    pub(super) held: BTreeMap<LogId, HeldPartition>,
    /// Of all shards that this node leads.
    pub(super) losses: LossLedger,
}

/// What this node knows of a shard since it leads it.
pub(super) struct LedShard {
    id: ShardId,
    pub(super) trackers: ShardTrackers,
    /// The events that no sample has counted yet.
    tallies: BTreeMap<LogId, LogTally>,
    marks: BTreeMap<GroupName, GroupMarks>,
    /// What its groups have missed, until its balance has that.
    missed: Vec<MissedRange>,
    transactions: OpenTransactions,
    pub(super) losses: LossLedger,
    /// The outboxes of deleted queues from which no letter has left of late.
    pub(super) stalled: Vec<v1::DeletedOutbox>,
    dropped: DropCounters,
}

impl SampleRound<'_> {
    /// False while this node has no catalogue.
    pub(super) fn is_removed(&self, address: &Address) -> bool {
        self.view.topology().is_ok() && self.view.require(address).is_err()
    }

    /// Also true for those that need no declaration, such as `amq.topic`.
    pub(super) fn is_exchange(&self, address: &Address) -> bool {
        self.view.require(address).is_ok_and(|it| it.is_exchange())
    }

    pub(super) fn has_balance(&self) -> bool {
        self.broker.feature_level() >= BALANCE_LEVEL
    }

    /// Gives a queue or exchange its losses, and the YAML that would declare them as intended.
    pub(super) fn add_losses(&self, address: &Address, seen: &mut Observation) {
        seen.losses = self.losses.of(address);
        if seen.losses.is_empty() {
            return;
        }
        let (namespace, name) = (address.namespace(), address.name());
        seen.drop_policy = if !address.is_queue() {
            seen.alerts = (self.cluster).policy_alerts(Target::Exchanges, namespace, name);
            queues::wire_alerts(seen.alerts).drop_policy(Target::Exchanges, namespace, name)
        } else if queues::takes_policy_alerts(address, &self.view) {
            queues::wire_alerts(seen.alerts).drop_policy(Target::Queues, namespace, name)
        } else {
            queues::wire_alerts(seen.alerts).drop_setting()
        };
    }

    /// One result for each cursor, in their order.
    async fn measure(&self, moves: &[CursorMove]) -> Vec<Option<CursorLag>> {
        let mut by_shard = BTreeMap::<ShardId, Vec<CursorMove>>::new();
        for one in moves {
            by_shard.entry(one.shard).or_default().push(*one);
        }
        let mut asked = Vec::new();
        for (shard, moves) in &by_shard {
            let measured = self.broker.measure_cursors(*shard, moves);
            asked.push(timeout(MEASURE_WAIT_MAX, measured));
        }
        let answers = join_all(asked).await.into_iter();
        let answers = answers.map(|lags| lags.unwrap_or_default().into_iter());
        let mut answers: BTreeMap<ShardId, _> = by_shard.into_keys().zip(answers).collect();
        let lag = |one: &CursorMove| answers.get_mut(&one.shard)?.next()?;
        moves.iter().map(lag).collect()
    }

    /// The queues of a shard whose declarations have a problem, such as a missing topic.
    async fn troubled_queues(&self, shard: ShardId) -> Vec<LogId> {
        let (mut found, Ok(topology)) = (Vec::new(), self.view.topology()) else {
            return Vec::new();
        };
        let mut after: Option<Address> = None;
        loop {
            let some: Vec<_> = match &after {
                Some(after) => topology.iter_after(after).take(OBJECTS_AT_ONCE).collect(),
                None => topology.iter().take(OBJECTS_AT_ONCE).collect(),
            };
            found.extend(some.iter().filter_map(|(address, object)| {
                let (home, log) = object.queue()?;
                (home == shard && !topology.problems(address).is_empty()).then_some(log)
            }));
            let Some(last) = some.last().map(|(address, _)| Address::clone(address)) else {
                return found;
            };
            drop(some);
            after = Some(last);
            tokio::task::yield_now().await;
        }
    }

    fn full_disk(&self) -> Option<String> {
        let disk = self.broker.disk();
        let (free, reserve) = (disk.free_bytes, disk.reserve_bytes);
        (free < reserve).then(|| {
            let (free, reserve) = (words::bytes(free), words::bytes(reserve));
            format!("Its broker has {free} of disk free, and refuses publishes below {reserve}.")
        })
    }
}

impl LedShard {
    pub(super) fn new(id: ShardId) -> Self {
        Self {
            id,
            trackers: ShardTrackers::of_shard(wall_now()),
            tallies: BTreeMap::new(),
            marks: BTreeMap::new(),
            missed: Vec::new(),
            transactions: OpenTransactions::default(),
            losses: LossLedger::default(),
            stalled: Vec::new(),
            dropped: DropCounters::default(),
        }
    }

    /// Forgets everything that has a time.
    pub(super) fn begin_anew(&mut self, since: Wall) {
        self.trackers = ShardTrackers::of_shard(since);
        self.tallies.clear();
        self.marks.clear();
        self.transactions = OpenTransactions::default();
    }

    /// # Errors
    /// If the shard does not answer, or this node does not lead it.
    pub(super) async fn sample(
        &mut self,
        round: &SampleRound<'_>,
    ) -> Result<WatchedShard, Refusal> {
        let (broker, id) = (round.broker, self.id);
        let taken = broker.take_tallies(id).await?;
        if !taken.is_continued {
            self.begin_anew(taken.led_since);
            self.dropped = DropCounters::new(taken.dropped_before);
        }
        if !round.has_balance() {
            let lost = (self.dropped).of_inboxes(taken.inboxes, self.trackers.is_new());
            for (exchange, fate, messages) in lost {
                self.losses.add(&exchange, fate, messages, wall_now());
            }
        }
        for (log, tally) in taken.logs {
            self.tallies.entry(log).or_default().merge(tally);
        }
        let time = self.trackers.time(round.timing, wall_now());
        let (mut logs, topics) = self.trackers.due(time.now);
        let problems = broker.blocked_bindings(id);
        logs.extend(self.tallies.keys().chain(problems.keys()));
        logs.extend(self.losing_queues(round, &time));
        let held = round.held.values().flat_map(|it| &it.logs);
        logs.extend(held.filter(|it| it.0 == id).map(|it| it.1));
        if self.trackers.is_new() {
            logs.extend(broker.occupied_queues(id).await?);
            logs.extend(round.troubled_queues(id).await);
        }
        let (logs, recent) = (Vec::from_iter(logs), earlier(time.now, HOUR_MS));
        let samples = broker.sample_logs(id, &logs, recent).await?;
        let groups = broker.sample_groups(id).await?;

        self.observe_topics(round, topics, &samples, &time);
        self.observe_queues(round, samples, problems, &time).await;
        let mut marks = std::mem::take(&mut self.marks);
        let found = groups.into_iter().map(|(name, group)| {
            let before = marks.remove(&name).unwrap_or_default();
            let found = FoundGroup::new(&name, group, before, &round.view);
            (name, found)
        });
        let found: Vec<(GroupName, FoundGroup)> = found.collect();
        self.observe_groups(round, found, &time).await;
        self.tallies.clear();
        self.store_missed(round).await;
        self.transactions.finish(broker, time.now).await;
        Ok(self.trackers.publish(&time, round.parts))
    }

    /// Reads what the shard has of objects that may be gone: losses and outboxes. If it does not
    /// answer, the last read holds.
    pub(super) async fn read_remains(&mut self, broker: &Broker, timing: Timing) {
        let stored = timeout(MEASURE_WAIT_MAX, broker.object_balances(self.id));
        let id = self.id;
        let deleted = timeout(MEASURE_WAIT_MAX, async move {
            match broker.has_deleted_queues(id).await {
                true => broker.deleted_outboxes(id).await,
                false => Ok(Vec::new()),
            }
        });
        let (stored, deleted) = tokio::join!(stored, deleted);
        if let Ok(Ok(stored)) = stored {
            self.losses.add_stored(stored);
        }
        if let Ok(Ok(mut all)) = deleted {
            let now = wall_now();
            all.retain(|it| timing.has_passed(timing.recent, it.moved_at, now));
            self.stalled = all.iter().take(STALLED_MAX).map(outboxes::shown).collect();
            self.stalled.iter_mut().for_each(|it| it.target.clear());
        }
    }

    /// Stores what groups have missed in their own shard, where its next leader finds it.
    async fn store_missed(&mut self, round: &SampleRound<'_>) {
        if !round.has_balance() {
            self.missed.clear();
        }
        while !self.missed.is_empty() {
            let count = self.missed.len().min(MISSED_AT_ONCE);
            let stored = (round.broker).count_missed(self.id, self.missed[..count].to_vec());
            if !matches!(timeout(MEASURE_WAIT_MAX, stored).await, Ok(Ok(()))) {
                self.missed.truncate(MISSED_WAITING_MAX);
                return;
            }
            self.missed.drain(..count);
        }
    }

    /// The queues of the shard with losses that their trackers may not know yet.
    fn losing_queues(&self, round: &SampleRound<'_>, time: &SampleTime) -> Vec<LogId> {
        let (timing, all) = (time.timing, round.losses.recent.iter());
        let is_new =
            |last| self.trackers.is_new() || timing.is_within(timing.recent, last, time.now);
        let new = all.filter(|(_, losses)| is_new(losses.last()));
        let places = new.filter_map(|(address, _)| round.view.lookup(address)?.queue());
        places.filter(|it| it.0 == self.id).map(|it| it.1).collect()
    }

    fn count_drops(&mut self, log: LogId, sample: &QueueSample, now: Wall) {
        let is_implicit = matches!(sample.address, Address::DeadLetter { .. });
        let tally = self.tallies.get(&log);
        let rejected = tally.map_or(0, |it| it.counts[Counted::Rejected]);
        let queue = CountedQueue {
            log,
            totals: DropTotals::of_queue(&sample.stats.removed),
            rejected: (is_implicit || sample.spec.rules.drops_dead).then_some(rejected),
        };
        for (fate, messages) in self.dropped.of_queue(&queue) {
            self.losses.add(&sample.address, fate, messages, now);
        }
    }

    /// Also forgets the queues and topics that were removed.
    fn observe_topics(
        &mut self,
        round: &SampleRound<'_>,
        due: Vec<Address>,
        samples: &BTreeMap<LogId, LogSample>,
        time: &SampleTime,
    ) {
        let due = due.into_iter().map(|topic| (topic, EventCounts::default()));
        let mut topics: BTreeMap<Address, EventCounts> = due.collect();
        for (log, sample) in samples {
            if let LogSample::Partition(topic) = sample {
                let tally = self.tallies.get(log);
                *topics.entry(topic.clone()).or_default() +=
                    &tally.map(|it| it.counts).unwrap_or_default();
            }
        }
        let mut removed = BTreeSet::new();
        for (topic, counts) in topics {
            let mut seen = Observation::of_topic(counts);
            seen.gets_routed = queues::gets_routed(&topic, &round.view);
            let partitions = round.view.require_topic(&topic).unwrap_or_default();
            for (number, &(shard, log)) in (0..).zip(partitions) {
                if let Some(held) = round.held.get(&log).filter(|_| shard == self.id) {
                    let (topic, open) = (&topic, &mut self.transactions);
                    let partition = PartitionName { topic, number, log };
                    open.note(&mut seen, partition, held.holdup, time.now);
                }
            }
            match round.is_removed(&topic) {
                true => removed.extend([WatchedName::Address(topic)]),
                false => (self.trackers).observe(WatchedName::Address(topic), seen, time),
            }
        }
        self.trackers.remove(|name, log| match log {
            Some(log) => matches!(samples.get(&log), Some(LogSample::Removed)),
            None => removed.contains(name),
        });
    }

    async fn observe_queues(
        &mut self,
        round: &SampleRound<'_>,
        samples: BTreeMap<LogId, LogSample>,
        mut problems: BTreeMap<LogId, BlockedBinding>,
        time: &SampleTime,
    ) {
        let (broker, mut found, mut moves) = (round.broker, Vec::new(), Vec::new());
        for (log, sample) in samples {
            if let LogSample::Queue(sample) = sample {
                let (cursors, first) = (broker.cursors_behind(log), moves.len());
                if !cursors.is_empty() {
                    moves.extend(queues::cursor_moves(&sample, &cursors, &round.view));
                }
                found.push((log, sample, first..moves.len()));
            } else {
                self.dropped.remove_queue(log);
            }
        }
        let (lags, disk) = (round.measure(&moves).await, round.full_disk());
        let recent = earlier(time.now, time.timing.recent);
        for (at, (log, sample, own)) in found.into_iter().enumerate() {
            let address = sample.address.clone();
            let quota = round.quotas.get(address.namespace());
            let begun = own.clone().filter(|at| moves[*at].to > Offset::default());
            if !round.has_balance() {
                self.count_drops(log, &sample, time.now);
            }
            let found = FoundQueue {
                letter_wait: (sample.stats.dying > 0).then(|| broker.letter_wait(self.id, log)),
                log,
                sample,
                tally: self.tallies.remove(&log).unwrap_or_default(),
                audience: broker.audience(&address, recent),
                problem: problems.remove(&log),
                shortage: quota.or(disk.as_ref()).cloned(),
                lost: begun.filter_map(|at| Some(lags[at]?.lost)).sum(),
                lags: own.map(|at| (moves[at].log, lags[at])).collect(),
            };
            let mut seen = found.observation(&round.view, &mut self.transactions, time.now);
            round.add_losses(&address, &mut seen);
            (self.trackers).observe(WatchedName::Address(address), seen, time);
            pause(at).await;
        }
    }

    async fn observe_groups(
        &mut self,
        round: &SampleRound<'_>,
        found: Vec<(GroupName, FoundGroup)>,
        time: &SampleTime,
    ) {
        let mut moves = Vec::new();
        for (_, group) in &found {
            moves.extend(group.moves());
        }
        let (lags, mut first) = (round.measure(&moves).await, 0);
        for (at, (name, group)) in found.into_iter().enumerate() {
            let own = first..first + group.moves().count();
            first = own.end;
            let (mut seen, mut marks) =
                group.observation(&lags[own], &mut self.transactions, time.now);
            seen.alerts =
                (round.cluster).policy_alerts(Target::Groups, name.namespace(), name.name());
            let reader = BalanceObject::Group(name.clone());
            if time.step_ms == 0 {
                seen.losses = self.losses.stored_of(&reader, time);
            }
            for (partition, end, messages) in marks.missed.drain(..) {
                self.missed.push(MissedRange {
                    reader: reader.clone(),
                    partition,
                    end,
                    messages,
                });
            }
            seen.is_on_hold = round.view.is_held();
            self.marks.insert(name.clone(), marks);
            self.trackers.observe(WatchedName::Group(name), seen, time);
            pause(at).await;
        }
        let marks = &self.marks;
        self.trackers.remove(|name, _| match name {
            WatchedName::Group(group) => !marks.contains_key(group),
            WatchedName::Address(_) => false,
        });
    }
}

/// Lets other tasks run after every so many objects.
async fn pause(objects: usize) {
    if (objects + 1).is_multiple_of(OBJECTS_AT_ONCE) {
        tokio::task::yield_now().await;
    }
}
