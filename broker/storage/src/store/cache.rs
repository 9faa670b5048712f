//! Keeps verified blocks and their record indexes in memory, for all stores of a node.
//!
//! An entry is found by the place of its run, whose bytes never change. Whether a message is still
//! alive, and in which run, is decided before the cache is asked, so no discard, rewrite or
//! snapshot can make an entry wrong. Entries count towards `Store::pinned_bytes`.
//!
//! Only reads of messages use the cache. The scrubber, rewrites, snapshots and backups read the
//! disk.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::Store;
use super::blocks::LoadedBlock;
use super::clock_cache::ClockCache;
use super::record_index::RecordIndex;
use super::run::Run;

/// Blocks get one part in this many of the limit, and record indexes the rest.
const BLOCK_PARTS: u64 = 4;
/// Estimate of the memory for an entry's place in its map, and for its allocations.
const ENTRY_OVERHEAD_BYTES: u64 = 320;

/// The cache of a node. It keeps nothing until it has a limit.
#[derive(Default)]
pub struct BlockCache {
    /// Number of stores that were opened so far.
    stores: AtomicU64,
    state: Mutex<State>,
}

/// The part of the cache that belongs to one store. It is emptied when it is dropped.
pub(crate) struct StoreCache {
    shared: Arc<BlockCache>,
    store: u64,
}

#[derive(Default)]
struct State {
    bytes_max: u64,
    blocks: ClockCache<Key, Charged<LoadedBlock>>,
    indexes: ClockCache<Key, Charged<Arc<RecordIndex>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    store: u64,
    /// Segment and place of the run.
    run: (u64, u32),
    /// First offset of the block.
    first: u64,
}

struct Charged<T> {
    value: T,
    /// Empty. Counts the memory of the value that is no body.
    _charge: Bytes,
}

impl BlockCache {
    /// Empties the cache, and sets the upper bound of its memory.
    pub fn set_limit(&self, bytes_max: u64) {
        *self.lock() = State {
            bytes_max,
            ..State::default()
        };
    }

    /// Frees all memory of the cache that no reader refers to.
    pub fn clear(&self) {
        let mut state = self.lock();
        (state.blocks, state.indexes) = Default::default();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StoreCache {
    pub(crate) fn new(shared: &Arc<BlockCache>) -> Self {
        Self {
            store: shared.stores.fetch_add(1, Ordering::Relaxed),
            shared: Arc::clone(shared),
        }
    }

    /// The block of a run that holds this offset.
    pub(super) fn block(&self, run: &Run, offset: u64) -> Option<LoadedBlock> {
        let (mut state, keys) = (self.shared.lock(), self.keys_upto(run, offset));
        let found = state.blocks.last_in(keys, |it| it.value.holds(offset));
        found.map(|it| it.value.clone())
    }

    /// The record index of the block that holds this offset.
    pub(super) fn index(&self, run: &Run, offset: u64) -> Option<Arc<RecordIndex>> {
        let (mut state, keys) = (self.shared.lock(), self.keys_upto(run, offset));
        let found = state
            .indexes
            .last_in(keys, |it| offset < it.value.offsets.end);
        found.map(|it| Arc::clone(&it.value))
    }

    /// Removes the block that begins with this offset, and its record index.
    pub(super) fn forget_block(&self, run: &Run, first: u64) {
        let key = self.key(run.place(), first);
        self.forget(&(key..=key));
    }

    pub(super) fn forget_segment(&self, file: u64) {
        self.forget(&(self.key((file, 0), 0)..=self.key((file, u32::MAX), u64::MAX)));
    }

    pub(super) fn forget_all(&self) {
        self.forget(&(self.key((0, 0), 0)..=self.key((u64::MAX, u32::MAX), u64::MAX)));
    }

    fn forget(&self, keys: &RangeInclusive<Key>) {
        let mut state = self.shared.lock();
        state.blocks.remove_all(keys);
        state.indexes.remove_all(keys);
    }

    fn keys_upto(&self, run: &Run, offset: u64) -> RangeInclusive<Key> {
        self.key(run.place(), 0)..=self.key(run.place(), offset)
    }

    const fn key(&self, run: (u64, u32), first: u64) -> Key {
        let store = self.store;
        Key { store, run, first }
    }
}

impl Drop for StoreCache {
    fn drop(&mut self) {
        self.forget_all();
    }
}

impl Store {
    /// Offers a block to the cache, with its record index if it has one.
    pub(super) fn keep(&self, run: &Run, block: &LoadedBlock, index: Option<&Arc<RecordIndex>>) {
        let cache = &self.files.cache;
        let key = cache.key(run.place(), block.offsets().start);
        {
            let mut state = cache.shared.lock();
            let blocks_max = state.bytes_max / BLOCK_PARTS;
            let indexes_max = state.bytes_max - blocks_max;
            let overhead = ENTRY_OVERHEAD_BYTES + block.overhead_bytes();
            let bytes = overhead + block.bytes.len() as u64;
            let entry = self.charged(block.clone(), overhead);
            state.blocks.insert(key, entry, bytes, blocks_max);
            if let Some(index) = index {
                let bytes = ENTRY_OVERHEAD_BYTES + index.memory_bytes();
                let entry = self.charged(Arc::clone(index), bytes);
                state.indexes.insert(key, entry, bytes, indexes_max);
            }
        }
        // The entries of this segment or store may have been removed while the block was read.
        if self.is_retired() || !self.files.lock().known.contains_key(&run.file) {
            cache.forget_segment(run.file);
        }
    }

    fn charged<T>(&self, value: T, bytes: u64) -> Charged<T> {
        Charged {
            value,
            _charge: self.pinned.hold([0_u8; 0], bytes),
        }
    }
}
