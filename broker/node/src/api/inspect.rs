//! Lists and describes queues and topics, and collects figures for metrics.

mod series;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::catalogue::{Object, ObjectKind};
use millrace_engine::outcome::{QueueStats, SessionView};
use millrace_storage::{Area, TimesSeen, Traffic};
use millrace_types::{Address, ErrorCode, LogId, LogIndex, Offset, Refusal, ShardId};

use super::Broker;
use crate::base::options::MESSAGES_MAX;
use crate::base::refusals::not_yet;
use crate::base::reply::Reply;
use crate::model::facts::{
    BindingFacts, ConsumerFacts, DeclaredBy, Description, DiskFacts, JournalFacts, List, Listed,
    QueueCondition, QueueFacts, ShardFacts, Stats, Summary, SummaryKind, TopicFacts,
};
use crate::model::shown::SeriesClaim;
use crate::services::pumps::transfer::SKIPPED_MIN;
use crate::shards::calls::log_facts::{self, LOGS_SLICE, LogFacts};
use crate::shards::hooks::Job;
use crate::shards::worker::input::Input;
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

/// Figures of queues and partitions, by log id.
type ByLog = BTreeMap<LogId, LogFacts>;

type Claims<'a> = dyn Fn(&Address) -> SeriesClaim + Sync + 'a;

/// How current figures must be.
#[derive(Clone, Copy)]
enum AsOf {
    /// Include everything that was acknowledged before the call.
    Now,
    /// Include what this node has applied. This may be a moment behind, which is good enough for
    /// metrics.
    Applied,
}

impl Broker {
    /// A page of queues and topics, including orphans.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `SHARD_UNAVAILABLE` when the catalogue cannot be read.
    #[crate::boxed]
    pub async fn list(&self, list: List) -> Result<Listed, Refusal> {
        let addresses = self.addresses(&list, list.objects_max.saturating_add(1))?;
        Ok(self.page(addresses, list.objects_max).await)
    }

    /// The first `count` addresses that `list` selects, whatever the size of its page.
    ///
    /// # Errors
    /// As for `list`.
    pub fn addresses(&self, list: &List, count: usize) -> Result<Vec<Address>, Refusal> {
        let limit = MESSAGES_MAX as usize;
        if !(1..=limit).contains(&list.objects_max) {
            let given = list.objects_max;
            return Err(Refusal::new(
                ErrorCode::InvalidArgument,
                format!("a page has 1..={limit} objects, not {given}"),
            )
            .with("field", "page_size"));
        }
        let view = self.core.view();
        let topology = view.topology()?;
        let all: Box<dyn Iterator<Item = _> + Send> = match &list.after {
            Some(after) => Box::new(topology.iter_after(after)),
            None => Box::new(topology.iter()),
        };
        let selected = all
            .filter(|(_, object)| match object.kind {
                ObjectKind::Queue { .. } => list.queues,
                ObjectKind::Topic { .. } => list.topics,
            })
            .filter(|(address, _)| {
                list.namespace
                    .as_ref()
                    .is_none_or(|namespace| address.namespace() == namespace)
            });
        Ok(selected
            .take(count)
            .map(|(address, _)| address.clone())
            .collect())
    }

