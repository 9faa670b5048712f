//! What all reads of a node share: the places for reads from the disk, and the means to unpack.
//!
//! Small batches are unpacked by the caller. Large ones take turns on a blocking thread, so that
//! the node has one buffer at a time that no store counts yet.

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::SelectorScan;
use millrace_host::Host;
use millrace_records::{BatchError, KafkaBatch, UNPACKED_BYTES_MAX};
use millrace_storage::{JournalHandle, Store};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::background::Background;
use super::unpacked::{BatchKey, UnpackedCache};
use crate::base::concurrency::DISK_READS;
use crate::base::options::NodeOptions;

/// The cache has one part in this many of the memory for message bodies.
const CACHE_PARTS: u64 = 16;
/// Upper bound of what is unpacked or converted without a blocking thread.
pub(super) const INLINE_BYTES_MAX: usize = 256 << 10;
/// A larger batch is not likely to unpack within `INLINE_BYTES_MAX`.
const INLINE_PACKED_BYTES_MAX: usize = 64 << 10;
/// Upper bound of the pages that the selectors of consumers work on at a time.
const SCANS_MAX: usize = 2;
/// Reads of old messages get one in this many of the places.
const OLD_PARTS: usize = 4;

pub(crate) struct Readers {
    /// Bounds concurrent reads of message bodies from the disk.
    pub(super) places: Arc<Semaphore>,
    /// Bounds those of them that read old messages.
    pub(super) old_places: Semaphore,
    pub(crate) background: Background,
    /// Makes the scans of selectors take turns, page by page.
    pub(crate) scans: Semaphore,
    /// Bounds the scans with a large cache. Together they get as much memory as `cache`.
    pub(crate) large_scans: Arc<Semaphore>,
    turn: Arc<Semaphore>,
    cache: Mutex<UnpackedCache>,
}

impl Readers {
    pub(crate) fn new(options: &NodeOptions, journal: JournalHandle) -> Self {
        let cache_bytes = options.memory_bytes_max / CACHE_PARTS;
        let large_scans =
            u16::try_from(cache_bytes / SelectorScan::LARGE_BYTES).unwrap_or(u16::MAX);
        let cache_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX);
        Self {
            places: Arc::new(Semaphore::new(DISK_READS.of(options))),
            old_places: Semaphore::new(DISK_READS.of(options) / OLD_PARTS),
            background: Background::new(journal),
            scans: Semaphore::new(SCANS_MAX),
            large_scans: Arc::new(Semaphore::new(large_scans.into())),
            turn: Arc::new(Semaphore::new(1)),
            cache: Mutex::new(UnpackedCache::new(cache_bytes)),
        }
    }

    /// Empties the cache, which must never keep a publish from being admitted.
    #[cold]
    pub(crate) fn free_memory(&self) {
        self.cache().clear();
    }

    /// Runs `work`, which unpacks `batch` within the limit that it is given: at most `limit`.
    pub(crate) async fn unpacking<T: Send + 'static>(
        &self,
        host: &Arc<dyn Host>,
        (batch, limit): (&KafkaBatch, usize),
        work: impl Fn(&KafkaBatch, usize) -> Result<T, BatchError> + Send + 'static,
    ) -> Result<T, BatchError> {
        if batch.sent_bytes() <= INLINE_PACKED_BYTES_MAX {
            match work(batch, INLINE_BYTES_MAX) {
                Err(BatchError::UnpackedSize { .. }) => {}
                done => return done,
            }
        }
        let (turn, batch) = (Arc::clone(&self.turn).acquire_owned().await, batch.clone());
        let working = millrace_host::blocking(host, move || {
            let _turn = turn;
            work(&batch, limit)
        });
        // Only a stopped host or a panic leads to no result. The node cannot continue then.
        let ended = || std::panic::resume_unwind(Box::new("unpacking a batch has ended"));
        working.await.unwrap_or_else(ended)
    }

    /// The records of a stored batch without compression. Their memory counts for `store`.
    pub(super) async fn records(
        self: &Arc<Self>,
        host: &Arc<dyn Host>,
        store: &Arc<Store>,
        (key, batch): (BatchKey, &KafkaBatch),
    ) -> Result<Bytes, BatchError> {
        if !batch.is_compressed() {
            return Ok(batch.records());
        }
        if let Some(records) = self.cache().find(key) {
            return Ok(records);
        }
        let (readers, store) = (Arc::clone(self), Arc::clone(store));
        let unpack = move |batch: &KafkaBatch, limit| {
            // Another reader of the batch may have had the turn before this one.
            if let Some(records) = readers.cache().find(key) {
                return Ok(records);
            }
            let records = store.hold(Vec::from(batch.unpack(limit)?).into());
            readers.cache().insert(key, records.clone());
            Ok(records)
        };
        let unpacking = self.unpacking(host, (batch, UNPACKED_BYTES_MAX), unpack);
        unpacking.await
    }

    fn cache(&self) -> MutexGuard<'_, UnpackedCache> {
        self.cache.lock()
    }
}
