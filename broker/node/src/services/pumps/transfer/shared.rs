//! Reads a partition once for all queues of a shard that are bound to it. It matches each message
//! in the shard's index, and copies it to the queues that select it. The cursors of all other
//! queues follow with one command, from time to time.
//!
//! A queue that is behind, full, new or changed is left to its own pump, and so is every problem.
//! Each command says at which cursor it begins, so the two kinds of pumps copy nothing twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::command::Command;
use millrace_engine::outcome::Room;
use millrace_engine::routing::Scan;
use millrace_engine::spec::QueueSpec;
use millrace_engine::{Shard, Way};
use millrace_storage::StoredRecord;
use millrace_types::{Address, LogId, Offset, ShardId};

use super::scans::{ScanState, SharedScan, SharedSource};
use super::{Lane, PartitionRead, Reading, Source, matchers, source};
use crate::base::message;
use crate::services::pumps::{PumpEnd, Pumps};
use crate::shards::core::Core;
use crate::shards::hooks::Job;

/// A new scan begins at most so many offsets before the furthest cursor. Queues that are further
/// behind catch up alone, so that they do not hold up the others.
const REPLAY_MAX: u64 = 100_000;
/// An `Advance` visits every bound queue of its shard, so the pause between two grows by this much
/// for each. The queues of all shards of the node count, or more shards would mean more visits.
const PAUSE_PER_QUEUE: Duration = Duration::from_micros(100);
/// Lower bound of that pause.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Upper bound of that pause: retention and the lag that people see are late by this much.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Upper bound of the queues that get their copies at the same time.
const QUEUES_AT_ONCE: usize = 256;
/// Approximate upper bound of the bytes of these copies.
const BYTES_AT_ONCE: usize = 4 << 20;

/// One step of the pump.
struct SharedStep<'a> {
    pumps: &'a Arc<Pumps>,
    of: SharedSource,
    state: SharedScan,
    source: Source,
}

/// The messages of one step that a queue selects.
struct Selection {
    queue: LogId,
    /// Indices of the messages.
    messages: Vec<usize>,
    /// Before this step, the scan had no message for the queue from this offset on.
    clear_from: Offset,
}

/// A queue at one moment, and its place in the partition.
struct QueuePlace {
    address: Address,
    revision: u64,
    spec: Arc<QueueSpec>,
    /// Index of the cursor's period in the bindings of the spec.
    period: usize,
    cursor: Offset,
    has_start: bool,
    room: Room,
}

/// Takes one step, and runs again if there are more messages. So busy partitions take turns.
pub(in super::super) async fn run(pumps: &Arc<Pumps>, shard: ShardId, partition: LogId) -> PumpEnd {
    let of = SharedSource { shard, partition };
    let stepped = match SharedStep::new(pumps, of).await {
        Some(step) => step.take().await,
        None => None,
    };
    if stepped.is_none() {
        pumps.scans.forget(of);
        let extent = pumps.catalogue.logs.extent(partition);
        let end = extent.map_or(Offset::new(u64::MAX), |extent| extent.borrow().end);
        wake_behind(pumps, of, end);
    }
    PumpEnd::CaughtUp
}

/// Wakes the pumps of the queues whose cursors are before an offset.
fn wake_behind(pumps: &Arc<Pumps>, of: SharedSource, end: Offset) {
    let (shard, logs) = (of.shard, &pumps.catalogue.logs);
    for (queue, cursor) in logs.cursors_of(of.partition, shard) {
        if cursor < end {
            pumps.again(Job::Transfer { shard, queue });
        }
    }
}

/// Begins a scan at the lowest of the cursors that are near the furthest one.
async fn begin(core: &Core, of: SharedSource) -> Option<ScanState> {
    let cursors = core.catalogue.logs.cursors_of(of.partition, of.shard);
    let (queue, furthest) = cursors.iter().copied().max_by_key(|(_, cursor)| *cursor)?;
    let near = cursors.into_iter().map(|(_, cursor)| cursor);
    let from = near.filter(|it| it.until(furthest) <= REPLAY_MAX).min()?;
    let topic = core.ask(of.shard, move |shard| {
        let mut topics = shard.queue(queue)?.spec().bindings.iter();
        let bound = topics.find(|it| it.partitions.contains(&of.partition));
        bound.map(|it| it.topic.clone())
    });
    let scan = Scan {
        topic: topic.await.ok()??,
        revision: 0,
        from,
        to: from,
        matched: BTreeMap::new(),
    };
    Some(ScanState {
        scan,
        advance_at: core.host.now(),
        has_timer: false,
    })
}

