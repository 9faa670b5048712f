//! Copies the places of all bodies as they are at a cut, without holding up the worker.
//!
//! The worker only registers the cut. Another thread then copies log after log, and until it has
//! finished, the worker copies a log itself before it first changes it. A checkpoint may run
//! meanwhile: it moves bodies, but does not change which are alive, and no segment is removed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_types::LogId;

use crate::store::log::{BodyBatch, Log};
use crate::store::run::Run;
use crate::store::{Pin, Store};

/// The cuts of a store whose logs are not all copied yet.
#[derive(Default)]
pub(crate) struct Captures {
    /// There is such a cut. Each append and each discard reads this.
    is_any: AtomicBool,
    open: Mutex<OpenCaptures>,
}

#[derive(Default)]
struct OpenCaptures {
    next: u64,
    /// The logs that each cut has so far; `None` for a log without bodies.
    cuts: BTreeMap<u64, BTreeMap<LogId, Option<CapturedLog>>>,
}

/// A registered cut. Dropping it may remove segments, and blocks on the disk then.
pub(super) struct Capture {
    store: Arc<Store>,
    /// No other cut of the store has this number.
    pub(super) number: u64,
}

/// A log as it was at the cut.
pub(super) struct CapturedLog {
    pub(super) log: LogId,
    pub(super) end: u64,
    pub(super) is_thinned: bool,
    /// An offset is alive if it is among these, and a run or a batch has its message.
    pub(super) undiscarded: Vec<Range<u64>>,
    pub(super) runs: Vec<Run>,
    /// They follow the runs, and count as pinned memory as long as they are here.
    pub(super) batches: VecDeque<Arc<BodyBatch>>,
}

impl Captures {
    fn lock(&self) -> MutexGuard<'_, OpenCaptures> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    /// Has to be called before messages of a log are added or discarded, with no lock held.
    #[inline]
    pub(crate) fn before_change(&self, log: LogId) {
        if self.captures.is_any.load(Ordering::Relaxed) {
            self.capture_log(log);
        }
    }

    #[cold]
    #[inline(never)]
    fn capture_log(&self, log: LogId) {
        for logs in self.captures.lock().cuts.values_mut() {
            let copy = || CapturedLog::of(&*self.log(log)?);
            logs.entry(log).or_insert_with(copy);
        }
    }
}

impl Capture {
    /// Registers a cut. The worker calls it between two entries.
    pub(super) fn begin(store: &Arc<Store>) -> Self {
        store.files.lock().holds += 1;
        let mut open = store.captures.lock();
        let number = open.next;
        open.next += 1;
        open.cuts.insert(number, BTreeMap::new());
        store.captures.is_any.store(true, Ordering::Relaxed);
        let store = Arc::clone(store);
        Self { store, number }
    }

    /// Returns the logs with bodies in ascending order, and a pin of their segments.
    pub(super) fn finish(self) -> (Vec<CapturedLog>, Pin) {
        for log in self.store.all_logs() {
            // If the worker changes the log before this copy is entered, its own copy is there.
            let copy = CapturedLog::of(&log);
            if let Some(logs) = self.store.captures.lock().cuts.get_mut(&self.number) {
                logs.entry(log.id).or_insert(copy);
            }
        }
        let logs: Vec<CapturedLog> = self.unregister().into_values().flatten().collect();
        let runs = logs.iter().flat_map(|log| &log.runs);
        let files: BTreeSet<u64> = runs.map(|run| run.file).collect();
        let pin = self.store.pin_these(files.into_iter().collect());
        (logs, pin)
    }

    fn unregister(&self) -> BTreeMap<LogId, Option<CapturedLog>> {
        let captures = &self.store.captures;
        let mut open = captures.lock();
        let logs = open.cuts.remove(&self.number);
        let is_any = !open.cuts.is_empty();
        captures.is_any.store(is_any, Ordering::Relaxed);
        logs.unwrap_or_default()
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        drop(self.unregister());
        let doomed = self.store.files.lock().end_hold();
        self.store.remove_doomed(doomed);
    }
}

impl CapturedLog {
    fn of(log: &Log) -> Option<Self> {
        let state = log.lock();
        let is_needed = |run: &&Run| !state.discarded.covers(run.range());
        let runs: Vec<Run> = state.runs.iter().filter(is_needed).copied().collect();
        if runs.is_empty() && state.batches.is_empty() {
            return None;
        }
        let batches = state.batches.values().map(|it| Arc::clone(&it.batch));
        Some(Self {
            log: log.id,
            end: state.end,
            is_thinned: state.was_thinned,
            undiscarded: state.discarded.gaps(0..state.end),
            runs,
            batches: batches.collect(),
        })
    }

    /// The parts of `range` that were not discarded.
    pub(super) fn undiscarded(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let Range { start, end } = range;
        let first = self.undiscarded.partition_point(|it| it.end <= start);
        self.undiscarded[first..]
            .iter()
            .map(move |it| it.start.max(start)..it.end.min(end))
            .take_while(|it| !it.is_empty())
    }
}
