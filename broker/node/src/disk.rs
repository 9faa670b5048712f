//! The node's files: recovery at the start, the schedule of checkpoints, and reads of records and
//! message bodies.

pub(crate) mod background;
pub(crate) mod bodies;
pub(crate) mod buffers;
pub(crate) mod checkpoint_plan;
pub(crate) mod data_state;
pub(crate) mod metadata_state;
pub(crate) mod readers;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod state;
mod unpacked;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use millrace_storage::{CheckpointerHandle, DataDir, JournalHandle, NextFile};
use tokio::sync::Semaphore;

use buffers::BufferPool;
use readers::Readers;

/// Upper bound of concurrent reads for all shards. With two, one can wait for the disk while the
/// entries of the other are being sent.
pub(crate) const LOADS_MAX: usize = 2;
/// How long a measurement of free disk space stays in use, in milliseconds.
const DISK_LOOK_MS: u64 = 200;
/// Bytes of new entries after which it is repeated sooner. A burst can take the whole reserve in
/// that time.
const DISK_LOOK_BYTES: u64 = 1 << 20;

/// A node's files, and the handles to read and write them.
pub(crate) struct LocalDisk {
    pub(crate) data_dir: DataDir,
    pub(crate) journal: JournalHandle,
    pub(crate) checkpointer: CheckpointerHandle,
    pub(crate) readers: Arc<Readers>,
    /// Bounds concurrent reads of the journal for followers.
    pub(crate) loads: Semaphore,
    pub(crate) buffers: BufferPool,
    look: Look,
}

/// The last measurement of free disk space.
#[derive(Debug)]
struct Look {
    start: Instant,
    /// Milliseconds from `start` to the measurement, plus one; 0 if there is none.
    looked: AtomicU64,
    free: AtomicU64,
    /// Bytes that were admitted or applied since the measurement.
    added: AtomicU64,
}

impl LocalDisk {
    pub(crate) fn new(
        data_dir: DataDir,
        journal: JournalHandle,
        checkpointer: CheckpointerHandle,
        readers: Readers,
        now: Instant,
    ) -> Self {
        Self {
            data_dir,
            journal,
            checkpointer,
            readers: Arc::new(readers),
            loads: Semaphore::new(LOADS_MAX),
            buffers: BufferPool::default(),
            look: Look {
                start: now,
                looked: AtomicU64::new(0),
                free: AtomicU64::new(u64::MAX),
                added: AtomicU64::new(0),
            },
        }
    }

    /// Empties the caches of reads, which must never keep a publish from being admitted.
    #[cold]
    pub(crate) fn clear_caches(&self) {
        self.data_dir.block_cache().clear();
        self.readers.free_memory();
    }

    /// Counts new bytes. True if the free space has to be measured again.
    pub(crate) fn note_added(&self, bytes: u64) -> bool {
        self.look.added.fetch_add(bytes, Ordering::Relaxed) + bytes >= DISK_LOOK_BYTES
    }

    /// Free bytes on the disk less the `pending` writes, at most a moment old; 0 if the journal
    /// cannot get its next file.
    pub(crate) fn free_bytes(&self, now: Instant, pending: impl FnOnce() -> u64) -> u64 {
        let look = &self.look;
        let elapsed = now.saturating_duration_since(look.start);
        let elapsed = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let now = elapsed.saturating_add(1);
        let looked = look.looked.load(Ordering::Acquire);
        let is_recent = looked != 0 && now.saturating_sub(looked) < DISK_LOOK_MS;
        if is_recent && look.added.load(Ordering::Relaxed) < DISK_LOOK_BYTES {
            return look.free.load(Ordering::Acquire);
        }
        look.added.store(0, Ordering::Relaxed);
        // Asked first, so that a checkpoint that ends in between is not missed.
        let pending = pending();
        let free = match self.journal.room() {
            Ok(room) if room.next_file == NextFile::Refused => 0,
            Ok(room) => room.free_bytes.saturating_sub(pending),
            Err(error) => {
                tracing::warn!(%error, "cannot tell how much of the disk is free");
                // The free space cannot be measured. Publishes are not refused for that: if the
                // disk is full, writes will fail.
                u64::MAX
            }
        };
        look.free.store(free, Ordering::Release);
        look.looked.store(now, Ordering::Release);
        free
    }

    /// Whether the journal needs a new file and the disk has no room for it.
    pub(crate) fn is_journal_refused(&self) -> bool {
        let room = self.journal.room();
        room.is_ok_and(|room| room.next_file == NextFile::Refused)
    }
}
