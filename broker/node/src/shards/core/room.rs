//! Checks whether this node has room for more, in memory and on its disk.

use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_types::{BATCH_BYTES_MAX, ErrorCode, NodeId, Refusal, ShardId};

use super::Core;
use crate::base::gate::{self, Permit};
use crate::base::options::{CHECKPOINT_MEMORY_PARTS, CROWDED_QUARTERS};
use crate::disk::buffers::POOLED_BYTES_MIN;
use crate::shards::shard_log::Keeps;
use crate::shards::slot::Slot;

/// Interval at which a pump that waits for room on the disk looks again.
const ROOM_LOOK: Duration = Duration::from_millis(500);
/// Upper bound of the journal's files while entries are kept for followers, as a multiple of the
/// size at which a shard makes a checkpoint. The journal itself asks for checkpoints only at a
/// larger size, so keeping entries causes none.
const KEPT_FACTOR: u64 = 2;
/// The reserve grows with a checkpoint in steps of this size, so that it is the configured one
/// unless a state is large.
const STATE_STEP_BYTES: u64 = 1 << 20;
/// One in this many parts of the reserve can be lent. A checkpoint still has to copy a whole
/// segment, or the space would never come back.
const RESERVE_LENT_PARTS: u64 = 4;
/// State takes about this many times as much memory as it takes in a checkpoint: a delayed message
/// has 33 and 12 bytes.
const STATE_MEMORY_FACTOR: u64 = 3;
/// Whatever clients hold, message bodies keep their memory divided by this. Idle shards may keep
/// up to a quarter without a checkpoint, which must not slow publishes down.
const BODIES_KEPT_PARTS: u64 = 3;

/// See `Broker::watch_quotas`.
pub(crate) type QuotaLeft = dyn Fn(&str) -> Option<u64> + Send + Sync;

/// Other uses of memory, to which message bodies give way.
#[derive(Default)]
pub(crate) struct SharedMemory {
    /// Tells how many bytes the connections of clients leave.
    pub(crate) left: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    /// Bytes in the backlogs of all watchers.
    pub(crate) backlog_bytes: Arc<AtomicIsize>,
    /// Bytes of live messages that wait to be sent to other nodes and to shards.
    pub(crate) queued_bytes: AtomicUsize,
}

impl SharedMemory {
    fn live_bytes(&self) -> u64 {
        let backlogs = u64::try_from(self.backlog_bytes.load(Ordering::Relaxed)).unwrap_or(0);
        backlogs + self.queued_bytes.load(Ordering::Relaxed) as u64
    }
}

impl Core {
    /// Admits a publish with this many bytes.
    ///
    /// # Errors
    /// `DRAINING`, `OVERLOADED`, `DISK_FULL`, `SHARD_UNAVAILABLE`.
    pub(crate) fn admit(&self, shard: ShardId, bytes: u64) -> Result<Permit, Refusal> {
        self.check_serving()?;
        let slot = self.slots.serving(shard)?;
        self.check_room_of(shard)?;
        let permit = slot.gate.enter(shard, bytes)?;
        self.disk.note_added(bytes);
        Ok(permit)
    }

    /// Checks that there is room for more messages, in memory and on disk: on this node and, if it
    /// leads the shard, with all other voters.
    ///
    /// # Errors
    /// `OVERLOADED`, `DISK_FULL`; `NOT_LEADER` if the replica may have been declared lost.
    pub(crate) fn check_room_of(&self, shard: ShardId) -> Result<(), Refusal> {
        self.check_room_with(shard, 0)
    }

    /// As `check_room_of`, for bytes that may take a part of the disks' reserves.
    pub(crate) fn check_room_in_reserve(&self, shard: ShardId, bytes: u64) -> Result<(), Refusal> {
        let taken = bytes + self.unwritten_bytes();
        self.check_room_with(shard, self.disk_loan_bytes().saturating_sub(taken))
    }

    /// The part of the disk's reserve that can be lent.
    pub(crate) fn disk_loan_bytes(&self) -> u64 {
        self.options.disk_reserve_bytes / RESERVE_LENT_PARTS
    }

    fn check_room_with(&self, shard: ShardId, lent: u64) -> Result<(), Refusal> {
        let now = self.host.now();
        gate::check_disk(
            self.disk_free_bytes_at(now),
            self.disk_reserve_bytes() - lent,
        )?;
        if let Some((bytes, limit)) = self.memory_shortage(|limit| limit) {
            gate::check_memory(bytes, limit)?;
        }
        self.peers.shortages.check(shard, lent, now)?;
        self.check_fence(shard, now)
    }

    /// The voters of a shard that are short, each with the bytes that its reserve lacks.
    pub(crate) fn disk_shortage(&self, shard: ShardId) -> Vec<(NodeId, u64)> {
        let own = self
            .disk_reserve_bytes()
            .checked_sub(self.disk_free_bytes());
        let mut all = self.peers.shortages.lacking(shard, self.host.now());
        all.extend(own.map(|it| (self.id(), it)));
        all
    }

    /// Whether publishes to a shard are refused with `DISK_FULL`.
    pub(crate) fn is_disk_full(&self, shard: ShardId) -> bool {
        let room = self.check_room_of(shard);
        room.is_err_and(|it| it.code == ErrorCode::DiskFull)
    }

    /// The bytes that a namespace can add before its quota may refuse a batch.
    pub(crate) fn room_in_quota(&self, namespace: &str) -> u64 {
        let left = self.quota_left.get().and_then(|left| left(namespace));
        left.map_or(u64::MAX, |it| it.saturating_sub(BATCH_BYTES_MAX.into()))
    }

