//! Moves messages from topics into a bound queue: reads on from the cursor, selects the messages
//! that the filters match, and proposes them together with the new cursor as one command.

mod finish;
mod missed;
mod quota;
mod scans;
mod seek;
mod shared;

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::Way;
use millrace_engine::command::{BatchHeader, Command};
use millrace_engine::marks::{Details, Mark, Marks};
use millrace_engine::outcome::{Outcome, Room};
use millrace_engine::routing::{FilterError, Matcher};
use millrace_engine::spec::{BoundTopic, FilterTimes, Ordering, QueueSpec};
use millrace_storage::records::{framed_bytes, push_record};
use millrace_storage::{Limits, ReadError, StoredRecord};
use millrace_types::{
    Address, BATCH_MESSAGES_MAX, Count, ErrorCode, LogId, Offset, PATTERNS_LEVEL, RULES_LEVEL,
    Refusal, ShardId, TRANSACTIONS_LEVEL, Wall, mutant,
};

use super::{PumpEnd, Pumps};
use crate::base::options::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::base::{death_counts, marks, message};
use crate::disk::bodies::Bodies;
use crate::shards::core::Core;
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

pub(super) use missed::FullAtStart;
pub(super) use scans::Scans;
pub(super) use shared::run as run_shared;

/// If a cursor is further behind than this, a restore has skipped offsets after it: new offsets
/// then continue at the time of day. No partition gets so many messages in years.
pub(crate) const SKIPPED_MIN: u64 = 1 << 40;

/// A queue and its bindings at one moment.
struct Bound {
    address: Address,
    revision: u64,
    spec: Arc<QueueSpec>,
    /// For each bound topic of the spec, by partition: the cursors that belong to its period.
    cursors: Vec<BTreeMap<LogId, Offset>>,
    /// New bindings that have not reached their start, by partition.
    starts: BTreeMap<LogId, Wall>,
    room: Room,
}

/// The transfer from one partition into the queue.
struct Lane<'a> {
    pumps: &'a Pumps,
    shard: ShardId,
    queue: LogId,
    ordering: Ordering,
    address: &'a Address,
    revision: u64,
    bound: &'a BoundTopic,
    partition: LogId,
    source: Source,
    /// The partitions of a topic share their filters.
    filters: Arc<Vec<(Matcher, FilterTimes)>>,
    cursor: Offset,
    /// The binding is new: the queue gets no message that was stored before this time.
    start: Option<Wall>,
}

/// Reads a partition.
struct Reading<'a> {
    pumps: &'a Pumps,
    partition: LogId,
    source: &'a Source,
}

/// Where a partition is read.
#[derive(Clone)]
enum Source {
    /// From this node's replica.
    Here(Bodies),
    /// From the leader of this shard.
    There(ShardId),
}

/// What a partition contains from a cursor on.
enum PartitionRead {
    /// There are no messages after the cursor.
    Nothing,
    /// Aborted transactions have left no message up to this offset, the last stable one.
    Gap(Offset),
    /// Messages from `first` on; all before it were trimmed. The last one comes before `end`.
    Messages {
        first: Offset,
        end: Offset,
        messages: Vec<StoredRecord>,
    },
}

/// The content of the command that one step proposes.
struct TransferStep {
    to: Offset,
    records: Vec<u8>,
    count: Count,
    /// The mark that each of the messages requests.
    asked: Vec<Mark>,
    /// When the topic stored each of the messages that has a time to live.
    stored: Vec<Option<Wall>>,
}

impl TransferStep {
    /// Moves the cursor and copies nothing.
    const fn skip(to: Offset) -> Self {
        Self {
            to,
            records: Vec::new(),
            count: 0,
            asked: Vec::new(),
            stored: Vec::new(),
        }
    }
}

/// The result of a step.
enum Stepped {
    /// There may be more messages to read.
    On,
    /// The partition has no more messages.
    AtEnd,
    /// The transfer cannot continue.
    Ended(PumpEnd),
}