    /// The page with the first `objects_max` of these addresses. If there are more, it has a next.
    #[crate::boxed]
    pub async fn page(&self, mut addresses: Vec<Address>, objects_max: usize) -> Listed {
        let has_more = addresses.len() > objects_max;
        addresses.truncate(objects_max);
        let next = addresses.last().filter(|_| has_more).cloned();
        let view = self.core.view();
        let known = |address| Some((address, view.lookup(address)?));
        let page: Vec<(&Address, Object<'_>)> = addresses.iter().filter_map(known).collect();
        let items = self.summaries(&view, &page).await;
        Listed { items, next }
    }

    /// What the catalogue says about a queue or topic. Asks no shard, so only an exchange has
    /// figures.
    #[must_use]
    pub fn declared_summary(&self, address: &Address) -> Option<Summary> {
        let view = self.core.view();
        let object = view.require(address).ok()?;
        Some(summary(&view, address, &object, &ByLog::new()))
    }

    async fn summaries(
        &self,
        view: &CatalogueView,
        page: &[(&Address, Object<'_>)],
    ) -> Vec<Summary> {
        let mut logs = Vec::new();
        for (address, object) in page {
            logs.extend(places(object));
            let dead = address.dead_letter().and_then(|dead| view.lookup(&dead));
            logs.extend(dead.iter().flat_map(places));
        }
        let facts = self.log_facts(logs, AsOf::Now).await;
        page.iter()
            .map(|(address, object)| summary(view, address, object, &facts))
            .collect()
    }

    /// Figures of queues and partitions, by log id. Logs are missing if their shard does not
    /// answer.
    async fn log_facts(&self, logs: Vec<(ShardId, LogId)>, as_of: AsOf) -> ByLog {
        let asked = self.facts_by_shard(logs, as_of).await;
        asked
            .into_iter()
            .flat_map(Result::unwrap_or_default)
            .collect()
    }

    /// Bytes that partitions keep, from this node's replica if it has one. Empty if the shard does
    /// not answer.
    #[crate::boxed]
    pub async fn partition_bytes(&self, shard: ShardId, logs: Vec<LogId>) -> Vec<(LogId, u64)> {
        let as_of = match self.core.hosts(shard) {
            true => AsOf::Applied,
            false => AsOf::Now,
        };
        let facts = self.facts_of(shard, logs, as_of).await.unwrap_or_default();
        let size = |(log, facts): (&LogId, &LogFacts)| Some((*log, facts.partition()?.bytes));
        facts.iter().filter_map(size).collect()
    }

    /// Figures of queues and partitions, by log id, with one result for each shard. Asks all shards
    /// concurrently.
    async fn facts_by_shard(
        &self,
        logs: Vec<(ShardId, LogId)>,
        as_of: AsOf,
    ) -> Vec<Result<ByLog, Refusal>> {
        let mut by_shard: BTreeMap<ShardId, Vec<LogId>> = BTreeMap::new();
        for (shard, log) in logs {
            by_shard.entry(shard).or_default().push(log);
        }
        let shards = by_shard.into_iter();
        join_all(shards.map(|(id, logs)| self.facts_of(id, logs, as_of))).await
    }

    async fn facts_of(&self, id: ShardId, logs: Vec<LogId>, as_of: AsOf) -> Result<ByLog, Refusal> {
        let mut facts = BTreeMap::new();
        // Ask for a limited number of logs at a time, so that the shard can accept publishes in
        // between.
        for slice in logs.chunks(LOGS_SLICE) {
            let slice = slice.to_vec();
            facts.extend(match as_of {
                AsOf::Now => self.core.log_facts(id, slice).await?,
                // For metrics, each node shows its own shards only.
                AsOf::Applied if !self.core.hosts(id) => break,
                AsOf::Applied => {
                    let question =
                        move |shard: &millrace_engine::Shard| log_facts::of(shard, &slice);
                    self.core.ask(id, question).await?
                }
            });
        }
        Ok(facts)
    }

    /// Size of the messages that a stored topic keeps, without the shards that do not answer.
    #[crate::boxed]
    pub async fn topic_bytes(&self, topic: &Address) -> u64 {
        let view = self.core.view();
        let logs = view.lookup(topic).map(|object| places(&object));
        let answers = self
            .facts_by_shard(logs.unwrap_or_default(), AsOf::Now)
            .await;
        let facts = answers.into_iter().flatten().flatten();
        facts
            .filter_map(|(_, log)| Some(log.partition()?.bytes))
            .sum()
    }

    /// Number of messages that a queue, dead-letter queue or topic holds, with everything that was
    /// acknowledged before; 0 if it does not exist.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`, `NOT_LEADER` if one of its shards does not answer.
    #[crate::boxed]
    pub async fn messages_in(&self, address: &Address) -> Result<u64, Refusal> {
        let view = self.core.view();
        let Some(object) = view.topology()?.lookup(address) else {
            return Ok(0);
        };
        let logs = places(&object);
        let mut facts = ByLog::new();
        for asked in self.facts_by_shard(logs.clone(), AsOf::Now).await {
            facts.extend(asked?);
        }
        let mut messages = 0;
        for (shard, log) in logs {
            let known = facts.get(&log);
            let queue = known.and_then(LogFacts::queue);
            messages += match (queue, known.and_then(LogFacts::partition)) {
                (Some(stats), _) => unsettled(stats),
                // Confirmed messages may lie behind an open transaction.
                (_, Some(partition)) => partition.messages() + partition.unstable,
                (_, None) => {
                    let text = format!("shard {shard} does not know {address} yet");
                    return Err(not_yet(text));
                }
            };
        }
        Ok(messages)
    }

    /// Complete description of one queue or topic.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn describe(&self, address: &Address) -> Result<Description, Refusal> {
        self.find(address).await?;
        let view = self.core.view();
        let object = view.require(address)?;
        let mut logs = places(&object);
        let dead = address.dead_letter().and_then(|dead| view.lookup(&dead));
        logs.extend(dead.iter().flat_map(places));
        let mut facts = BTreeMap::new();
        for asked in self.facts_by_shard(logs.clone(), AsOf::Now).await {
            facts.extend(asked?);
        }
        let kept = self.kept_warning(address, logs).await;
        let mut description = Description {
            summary: summary(&view, address, &object, &facts),
            wire: object.wire.clone(),
            consumers: Vec::new(),
            bindings: Vec::new(),
            partitions: Vec::new(),
            condition: QueueCondition::default(),
            declared_bindings: view.topology()?.declared_bindings(address),
            warnings: view.warnings([address]),
        };
        description.warnings.extend(view.restore_warnings(address));
        description.warnings.extend(kept);
        match object.kind {
            ObjectKind::Topic { partitions } => {
                description.partitions = partitions
                    .iter()
                    .filter_map(|(_, log)| facts.get(log)?.partition())
                    .collect();
            }
            ObjectKind::Queue { shard, log, .. } => {
                self.describe_queue(shard, log, &mut description).await?;
            }
        }
        Ok(description)
    }

    async fn describe_queue(
        &self,
        shard: ShardId,
        log: LogId,
        description: &mut Description,
    ) -> Result<(), Refusal> {
        let found = self.core.ask_current(shard, move |shard| {
            let queue = shard.queue(log)?;
            let sessions: Vec<SessionView> = queue.sessions().collect();
            let topics = queue.spec().bindings.iter();
            let cursors: Vec<_> = topics.map(|topic| queue.cursors_in(topic)).collect();
            let condition = QueueCondition {
                paused: queue.paused(),
                blocked: queue.blocked(),
                suspects: queue.suspects(),
            };
            let now = (condition, queue.active_session());
            Some((sessions, Arc::clone(queue.spec()), cursors, now))
        });
        let Some((sessions, spec, cursors, (condition, active))) = found.await? else {
            return Ok(());
        };
        description.condition = condition;
        let (attendance, address) = (&self.core.figures.attendance, &description.summary.address);
        description.consumers = sessions
            .into_iter()
            .map(|session| ConsumerFacts {
                waiting: active.is_some_and(|active| active != session.session),
                name: session.consumer,
                in_flight: session.in_flight,
                connected: session.attached,
                client: attendance.client(address, session.session),
            })
            .collect();
        let stalled = self
            .services()
            .pumps
            .blocked(Job::Transfer { shard, queue: log });
        let stalled = stalled.map(|problem| problem.message).unwrap_or_default();
        let all = cursors
            .iter()
            .flatten()
            .map(|(log, cursor)| (*log, *cursor));
        let lags = self.lags(all.collect()).await?;
        for (bound, cursors) in spec.bindings.iter().zip(&cursors) {
            for (log, partition) in bound.partitions.iter().zip(0..) {
                let lag = lags.get(log).copied().unwrap_or(0);
                // Removed bindings are shown while they may have messages to copy.
                let is_shown = bound.end().is_none() || lag > 0;
                let Some(&cursor) = cursors.get(log).filter(|_| is_shown) else {
                    continue;
                };
                description.bindings.push(BindingFacts {
                    topic: bound.topic.clone(),
                    partition,
                    cursor,
                    lag,
                    stalled: if lag > 0 {
                        stalled.clone()
                    } else {
                        String::new()
                    },
                });
            }
        }
        Ok(())
    }

    /// Number of messages that follow a cursor in each partition. If this node has a replica, that
    /// includes every acknowledged message; otherwise it is what another node reported last.
    async fn lags(&self, cursors: Vec<(LogId, Offset)>) -> Result<BTreeMap<LogId, u64>, Refusal> {
        type Cursors = Vec<(LogId, Offset)>;
        let (mut lags, mut asked) = (BTreeMap::new(), BTreeMap::<ShardId, Cursors>::new());
        for (log, cursor) in cursors {
            match self.core.home(log)? {
                Some(shard) if self.core.hosts(shard) => {
                    asked.entry(shard).or_default().push((log, cursor));
                }
                _ => {
                    let extent = self.core.catalogue.logs.extent(log);
                    let lag = extent.map(|extent| cursor.until(extent.borrow().end));
                    // A larger lag includes offsets that a restore has skipped. How many messages
                    // it has is unknown, but at least one.
                    lags.extend(lag.map(|lag| (log, if lag < SKIPPED_MIN { lag } else { 1 })));
                }
            }
        }
        for (shard, cursors) in asked {
            let question = move |shard: &millrace_engine::Shard| -> Vec<(LogId, u64)> {
                let lag = |(log, cursor)| {
                    let partition = shard.partition(log)?;
                    Some((log, partition.count(cursor..partition.stable_end())))
                };
                cursors.into_iter().filter_map(lag).collect()
            };
            lags.extend(self.core.ask_current(shard, question).await?);
        }
        Ok(lags)
    }

    /// The last applied entry of a data shard and a checksum of its state then. At the same index,
    /// all replicas have the same checksum, also after a replay. Encodes the whole state.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn checksum(&self, shard: ShardId) -> Result<(LogIndex, u64), Refusal> {
        let found = self
            .core
            .ask(shard, |shard| (shard.applied(), shard.checksum()));
        found.await
    }

    /// Free space on this node's disk, at most a moment old.
    #[must_use]
    pub fn disk(&self) -> DiskFacts {
        DiskFacts {
            free_bytes: self.core.disk_free_bytes(),
            reserve_bytes: self.core.disk_reserve_bytes(),
        }
    }

    /// Size of the file system with this node's data; 0 if the system does not tell it.
    #[must_use]
    pub fn disk_size_bytes(&self) -> u64 {
        self.core.disk.data_dir.capacity_bytes().unwrap_or(0)
    }

    /// Figures for metrics. Includes at most `objects_max` queues (dead-letter queues count) and as
    /// many topics that this node leads, busy ones first.
    #[crate::boxed]
    pub async fn stats(&self, objects_max: usize) -> Stats {
        let claim = |_: &Address| SeriesClaim::Ordinary;
        self.collect_stats(objects_max, &claim).await
    }

    /// Like [`Broker::stats`], with a say in which queues are included, and with the disk's size.
    #[crate::boxed]
    pub async fn scrape<'a>(&self, objects_max: usize, claim: &Claims<'a>) -> Stats {
        let mut stats = self.collect_stats(objects_max, claim).await;
        stats.disk_size_bytes = self.core.disk.data_dir.capacity_bytes().ok();
        stats
    }

