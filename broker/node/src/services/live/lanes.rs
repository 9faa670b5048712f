//! The messages of an exchange that wait for another node or for a shard. Each source has a lane
//! to each of them. A lane exists, with one task, while it has messages.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::{ExchangeListener, Topology};
use millrace_types::{ErrorCode, LiveSource, NodeId, Qos, Refusal, ShardId};

use super::backlog::weight;
use super::confirm::LiveReceipt;
use super::figures::count;
use super::hub::{ExchangeHub, LiveOutcome};
use super::message::LiveMessage;

/// A lane with this much is full, and publishers wait.
const LANE_BYTES_MAX: usize = 8 << 20;
/// A full lane whose target has not answered for this long drops QoS 0 instead of making it wait.
pub(super) const STALLED_AFTER: Duration = Duration::from_millis(250);
/// Upper bounds of a batch: small beside the frames of Raft. A larger message goes alone.
const BATCH_BYTES_MAX: usize = 512 << 10;
const BATCH_MESSAGES_MAX: usize = 1_024;

/// Messages with their numbers, which ascend.
pub(super) type NumberedBatch = Vec<(u64, Arc<LiveMessage>)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LaneTarget {
    /// The watchers of a node.
    Node(NodeId),
    /// The inboxes of a shard.
    Shard(ShardId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LaneId {
    pub(super) source: LiveSource,
    pub(super) target: LaneTarget,
}

pub(super) type LiveLanes = BTreeMap<LaneId, LiveLane>;

pub(super) struct LiveLane {
    /// The batch that is under way comes first.
    waiting: VecDeque<LaneEntry>,
    bytes: usize,
    /// When the lane began, or the target last answered.
    moved_at: Instant,
}

pub(super) struct LaneEntry {
    pub(super) number: u64,
    pub(super) message: Arc<LiveMessage>,
    /// `None` if nobody waits for the message, so that it may be dropped.
    pub(super) receipt: Option<Arc<LiveReceipt>>,
}

/// Whether a lane can take a further message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaneRoom {
    Free,
    Full,
    /// The lane is full, and its target does not answer.
    Stalled,
}

impl ExchangeHub {
    /// The other nodes and the shards that get a message with this QoS.
    pub(super) fn targets<'a>(
        &'a self,
        topology: &'a Topology,
        qos: Qos,
    ) -> impl Iterator<Item = LaneTarget> + 'a {
        let listeners = topology.listeners(&self.exchange);
        listeners.flat_map(move |listener| {
            let (node, homes) = match listener {
                ExchangeListener::Node { node, .. } if node != self.own => (Some(node), None),
                _ => (None, listener.homes().filter(|_| qos > Qos::AtMostOnce)),
            };
            let shards = homes.map(|it| self.live.listed_homes(it));
            let shards = shards.into_iter().flatten().map(LaneTarget::Shard);
            node.map(LaneTarget::Node).into_iter().chain(shards)
        })
    }

    pub(super) fn room(&self, lanes: &LiveLanes, id: LaneId) -> LaneRoom {
        let live = &self.live;
        let is_short = || live.memory.queued_bytes.load(Ordering::Relaxed) >= live.lane_bytes_max;
        match lanes.get(&id) {
            Some(lane) if lane.bytes >= LANE_BYTES_MAX || is_short() => {
                match self.live.host.now() < lane.moved_at + STALLED_AFTER {
                    true => LaneRoom::Full,
                    false => LaneRoom::Stalled,
                }
            }
            Some(_) | None => LaneRoom::Free,
        }
    }

    /// Appends to a lane, and starts its task if it is new. The caller has looked for room.
    pub(super) fn append(self: &Arc<Self>, lanes: &mut LiveLanes, id: LaneId, entry: LaneEntry) {
        let live = &self.live;
        if entry.receipt.is_none() && self.room(lanes, id) == LaneRoom::Stalled {
            return count(&live.counters.dropped, 1);
        }
        let lane = lanes.entry(id).or_insert_with(|| {
            live.host.spawn(Box::pin(Arc::clone(self).run_lane(id)));
            LiveLane {
                waiting: VecDeque::new(),
                bytes: 0,
                moved_at: self.live.host.now(),
            }
        });
        let bytes = weight(&entry.message);
        live.memory.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        lane.bytes += bytes;
        lane.waiting.push_back(entry);
    }

    /// The first messages of a lane, which stay in it. If there are none, the lane is removed.
    pub(super) fn next_batch(&self, id: LaneId) -> Option<NumberedBatch> {
        let mut lanes = self.lanes.lock();
        let (mut batch, mut bytes) = (NumberedBatch::new(), 0);
        for entry in lanes.get(&id)?.waiting.iter().take(BATCH_MESSAGES_MAX) {
            bytes += entry.message.size();
            // An outbox may repeat messages that still wait.
            let ends = |last: &(u64, _)| bytes > BATCH_BYTES_MAX || entry.number <= last.0;
            if batch.last().is_some_and(ends) {
                break;
            }
            batch.push((entry.number, Arc::clone(&entry.message)));
        }
        if batch.is_empty() {
            lanes.remove(&id);
            drop(lanes);
            self.lane_room.notify_waiters();
            return None;
        }
        Some(batch)
    }

    /// True if somebody waits for a message of the lane.
    pub(super) fn is_awaited(&self, id: LaneId) -> bool {
        let lanes = self.lanes.lock();
        let mut waiting = lanes.get(&id).into_iter().flat_map(|lane| &lane.waiting);
        waiting.any(|entry| entry.receipt.is_some())
    }

    /// True if the lanes of a source have passed a number, apart from those that are stalled.
    pub(super) fn has_sent(&self, source: LiveSource, number: u64) -> bool {
        let now = self.live.host.now();
        self.lanes.lock().iter().all(|(id, lane)| {
            id.source != source
                || now >= lane.moved_at + STALLED_AFTER
                || lane.waiting.front().is_none_or(|it| it.number > number)
        })
    }

    /// Removes the first messages of a lane, one for each answer.
    pub(super) fn settle(&self, id: LaneId, answers: &[LiveOutcome]) {
        let now = self.live.host.now();
        let mut lanes = self.lanes.lock();
        let Some(lane) = lanes.get_mut(&id) else {
            return;
        };
        let done: Vec<LaneEntry> = lane.waiting.drain(..answers.len()).collect();
        let bytes: usize = done.iter().map(|entry| weight(&entry.message)).sum();
        lane.bytes -= bytes;
        lane.moved_at = now;
        drop(lanes);
        self.free(bytes);
        for (entry, reach) in done.into_iter().zip(answers) {
            entry.receipt.inspect(|it| it.answer(*reach, now));
        }
    }

    /// Refuses all messages of a lane. If later ones arrived, the target would skip the refused
    /// ones when an outbox repeats them.
    pub(super) fn close_lane(self: &Arc<Self>, id: LaneId, refusal: &Refusal) {
        let mut lanes = self.lanes.lock();
        let Some(lane) = lanes.remove(&id) else {
            return;
        };
        for entry in &lane.waiting {
            if refusal.code == ErrorCode::DiskFull
                && let Some(receipt) = &entry.receipt
                && let Some(arrears) = &receipt.arrears
            {
                arrears.push(self, id, &entry.message, receipt);
            }
        }
        drop(lanes);
        self.refuse(lane.waiting, refusal);
    }

    /// Refuses the messages of a node's lane except for dead letters. Below `SESSION_HOMES_LEVEL`,
    /// their pump would send them again under new numbers, also to the subscribers that have them.
    pub(super) fn refuse_publishes(&self, id: LaneId, refusal: &Refusal) {
        let mut lanes = self.lanes.lock();
        let Some(lane) = lanes.get_mut(&id) else {
            return;
        };
        let is_dead = |it: &LaneEntry| it.message.message().is_ok_and(|it| it.death.is_some());
        let (dead, published): (VecDeque<_>, _) = lane.waiting.drain(..).partition(is_dead);
        lane.bytes = dead.iter().map(|it| weight(&it.message)).sum();
        lane.waiting = dead;
        drop(lanes);
        self.refuse(published, refusal);
    }

    /// True if a shard has left messages unanswered for so long.
    pub(super) fn is_stalled(&self, time: Duration) -> bool {
        let now = self.live.host.now();
        self.lanes.lock().iter().any(|(id, lane)| {
            matches!(id.target, LaneTarget::Shard(_)) && now >= lane.moved_at + time
        })
    }

    fn refuse(&self, entries: VecDeque<LaneEntry>, refusal: &Refusal) {
        self.free(entries.iter().map(|it| weight(&it.message)).sum());
        for entry in entries {
            match entry.receipt {
                Some(receipt) => receipt.refuse(refusal),
                None => count(&self.live.counters.dropped, 1),
            }
        }
    }

    fn free(&self, bytes: usize) {
        let queued = &self.live.memory.queued_bytes;
        queued.fetch_sub(bytes, Ordering::Relaxed);
        self.lane_room.notify_waiters();
    }
}