/// Runs all bindings of a queue until each has caught up. If the queue's configuration changes
/// meanwhile, they continue with the new filters.
pub(super) async fn run(pumps: &Arc<Pumps>, shard: ShardId, queue: LogId) -> PumpEnd {
    loop {
        let bound = match ask(pumps, shard, queue).await {
            Ok(Some(bound)) => bound,
            // The queue is frozen or gone. If it comes back, this pump is woken again.
            Ok(None) => return PumpEnd::CaughtUp,
            Err(refusal) => return PumpEnd::refused(&refusal),
        };
        if let Some(ended) = run_revision(pumps, shard, queue, bound).await {
            return ended;
        }
    }
}

/// Runs the bindings of a queue in turn; `None` if the queue's configuration has changed meanwhile.
async fn run_revision(
    pumps: &Pumps,
    shard: ShardId,
    queue: LogId,
    bound: Bound,
) -> Option<PumpEnd> {
    let (revision, room) = (bound.revision, bound.room);
    let mut lanes = Vec::new();
    let mut stuck = None;
    let view = pumps.view();
    let topics = bound.spec.bindings.iter().zip(&bound.cursors);
    for (topic, cursors) in topics.filter(|(_, cursors)| !cursors.is_empty()) {
        let filters = match matchers(topic) {
            Ok(filters) => Arc::new(filters),
            Err(error) => {
                stuck = Some(PumpEnd::Stuck(error.to_string()));
                continue;
            }
        };
        for (partition, cursor) in cursors {
            if finish::is_deleted(&view, revision, topic, *partition) {
                let ended = finish::propose(pumps, shard, queue, topic, *partition).await;
                stuck = ended.err().or(stuck);
                continue;
            }
            let source = match source(pumps, &view, &topic.topic, *partition) {
                Ok(Some(source)) => source,
                // The partition is not configured yet. Its configuration wakes this pump again.
                Ok(None) => continue,
                Err(refusal) => {
                    stuck = Some(PumpEnd::refused(&refusal));
                    continue;
                }
            };
            lanes.push(Lane {
                pumps,
                shard,
                queue,
                ordering: bound.spec.rules.ordering,
                address: &bound.address,
                revision,
                bound: topic,
                partition: *partition,
                source,
                filters: Arc::clone(&filters),
                cursor: *cursor,
                start: bound.starts.get(partition).copied(),
            });
        }
    }
    let at_start = lanes.iter().filter_map(Lane::at_start).collect();
    let ended = run_lanes(lanes, room, stuck).await;
    if let Some(PumpEnd::Full(_) | PumpEnd::StillFull | PumpEnd::QuotaFull) = ended {
        pumps.full_at_start.add(at_start);
    }
    ended
}

/// Runs the lanes of one queue in turn; `None` if its configuration has changed meanwhile.
async fn run_lanes(
    mut lanes: Vec<Lane<'_>>,
    mut room: Room,
    mut stuck: Option<PumpEnd>,
) -> Option<PumpEnd> {
    while let Some(lane) = lanes.first() {
        let (pumps, shard, queue, revision) = (lane.pumps, lane.shard, lane.queue, lane.revision);
        let mut at = 0;
        while at < lanes.len() {
            match lanes[at].step(room).await {
                Stepped::On => at += 1,
                Stepped::AtEnd => {
                    lanes.swap_remove(at);
                }
                Stepped::Ended(
                    ended @ (PumpEnd::Stuck(_) | PumpEnd::Away(_) | PumpEnd::QuotaFull),
                ) => {
                    stuck = Some(ended);
                    lanes.swap_remove(at);
                }
                Stepped::Ended(ended) => return Some(ended),
            }
        }
        match look(pumps, shard, queue).await {
            Ok(Some((now, _))) if now != revision => return None,
            Ok(Some((_, now))) => room = now,
            Ok(None) => return Some(PumpEnd::CaughtUp),
            Err(refusal) => return Some(PumpEnd::refused(&refusal)),
        }
    }
    Some(stuck.unwrap_or(PumpEnd::CaughtUp))
}