    async fn collect_stats(&self, objects_max: usize, claim: &Claims<'_>) -> Stats {
        let figures = &self.core.figures;
        let mut stats = Stats {
            journal: self.journal_facts(),
            disk_free_bytes: self.core.disk_free_bytes(),
            disk_reserve_bytes: self.core.disk_reserve_bytes(),
            state_memory_bytes: self.core.state_memory_bytes(),
            published_messages: figures.published_messages.get(),
            published_bytes: figures.published_bytes.get(),
            delivered_messages: figures.delivered_messages.get(),
            settled_messages: figures.settled_messages(),
            transferred_messages: figures.transferred_messages.get(),
            compacted_messages: figures.compacted_messages.get(),
            compaction_passes: figures.compaction_passes.get(),
            dead_lettered_messages: figures.dead_lettered_messages.get(),
            deleted_dead_letters: figures.deleted_dead_letters.get(),
            delayed_dropped: figures.delayed_dropped.get(),
            commits: figures.commits.get(),
            split_commits: figures.split_commits.get(),
            missed_messages: figures.missed_messages.get(),
            missed_by_queue: figures.missed.by_queue(),
            snapshots_sent: figures.snapshots_sent.get(),
            snapshot_sent_bytes: figures.snapshot_sent_bytes.get(),
            snapshots_received: figures.snapshots_received.get(),
            snapshot_received_bytes: figures.snapshot_received_bytes.get(),
            snapshots_failed: figures.snapshots_failed.get(),
            snapshots_under_way: self.core.peers.snapshots.under_way() as u64,
            cluster_feature_level: self.core.catalogue.view.borrow().roster().feature_level(),
            worker_turns: figures.worker_turns.seen(),
            checkpoints: figures.checkpoints.seen(),
            traffic: self.traffic(),
            ..Stats::default()
        };
        (stats.shards, stats.waiting_receives) = self.figures_of_workers().await;
        stats.knows_leaders = self.knows_leaders();
        self.add_objects(objects_max, claim, &mut stats).await;
        stats
    }

