//! The scans of the shared pumps, which the pumps of single queues consult. They are only in
//! memory: without its scan, a shared pump begins a new one at the cursors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use millrace_engine::routing::Scan;
use millrace_types::{LogId, RULES_LEVEL, ShardId};
use parking_lot::{Mutex, MutexGuard};

use super::Lane;
use crate::shards::core::Core;

/// A shard, and a partition to which several of its queues are bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SharedSource {
    pub(super) shard: ShardId,
    pub(super) partition: LogId,
}

/// A scan, and when its end is written to the cursors.
pub(super) struct ScanState {
    pub(super) scan: Scan,
    /// No `Advance` is proposed before this time.
    pub(super) advance_at: Instant,
    /// True while a timer waits for that time.
    pub(super) has_timer: bool,
}

/// Cheap to clone. Only the shared pump changes the state.
#[derive(Clone)]
pub(super) struct SharedScan(Arc<Mutex<ScanState>>);

#[derive(Default)]
pub(in super::super) struct Scans(Mutex<BTreeMap<SharedSource, SharedScan>>);

impl SharedSource {
    /// True if the queues can have a shared pump.
    pub(super) fn is_shared(self, core: &Core) -> bool {
        let logs = &core.catalogue.logs;
        logs.bound_len_of(self.partition, self.shard) > 1 && core.has_level(RULES_LEVEL)
    }
}

impl SharedScan {
    pub(super) fn lock(&self) -> MutexGuard<'_, ScanState> {
        self.0.lock()
    }
}

impl Scans {
    pub(super) fn get(&self, source: SharedSource) -> Option<SharedScan> {
        self.lock().get(&source).cloned()
    }

    pub(super) fn insert(&self, core: &Core, source: SharedSource, state: ScanState) -> SharedScan {
        let mut scans = self.lock();
        if scans.len().is_power_of_two() {
            // No pump runs for a topic that was deleted, so its scans are dropped here.
            scans.retain(|source, _| source.is_shared(core));
        }
        let scan = SharedScan(Arc::new(Mutex::new(state)));
        scans.insert(source, scan.clone());
        scan
    }

    pub(super) fn forget(&self, source: SharedSource) {
        self.lock().remove(&source);
    }

    pub(in super::super) fn forget_shard(&self, shard: ShardId) {
        self.lock().retain(|source, _| source.shard != shard);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SharedSource, SharedScan>> {
        self.0.lock()
    }
}

impl Lane<'_> {
    /// True if the queue has all its messages up to the end of the shared pump's scan. That pump
    /// copies the later ones, or wakes this one.
    pub(super) fn is_served_by_shared_pump(&self) -> bool {
        let source = SharedSource {
            shard: self.shard,
            partition: self.partition,
        };
        let scans = &self.pumps.scans;
        let Some(shared) = scans.get(source).filter(|_| self.bound.end().is_none()) else {
            return false;
        };
        if !source.is_shared(self.pumps) {
            scans.forget(source);
            return false;
        }
        let state = shared.lock();
        state.scan.clears(self.queue, self.revision, self.cursor)
    }
}