/// The filters of a bound topic, ready to match messages.
fn matchers(topic: &BoundTopic) -> Result<Vec<(Matcher, FilterTimes)>, FilterError> {
    let timed = |(filter, times)| Ok((Matcher::new(filter)?, times));
    topic.timed_filters().map(timed).collect()
}

async fn ask(core: &Core, shard: ShardId, queue: LogId) -> Result<Option<Bound>, Refusal> {
    core.ask(shard, move |shard| {
        let queue = shard.queue(queue).filter(|queue| !queue.is_resting())?;
        let topics = queue.spec().bindings.iter();
        Some(Bound {
            address: queue.address().clone(),
            revision: queue.revision(),
            spec: Arc::clone(queue.spec()),
            cursors: topics.map(|topic| queue.cursors_in(topic)).collect(),
            starts: queue.starts().clone(),
            room: queue.room(Way::Copy),
        })
    })
    .await
}

/// The revision of a queue's configuration, and its room.
async fn look(core: &Core, shard: ShardId, queue: LogId) -> Result<Option<(u64, Room)>, Refusal> {
    core.ask(shard, move |shard| {
        let queue = shard.queue(queue).filter(|queue| !queue.is_resting())?;
        Some((queue.revision(), queue.room(Way::Copy)))
    })
    .await
}

/// Where to read a partition: from this node's replica, or from the leader of its shard; `None` if
/// the partition is not configured yet.
fn source(
    core: &Core,
    view: &CatalogueView,
    topic: &Address,
    partition: LogId,
) -> Result<Option<Source>, Refusal> {
    let home = core.catalogue.logs.shard(partition).or_else(|| {
        let topic = view.lookup(topic)?;
        let mut places = topic.partitions().iter();
        let (shard, _) = places.find(|(_, log)| *log == partition)?;
        // If this node has a replica of the shard and does not know the partition, the partition is
        // not configured yet.
        (!core.hosts(*shard)).then_some(*shard)
    });
    let Some(home) = home else {
        return Ok(None);
    };
    if !core.hosts(home) && matches!(core.led(home), Led::There(_)) {
        return Ok(Some(Source::There(home)));
    }
    core.bodies(home).map(|bodies| Some(Source::Here(bodies)))
}

impl Lane<'_> {
    async fn step(&mut self, room: Room) -> Stepped {
        if let Some(start) = self.start {
            // Bindings that were removed before their start have nothing to copy.
            if self.bound.end().is_some_and(|end| end < start) {
                return self.finish().await;
            }
            return match self.seek(start).await {
                Stepped::AtEnd => self.at_end().await,
                stepped => stepped,
            };
        }
        if self.is_served_by_shared_pump() {
            return Stepped::AtEnd;
        }
        let (first, messages) = match self.read(self.cursor).await {
            Ok(PartitionRead::Nothing) => return self.at_end().await,
            Ok(PartitionRead::Gap(end)) => return self.propose(TransferStep::skip(end)).await,
            Ok(PartitionRead::Messages {
                first, messages, ..
            }) => (first, messages),
            Err(ended) => return Stepped::Ended(ended),
        };
        let step = if self.cursor < first {
            self.miss(first).await
        } else if messages.is_empty() {
            // The messages were trimmed after the extent was read, so the extent is read again.
            return self.look_again(first);
        } else if self.is_past_end(&messages) {
            return self.finish().await;
        } else {
            let now = self.pumps.time_of_day().wall();
            match self.select_within_quota(&messages, room, now) {
                Ok(step) if step.to == self.cursor => return Stepped::Ended(self.why_full()),
                Ok(step) => step,
                Err(why) => return Stepped::Ended(PumpEnd::Stuck(why)),
            }
        };
        // Free the memory of the messages first, because `propose` may wait for memory.
        drop(messages);
        self.propose(step).await
    }

    async fn read(&self, from: Offset) -> Result<PartitionRead, PumpEnd> {
        let reading = Reading {
            pumps: self.pumps,
            partition: self.partition,
            source: &self.source,
        };
        reading.read(from).await
    }
}