    /// Whether bodies take so much memory that publishes are to be slowed down.
    pub(crate) fn is_crowded(&self) -> bool {
        let high = |limit: u64| limit / 4 * CROWDED_QUARTERS;
        self.memory_shortage(high).is_some()
    }

    /// The memory for message bodies at present: what clients, backlogs and lanes leave.
    pub(crate) fn memory_for_bodies(&self) -> u64 {
        let most = self.options.memory_bytes_max;
        self.memory.left.get().map_or(most, |left| {
            let left = left().saturating_sub(self.memory.live_bytes());
            left.clamp(most / BODIES_KEPT_PARTS, most)
        })
    }

    /// The bytes of bodies and their limit, if they reach a `mark` of it even without the caches.
    /// Only what checkpoints free counts against a lowered limit. Otherwise the bodies of unread
    /// replies, which have lowered it, could stop all publishers for good.
    fn memory_shortage(&self, mark: fn(u64) -> u64) -> Option<(u64, u64)> {
        let lowered = self.memory_for_bodies();
        if self.slots.resident_bytes() < mark(lowered) {
            return None;
        }
        self.disk.clear_caches();
        let uses = [
            (self.slots.resident_bytes(), self.options.memory_bytes_max),
            (self.unwritten_bytes(), lowered),
        ];
        uses.into_iter().find(|it| it.0 >= mark(it.1))
    }

    /// Memory that checkpoints can free. The cache of blocks is no part of it.
    fn unwritten_bytes(&self) -> u64 {
        let stores = self.slots.used().filter_map(Slot::store);
        stores.map(|it| it.memory_bytes()).sum()
    }

    /// True if a shard with these bodies in memory has to make a checkpoint for the sake of the
    /// others: it has more than an equal share, and all together have used the memory up.
    pub(crate) fn is_over_share(&self, resident_bytes: u64) -> bool {
        let all = self.memory_for_bodies() / CHECKPOINT_MEMORY_PARTS;
        let shards = self.slots.used().count().saturating_sub(1).max(1) as u64;
        resident_bytes >= all / shards && self.unwritten_bytes() >= all
    }

    /// Disk space that is free once the accepted messages are written, as of a moment ago; 0 if the
    /// journal cannot get its next file.
    pub(crate) fn disk_free_bytes(&self) -> u64 {
        self.disk_free_bytes_at(self.host.now())
    }

    fn disk_free_bytes_at(&self, now: Instant) -> u64 {
        self.disk.free_bytes(now, || {
            // A body leaves the journal only after a checkpoint has written it a second time.
            let in_flight: u64 = self.slots.used().map(|it| it.gate.bytes()).sum();
            let pending = 2 * in_flight + self.unwritten_bytes();
            let margin = self.options.checkpoint_reserve_bytes();
            self.disk.journal.leave_free(pending + margin);
            pending
        })
    }

    /// Free disk space below which publishes are refused: the configured reserve, and room for the
    /// largest checkpoint. Millions of delayed messages make a checkpoint larger than the reserve,
    /// and only a checkpoint frees the room of settled messages.
    pub(crate) fn disk_reserve_bytes(&self) -> u64 {
        let largest = self.slots.used().map(Slot::state_bytes).max().unwrap_or(0);
        let state_bytes = largest - largest % STATE_STEP_BYTES;
        self.options.disk_reserve_bytes.saturating_add(state_bytes)
    }

    /// Approximate memory for the state of all replicas, as of their last checkpoints.
    pub(crate) fn state_memory_bytes(&self) -> u64 {
        self.slots.used().map(Slot::state_bytes).sum::<u64>() * STATE_MEMORY_FACTOR
    }

    /// Whether the disk has less free space than the reserve, so that publishes are refused.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.disk_free_bytes() < self.disk_reserve_bytes()
    }

    /// Whether checkpoints have to free all the space that they can.
    pub(crate) fn needs_disk_space(&self) -> bool {
        self.is_disk_short() || self.disk.is_journal_refused()
    }

    /// Whether to keep entries that checkpoints cover, for followers that are behind.
    pub(crate) fn keeps(&self) -> Keeps {
        let limit = self.options.checkpoint_journal_bytes;
        if self.disk.journal.stats().file_bytes <= limit.saturating_mul(KEPT_FACTOR) {
            Keeps::ForFollowers
        } else {
            Keeps::Nothing
        }
    }

    /// Copies a batch into memory that holds nothing else. Spare buffers are not counted as stored
    /// messages, so there are some only while less than half of that memory is used.
    pub(crate) fn copy_body(&self, batch: &[u8]) -> Bytes {
        if batch.len() < POOLED_BYTES_MIN {
            return Bytes::copy_from_slice(batch);
        }
        let memory = self.memory_for_bodies();
        let spare_bytes_max = match self.slots.resident_bytes() < memory / 2 {
            true => usize::try_from(memory / CHECKPOINT_MEMORY_PARTS).unwrap_or(0),
            false => 0,
        };
        self.disk.buffers.copy(batch, spare_bytes_max)
    }

    /// Waits while there is no room for more messages of a shard in memory or on a disk.
    pub(crate) async fn wait_for_room(&self, shard: ShardId) {
        while self.check_room_of(shard).is_err() {
            // No notification comes when a disk has room again.
            self.host.sleep(ROOM_LOOK).await;
        }
    }
}