/// The methods return `None` if the queues have to go on with their own pumps.
impl<'a> SharedStep<'a> {
    async fn new(pumps: &'a Arc<Pumps>, of: SharedSource) -> Option<Self> {
        if !of.is_shared(pumps) {
            return None;
        }
        let scans = &pumps.scans;
        let state = match scans.get(of) {
            Some(state) => state,
            None => scans.insert(pumps, of, begin(pumps, of).await?),
        };
        let view = pumps.view();
        let topic = state.lock().scan.topic.clone();
        let source = source(pumps, &view, &topic, of.partition).ok()??;
        Some(Self {
            pumps,
            of,
            state,
            source,
        })
    }

    const fn job(&self) -> Job {
        let SharedSource { shard, partition } = self.of;
        Job::Shared { shard, partition }
    }

    async fn take(&self) -> Option<()> {
        let from = self.state.lock().scan.to;
        let reading = Reading {
            pumps: self.pumps,
            partition: self.of.partition,
            source: &self.source,
        };
        match reading.read(from).await.ok()? {
            PartitionRead::Nothing => {}
            PartitionRead::Gap(end) => self.scan(&[], end).await?,
            PartitionRead::Messages { first, .. } if from < first => {
                // The own pumps count the messages that were trimmed before they were read.
                self.pumps.again(self.job());
                return self.advance(first).await;
            }
            PartitionRead::Messages { end, messages, .. } => {
                let to = messages.last()?.offset.plus(1);
                self.scan(&messages, to).await?;
                if to < end {
                    self.pumps.again(self.job());
                }
            }
        }
        self.advance_in_time().await
    }

    /// Matches and copies the messages between the scan's end and `to`, its new end.
    async fn scan(&self, messages: &[StoredRecord], to: Offset) -> Option<()> {
        // The index is newer than the messages. So a binding that it lacks is made later, and then
        // wakes its own pump, which finds them.
        let ask = |shard: &Shard| (shard.topic_index().clone(), shard.configured_revision());
        let (index, configured) = self.pumps.ask(self.of.shard, ask).await.ok()?;
        let topic = self.state.lock().scan.topic.clone();
        let mut selected: BTreeMap<LogId, Vec<usize>> = BTreeMap::new();
        for (at, record) in messages.iter().enumerate() {
            for queue in message::selecting(&index, &topic, record).ok()? {
                selected.entry(queue).or_default().push(at);
            }
        }
        let (revision, selections) = {
            let scan = &mut self.state.lock().scan;
            if scan.from == scan.to {
                scan.revision = configured;
            }
            scan.to = to;
            let record = |(queue, indices): (LogId, Vec<usize>)| {
                let after = indices.last().map_or(to, |at| messages[*at].offset.plus(1));
                let clear_from = scan.matched.insert(queue, after).unwrap_or(scan.from);
                Selection {
                    queue,
                    messages: indices,
                    clear_from,
                }
            };
            let selections: Vec<Selection> = selected.into_iter().map(record).collect();
            (scan.revision, selections)
        };
        let bytes = |it: &Selection| {
            it.messages
                .iter()
                .map(|at| messages[*at].message.len())
                .sum()
        };
        let largest: usize = selections.iter().map(bytes).max().unwrap_or(0);
        let at_once = (BYTES_AT_ONCE / largest.max(1)).clamp(1, QUEUES_AT_ONCE);
        for some in selections.chunks(at_once) {
            let mut copying = Vec::new();
            for (selection, place) in some.iter().zip(self.places(some).await?) {
                copying.extend(place.map(|it| self.serve(selection, it, messages, revision)));
            }
            join_all(copying).await;
        }
        Some(())
    }

    /// The place of each queue; none for a queue that is frozen or has no cursor in the partition.
    async fn places(&self, selections: &[Selection]) -> Option<Vec<Option<QueuePlace>>> {
        let queues: Vec<LogId> = selections.iter().map(|it| it.queue).collect();
        let partition = self.of.partition;
        let ask = move |shard: &Shard| {
            let places = queues.into_iter().map(|it| place(shard, it, partition));
            places.collect()
        };
        self.pumps.ask(self.of.shard, ask).await.ok()
    }