impl Reading<'_> {
    /// Reads messages of the partition, beginning with an offset.
    async fn read(&self, from: Offset) -> Result<PartitionRead, PumpEnd> {
        match self.source {
            Source::Here(bodies) => self.read_here(bodies, from).await,
            Source::There(shard) => self.read_there(*shard, from).await,
        }
    }

    /// Reads what this node's replica has applied. These messages are committed, so every replica
    /// gets them.
    async fn read_here(&self, bodies: &Bodies, from: Offset) -> Result<PartitionRead, PumpEnd> {
        let Some(extent) = self.pumps.catalogue.logs.extent(self.partition) else {
            return Ok(PartitionRead::Nothing);
        };
        let mut extent = *extent.borrow();
        if mutant!(PumpPassesStableEnd) {
            extent = extent.written();
        }
        if from >= extent.end {
            return Ok(PartitionRead::Nothing);
        }
        let mut messages = Vec::new();
        // A replaced store may have aborted messages within this extent.
        if from >= extent.start && !bodies.is_replaced() {
            #[cfg(test)]
            self.pumps.figures.partition_reads.add(1);
            let limits = Limits {
                messages_max: STEP_MESSAGES_MAX,
                bytes_max: STEP_BYTES_MAX,
            };
            let read = bodies.range(self.partition, from, extent.end, limits);
            match read.await {
                Ok(records) => messages = records,
                Err(ReadError::Discarded { .. }) => {}
                Err(error) => return Err(PumpEnd::Stuck(error.to_string())),
            }
            let is_gap = self
                .pumps
                .is_gap(bodies.shard(), self.partition, from..extent.end);
            if messages.is_empty() && is_gap.await.map_err(|it| PumpEnd::refused(&it))? {
                return Ok(PartitionRead::Gap(extent.end));
            }
            let place = (bodies.shard(), self.partition);
            let trimmed = self.pumps.trimmed_below(place, from, &messages).await;
            extent.start = (extent.start).max(trimmed.map_err(|it| PumpEnd::refused(&it))?);
        }
        Ok(PartitionRead::Messages {
            first: extent.start,
            end: extent.end,
            messages,
        })
    }

    /// Reads from the leader of the partition's shard.
    async fn read_there(&self, shard: ShardId, from: Offset) -> Result<PartitionRead, PumpEnd> {
        // Earlier brokers also reply without messages after a trim.
        let tells_gaps = self.pumps.has_level(TRANSACTIONS_LEVEL);
        let found = self.pumps.read_there(shard, self.partition, from);
        let found = found.await.map_err(|refusal| PumpEnd::refused(&refusal))?;
        if from >= found.end {
            return Ok(PartitionRead::Nothing);
        }
        if tells_gaps && found.messages.is_empty() && from >= found.first {
            return Ok(PartitionRead::Gap(found.end));
        }
        let messages = found.messages.into_iter();
        Ok(PartitionRead::Messages {
            first: found.first,
            end: found.end,
            messages: messages
                .map(|(offset, stored_at, message)| StoredRecord {
                    offset,
                    stored_at,
                    message: message.into(),
                })
                .collect(),
        })
    }
}

