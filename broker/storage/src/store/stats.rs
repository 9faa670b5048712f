//! Counters of what a store has done since it was opened.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters of a store. Its write amplification is (`segment_bytes` + `checkpoint_bytes`) /
/// `appended_bytes`, to which the journal adds what it writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes of the records passed to `append`.
    pub appended_bytes: u64,
    /// Bytes of the frames written to segments, rewritten ones included. Indexes do not count.
    pub segment_bytes: u64,
    /// Bytes of the frames that were copied from another segment. `segment_bytes` includes them.
    pub rewritten_bytes: u64,
    /// Bytes of the checkpoint files written.
    pub checkpoint_bytes: u64,
    /// Number of checkpoints written.
    pub checkpoints: u64,
    /// Bytes read from segments, to return, send or rewrite messages.
    pub read_bytes: u64,
    /// Number of segments that checkpoints have written to and synced.
    pub syncs: u64,
    /// Number of segments.
    pub segments: u64,
    /// Number of logs with bodies in memory or on disk.
    pub logs: u64,
    /// Number of indexes that were built again from the messages, because they were damaged.
    pub indexes_built: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) appended_bytes: Counter,
    pub(crate) segment_bytes: Counter,
    pub(crate) rewritten_bytes: Counter,
    pub(crate) checkpoint_bytes: Counter,
    pub(crate) checkpoints: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) syncs: Counter,
    pub(crate) indexes_built: Counter,
}

/// Uses relaxed ordering: counters are read one by one, and no decision depends on them.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