    /// Copies the messages of a queue, or wakes its pump. `revision` is that of the scan.
    async fn serve(
        &self,
        selection: &Selection,
        place: QueuePlace,
        messages: &[StoredRecord],
        revision: u64,
    ) {
        let is_in_step = place.revision <= revision && place.cursor >= selection.clear_from;
        if !is_in_step || self.copy(selection, &place, messages).await.is_none() {
            let (shard, queue) = (self.of.shard, selection.queue);
            self.pumps.again(Job::Transfer { shard, queue });
        }
    }

    /// Copies to a queue that has no message between its cursor and these.
    async fn copy(
        &self,
        selection: &Selection,
        place: &QueuePlace,
        all: &[StoredRecord],
    ) -> Option<()> {
        let own = selection.messages.iter().map(|at| &all[*at]);
        let own: Vec<_> = own
            .filter(|it| it.offset >= place.cursor)
            .cloned()
            .collect();
        let Some(after) = own.last().map(|last| last.offset.plus(1)) else {
            return Some(());
        };
        let bound = &place.spec.bindings[place.period];
        // This pump must not wait for memory, because it holds the messages that it has read.
        let is_short = self.pumps.check_room_of(self.of.shard).is_err();
        if is_short || place.has_start || bound.end().is_some() {
            return None;
        }
        let mut lane = Lane {
            pumps: self.pumps,
            shard: self.of.shard,
            queue: selection.queue,
            ordering: place.spec.rules.ordering,
            address: &place.address,
            revision: place.revision,
            bound,
            partition: self.of.partition,
            source: self.source.clone(),
            filters: Arc::new(matchers(bound).ok()?),
            cursor: place.cursor,
            start: None,
        };
        let now = self.pumps.time_of_day().wall();
        let mut step = lane.select_within_quota(&own, place.room, now).ok()?;
        if step.to == after {
            step.to = all.last()?.offset.plus(1);
        }
        if step.to > lane.cursor {
            lane.propose_now(step).await;
        }
        (lane.cursor >= after).then_some(())
    }

    /// Advances the cursors if the pause is over, and otherwise when it will be.
    async fn advance_in_time(&self) -> Option<()> {
        let (to, wait) = {
            let state = self.state.lock();
            let now = self.pumps.host.now();
            (
                state.scan.to,
                state.advance_at.saturating_duration_since(now),
            )
        };
        if wait.is_zero() {
            return self.advance(to).await;
        }
        if !std::mem::replace(&mut self.state.lock().has_timer, true) {
            let (pumps, state, job) = (Arc::clone(self.pumps), self.state.clone(), self.job());
            self.pumps.spawn(async move {
                pumps.host.sleep(wait).await;
                state.lock().has_timer = false;
                pumps.again(job);
            });
        }
        Some(())
    }

    /// Moves the cursors that the scan clears to its end, and begins the next scan at `next`. The
    /// queues that are before that offset go on with their own pumps.
    async fn advance(&self, next: Offset) -> Option<()> {
        let SharedSource { shard, partition } = self.of;
        let cursors = self.pumps.catalogue.logs.cursors_of(partition, shard);
        let scan = self.state.lock().scan.clone();
        let moves = |&(queue, at): &(LogId, Offset)| at < scan.to && scan.clears(queue, 0, at);
        if cursors.iter().any(moves) {
            let scan = Some(Box::new(scan));
            let command = Command::Advance { partition, scan };
            let pending = self.pumps.start(shard, command, Bytes::new());
            pending.answer().await.ok()?;
        }
        let queues = self.pumps.catalogue.logs.bound_len(partition);
        let pause = PAUSE_PER_QUEUE.saturating_mul(u32::try_from(queues).unwrap_or(u32::MAX));
        {
            let mut state = self.state.lock();
            state.advance_at = self.pumps.host.now() + pause.clamp(PAUSE_MIN, PAUSE_MAX);
            (state.scan.from, state.scan.to) = (next, next);
            state.scan.matched.clear();
        }
        wake_behind(self.pumps, self.of, next);
        Some(())
    }
}

fn place(shard: &Shard, queue: LogId, partition: LogId) -> Option<QueuePlace> {
    let queue = shard.queue(queue).filter(|queue| !queue.is_resting())?;
    let mut periods = queue.spec().bindings.iter().enumerate();
    let (period, cursor) =
        periods.find_map(|(at, topic)| Some((at, queue.cursor_in(topic, partition)?)))?;
    Some(QueuePlace {
        address: queue.address().clone(),
        revision: queue.revision(),
        spec: Arc::clone(queue.spec()),
        period,
        cursor,
        has_start: queue.starts().contains_key(&partition),
        room: queue.room(Way::Copy),
    })
}