    /// Figures of the shards that have a replica on this node, damaged or not.
    #[crate::boxed]
    pub async fn replicas(&self) -> BTreeMap<ShardId, ShardFacts> {
        self.figures_of_workers().await.0
    }

    /// Figures of the shards, and the number of `Receive` calls that wait for messages.
    async fn figures_of_workers(&self) -> (BTreeMap<ShardId, ShardFacts>, u64) {
        let (mut shards, mut waiting) = (BTreeMap::new(), 0);
        for inbox in &self.core.workers.inboxes {
            let (reply, pending) = Reply::channel();
            Arc::clone(inbox).send(Input::Facts(reply));
            let facts = self.core.soon(ShardId::METADATA, pending.answer());
            // Leave out a worker that hangs or has stopped.
            if let Ok(facts) = facts.await {
                waiting += facts.waiting_receives;
                shards.extend(facts.shards);
            }
        }
        for (number, slot) in (0..).zip(self.core.slots.used()) {
            let id = ShardId::new(number);
            if let unavailable @ Some(_) = slot.damage() {
                let reached = self.core.disk.data_dir.outdated_at(id);
                let facts = ShardFacts {
                    unavailable,
                    reached: reached.unwrap_or_default(),
                    ..ShardFacts::default()
                };
                shards.insert(id, facts);
            }
        }
        for (shard, facts) in &mut shards {
            facts.is_led = self.core.led(*shard) != Led::Nobody;
            let slot = self.core.slots.find(*shard);
            facts.work = Duration::from_micros(slot.map_or(0, |slot| slot.work.get()));
        }
        (shards, waiting)
    }