impl Lane<'_> {
    fn look_again(&mut self, first: Offset) -> Stepped {
        if let Source::Here(bodies) = &self.source
            && bodies.is_replaced()
        {
            return match self.pumps.bodies(bodies.shard()) {
                Ok(bodies) => {
                    self.source = Source::Here(bodies);
                    Stepped::On
                }
                Err(refusal) => Stepped::Ended(PumpEnd::refused(&refusal)),
            };
        }
        let extent = self.pumps.catalogue.logs.extent(self.partition);
        let moved = extent.is_some_and(|extent| extent.borrow().start > first);
        if moved || matches!(self.source, Source::There(_)) {
            return Stepped::On;
        }
        let view = self.pumps.view();
        if view
            .lookup(&self.bound.topic)
            .is_some_and(|it| it.is_compacted)
        {
            // Newer messages have superseded all that the read asked for. They wake the pump.
            return Stepped::AtEnd;
        }
        Stepped::Ended(PumpEnd::Stuck(format!(
            "partition {} has no message at {} though it should",
            self.partition, self.cursor
        )))
    }

    async fn propose(&mut self, step: TransferStep) -> Stepped {
        if step.count > 0 {
            self.pumps.wait_for_room(self.shard).await;
        }
        self.propose_now(step).await
    }

    async fn propose_now(&mut self, step: TransferStep) -> Stepped {
        let count = step.count;
        let mut details = Details::default();
        if self.pumps.has_level(RULES_LEVEL) {
            details.set_first_stored(step.stored);
        }
        let batch = (count > 0).then(|| BatchHeader {
            count,
            details,
            bytes: step.records.len() as u64,
            // Brokers of an earlier version cannot read marks.
            marks: match self.pumps.has_level(PATTERNS_LEVEL) {
                true => marks::collect(step.asked, self.ordering),
                false => Marks::default(),
            },
            ..BatchHeader::default()
        });
        let command = Command::Transfer {
            queue: self.queue,
            revision: self.revision,
            partition: self.partition,
            from: self.cursor,
            to: step.to,
            batch,
        };
        let pending = self
            .pumps
            .start(self.shard, command, step.records.into_boxed_slice().into());
        match pending.answer().await {
            Ok(Outcome::Cursor(cursor)) => self.cursor = cursor,
            Ok(_) => {
                if self.cursor == Offset::default() {
                    self.leave_start();
                }
                self.cursor = step.to;
                let figures = &self.pumps.figures;
                figures.transferred_messages.add(u64::from(count));
            }
            Err(refusal) => {
                return Stepped::Ended(match refusal.code {
                    ErrorCode::QueueFull | ErrorCode::Paused => PumpEnd::Full(refusal.message),
                    ErrorCode::Orphaned | ErrorCode::NoSuchQueue | ErrorCode::NoSuchPartition => {
                        PumpEnd::CaughtUp
                    }
                    _ => PumpEnd::refused(&refusal),
                });
            }
        }
        Stepped::On
    }

    /// Selects the messages that the filters match, up to the first for which the queue has no
    /// room. If the queue has no room, a single message is tried anyway, unless the queue will
    /// report when it has room. Dead letters that would go round in a cycle are left out.
    fn select(
        &self,
        records: &[StoredRecord],
        room: Room,
        now: Wall,
    ) -> Result<TransferStep, String> {
        let first = records.first().map(|first| first.offset);
        let first = first.unwrap_or_default();
        let mut step = TransferStep::skip(first);
        for StoredRecord {
            offset,
            stored_at,
            message,
        } in records
        {
            let applying = self
                .filters
                .iter()
                .filter(|(_, it)| it.contains(*stored_at));
            let wanted = message::is_wanted(applying.map(|(matcher, _)| matcher), message)
                .map_err(|error| format!("offset {offset}: {error}"))?;
            if wanted && !death_counts::returns_to(message, self.address) {
                let bytes = step.records.len() + framed_bytes(message.len());
                let fits = u64::from(step.count) < room.messages.min(u64::from(BATCH_MESSAGES_MAX))
                    && bytes as u64 <= room.bytes;
                if !fits && (step.count > 0 || room.awaited) {
                    break;
                }
                push_record(&mut step.records, message);
                // A topic's stored times stay ahead for a while after a wrong clock is corrected.
                let stored_at = now.min(*stored_at);
                let mark = marks::of_message(message, stored_at, self.ordering);
                step.asked.push(mark);
                step.stored.push(mark.expires.and(Some(stored_at)));
                step.count += 1;
                if !fits {
                    step.to = offset.plus(1);
                    break;
                }
            }
            step.to = offset.plus(1);
        }
        Ok(step)
    }
}