    /// Figures of the journal, since this node's start.
    #[must_use]
    pub fn journal_facts(&self) -> JournalFacts {
        let stats = self.core.disk.journal.stats();
        JournalFacts {
            fsyncs: stats.fsyncs,
            records: stats.records,
            bytes: stats.bytes,
            live_bytes: stats.live_bytes.values().sum(),
            last_sync: stats.sync.last,
            syncs: stats.syncs,
        }
    }

    fn traffic(&self) -> Vec<(Area, u64, TimesSeen)> {
        let traffic = self.core.disk.data_dir.disk().traffic();
        traffic.map(Traffic::seen).unwrap_or_default()
    }
}

const fn unsettled(queue: QueueStats) -> u64 {
    queue.ready + queue.in_flight + queue.delayed + queue.dying
}

/// Sums up the partitions with known figures; `None` if there are none.
fn topic_facts(partitions: &[(ShardId, LogId)], facts: &ByLog) -> Option<TopicFacts> {
    let mut topic = TopicFacts::default();
    for (_, log) in partitions {
        if let Some(partition) = facts.get(log).and_then(LogFacts::partition) {
            topic.partitions += 1;
            topic.messages += partition.messages();
            topic.bytes += partition.bytes;
        }
    }
    (topic.partitions > 0).then_some(topic)
}

fn places(object: &Object<'_>) -> Vec<(ShardId, LogId)> {
    match object.kind {
        ObjectKind::Queue { shard, log, .. } => vec![(shard, log)],
        ObjectKind::Topic { partitions } => partitions.to_vec(),
    }
}

fn summary(
    view: &CatalogueView,
    address: &Address,
    object: &Object<'_>,
    facts: &BTreeMap<LogId, LogFacts>,
) -> Summary {
    let queue = |log: &LogId| facts.get(log).and_then(LogFacts::queue);
    let kind = match object.kind {
        ObjectKind::Queue { log, .. } => queue(&log).map(|stats| {
            let dead = address.dead_letter().and_then(|dead| view.lookup(&dead));
            let dead = dead
                .iter()
                .flat_map(places)
                .find_map(|(_, log)| queue(&log));
            SummaryKind::Queue(QueueFacts {
                stats,
                dead_lettered: dead.map_or(0, unsettled),
            })
        }),
        ObjectKind::Topic { partitions: [] } => Some(SummaryKind::Topic(TopicFacts::default())),
        // The sum of some partitions would pass for that of all.
        ObjectKind::Topic { partitions } => topic_facts(partitions, facts)
            .filter(|known| known.partitions as usize == partitions.len())
            .map(SummaryKind::Topic),
    };
    let topology = view.topology();
    Summary {
        address: address.clone(),
        orphaned: object.orphaned,
        kind,
        declared_by: DeclaredBy::of(object),
        wire: object.wire.clone(),
        client_bindings: topology
            .map(|it| it.client_bindings(address))
            .unwrap_or_default(),
    }
}
