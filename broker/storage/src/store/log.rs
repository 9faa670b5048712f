//! The places of the bodies of one queue or partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use millrace_types::{LogId, Offset, Wall};

use super::pinned::Pinned;
use super::run::Run;
use crate::links::BodyPlace;
use crate::range_set::RangeSet;
use crate::records::{self, RecordsError};
use crate::size::in_memory;

/// Estimate of the memory that a batch takes besides its records: the batch itself, its place in
/// the map, and their allocations.
const BATCH_OVERHEAD_BYTES: u64 = 320;
/// Memory for the place of each record, which is allocated when it is first needed.
const RECORD_OVERHEAD_BYTES: u64 = 4;

/// One log. Its lock is held only to look up or change the maps.
pub(crate) struct Log {
    pub(crate) id: LogId,
    state: Mutex<LogState>,
}

/// The state of a log. There may be a hundred thousand logs, most of them with nothing in memory.
#[derive(Default)]
pub(crate) struct LogState {
    /// The batches in memory, by first offset.
    pub(crate) batches: BTreeMap<u64, Resident>,
    /// The runs on disk, in ascending order and without overlaps.
    pub(crate) runs: Vec<Run>,
    /// All discarded offsets, except thinned ones that no run and no batch has any more. A
    /// discarded prefix takes no memory.
    pub(crate) discarded: RangeSet,
    /// The offsets that `Store::thin` has discarded and no checkpoint has dealt with.
    pub(crate) thinned: Option<Box<RangeSet>>,
    /// The log was thinned since the store was opened, so its gaps need not stay in `discarded`.
    pub(crate) was_thinned: bool,
    /// How often offsets were taken out of `discarded`; wraps around. A place that was located
    /// before may have discarded messages that are no longer known as such.
    pub(crate) forgettings: u32,
    /// One past the last offset ever stored.
    pub(crate) end: u64,
    /// The log was removed. Nothing may be added through references that still exist.
    pub(crate) removed: bool,
}

/// A batch in memory, and how much of it is still needed.
pub(crate) struct Resident {
    pub(crate) batch: Arc<BodyBatch>,
    /// Where the journal has the same bytes, if they may be linked.
    pub(crate) place: Option<Box<BodyPlace>>,
    /// Number of messages in it that are not discarded.
    live: u32,
    /// When only this many messages are left, `discard` checks whether a copy of them is smaller.
    look_at: u32,
}

/// Records that were appended together.
#[derive(Debug)]
pub(crate) struct BodyBatch {
    pub(crate) first: u64,
    pub(crate) count: u32,
    pub(crate) stored_at: Wall,
    pub(crate) records: Bytes,
    /// `records` is one piece, which cannot be cut.
    pub(crate) is_packed: bool,
    /// Number of checkpoints that had begun when the batch was appended.
    pub(crate) epoch: u64,
    pinned: Pinned,
    starts: OnceLock<Result<Box<[u32]>, RecordsError>>,
}

/// Where a message is.
pub(crate) enum BodyLocation {
    Memory(Arc<BodyBatch>),
    Disk(Run),
}

impl BodyBatch {
    pub(crate) fn new(
        first: Offset,
        count: u32,
        stored_at: Wall,
        records: impl AsRef<[u8]> + Send + 'static,
        epoch: u64,
        pinned: &Pinned,
    ) -> Self {
        let (first, starts) = (first.get(), OnceLock::new());
        let records = pinned.hold(records, overhead_bytes(count));
        let pinned = pinned.clone();
        Self {
            first,
            count,
            stored_at,
            records,
            is_packed: false,
            epoch,
            pinned,
            starts,
        }
    }

    /// Estimate of the memory that the batch takes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let places = if self.is_packed { 0 } else { self.count };
        self.records.len() as u64 + overhead_bytes(places)
    }

    pub(crate) fn range(&self) -> Range<u64> {
        self.first..self.first + u64::from(self.count)
    }

    /// The records at these offsets as one slice. `offsets` must be within `range()`.
    pub(crate) fn slice(&self, offsets: Range<u64>) -> Result<Bytes, RecordsError> {
        if offsets == self.range() {
            return Ok(self.records.clone());
        }
        let starts = self.starts.get_or_init(|| {
            let starts = records::starts(&self.records)?;
            let (expected, found) = (self.count, starts.len() - 1);
            if found != expected as usize {
                let found = u32::try_from(found).unwrap_or(u32::MAX);
                return Err(RecordsError::Count { expected, found });
            }
            Ok(starts.into())
        });
        let starts = starts.as_ref().map_err(|error| *error)?;
        let place = |offset: u64| starts[in_memory(offset - self.first)] as usize;
        Ok(self.records.slice(place(offsets.start)..place(offsets.end)))
    }

    /// Copies the parts that are not discarded, if the copies take at most half of the memory.
    fn remains(&self, discarded: &RangeSet) -> Option<Vec<Self>> {
        if self.is_packed {
            return None;
        }
        let gaps = discarded.gaps(self.range());
        let slices: Result<Vec<Bytes>, _> =
            gaps.iter().map(|gap| self.slice(gap.clone())).collect();
        // A batch that cannot be split stays whole. The caller of `append` has checked the framing.
        let slices = slices.ok()?;
        let records: u64 = slices.iter().map(|slice| slice.len() as u64).sum();
        let overhead = gaps.iter().map(|gap| overhead_bytes(length(gap)));
        let bytes = records + overhead.sum::<u64>();
        if 2 * bytes > self.memory_bytes() {
            return None;
        }
        let remains = gaps.into_iter().zip(slices).map(|(gap, slice)| {
            let records: Box<[u8]> = (&*slice).into();
            let (first, count) = (Offset::new(gap.start), length(&gap));
            let (stored_at, pinned) = (self.stored_at, &self.pinned);
            Self::new(first, count, stored_at, records, self.epoch, pinned)
        });
        Some(remains.collect())
    }
}

/// Estimate of the memory that a batch of `count` records takes besides them.
fn overhead_bytes(count: u32) -> u64 {
    BATCH_OVERHEAD_BYTES + RECORD_OVERHEAD_BYTES * u64::from(count)
}

/// Number of messages in a part of a batch.
fn length(part: &Range<u64>) -> u32 {
    u32::try_from(part.end - part.start).expect("a part of a batch")
}

impl Resident {
    fn whole(batch: BodyBatch) -> Self {
        Self {
            live: batch.count,
            look_at: batch.count / 2,
            batch: Arc::new(batch),
            place: None,
        }
    }
}

impl Log {
    pub(crate) fn new(id: LogId, state: LogState) -> Self {
        let state = Mutex::new(state);
        Self { id, state }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogState {
    /// The state of a log whose messages up to `end` are all discarded.
    pub(crate) fn settled(end: u64) -> Self {
        let mut state = Self {
            end,
            ..Self::default()
        };
        state.discarded.insert(0..end);
        state
    }

    /// True if the log has no bodies, neither in memory nor on disk, and was not removed.
    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.runs.is_empty() && !self.removed
    }

    /// Returns the memory taken; 0 if all messages of the batch are discarded already.
    pub(crate) fn append(&mut self, batch: BodyBatch) -> u64 {
        assert!(!self.removed, "the worker appends to a log it has removed");
        let range = batch.range();
        self.end = self.end.max(range.end);
        let gone = self.discarded.count_within(range);
        let mut resident = Resident::whole(batch);
        let gone = u32::try_from(gone).expect("at most the batch");
        resident.live -= gone;
        if resident.live == 0 {
            return 0;
        }
        let bytes = resident.batch.memory_bytes();
        let replaced = self.batches.insert(resident.batch.first, resident);
        assert!(replaced.is_none(), "an offset is stored once");
        bytes
    }

    /// Returns the memory freed. If little is left of a batch, a copy of the rest replaces it, so
    /// that messages take at most about twice the memory that they would take one by one.
    pub(crate) fn discard(&mut self, range: Range<u64>) -> u64 {
        let range = range.start..range.end.min(self.end);
        if range.is_empty() {
            return 0;
        }
        let first = self.batches.range(..=range.start).next_back();
        let first = first.map_or(range.start, |(&first, _)| first);
        let mut thin = Vec::new();
        for (&first, resident) in self.batches.range_mut(first..range.end) {
            let batch = resident.batch.range();
            let both = batch.start.max(range.start)..batch.end.min(range.end);
            if both.is_empty() {
                continue;
            }
            let newly = both.end - both.start - self.discarded.count_within(both);
            resident.live -= u32::try_from(newly).expect("at most the batch");
            if resident.live <= resident.look_at {
                thin.push(first);
            }
        }
        self.discarded.insert(range);
        let freed = thin.into_iter().map(|first| self.thin_out(first)).sum();
        self.let_go();
        freed
    }

    /// Removes a batch, or replaces it by smaller copies. Returns the memory freed.
    fn thin_out(&mut self, first: u64) -> u64 {
        let Some(resident) = self.batches.get_mut(&first) else {
            return 0;
        };
        let before = resident.batch.memory_bytes();
        if resident.live == 0 {
            self.batches.remove(&first);
            return before;
        }
        let Some(remains) = resident.batch.remains(&self.discarded) else {
            resident.look_at = resident.live / 2;
            return 0;
        };
        self.batches.remove(&first);
        let mut after = 0;
        for batch in remains {
            after += batch.memory_bytes();
            self.batches.insert(batch.first, Resident::whole(batch));
        }
        before - after
    }

    /// Replaces an empty map, which keeps its memory otherwise. There may be many logs.
    pub(crate) fn let_go(&mut self) {
        if self.batches.is_empty() {
            self.batches = BTreeMap::new();
        }
    }

    /// Drops all bodies, and returns the memory freed.
    pub(crate) fn remove(&mut self) -> u64 {
        self.removed = true;
        self.runs = Vec::new();
        std::mem::take(&mut self.batches)
            .values()
            .map(|resident| resident.batch.memory_bytes())
            .sum()
    }

    /// Offset and place of the first live message at or after `from`.
    pub(crate) fn locate(&self, mut from: u64) -> Option<(u64, BodyLocation)> {
        loop {
            from = self.discarded.first_gap(from);
            if from >= self.end {
                return None;
            }
            if let Some(batch) = self.batch_at(from) {
                return Some((from, BodyLocation::Memory(Arc::clone(batch))));
            }
            let next_run = self.runs.partition_point(|run| run.end <= from);
            let next_run = self.runs.get(next_run);
            if let Some(run) = next_run
                && run.first <= from
            {
                return Some((from, BodyLocation::Disk(*run)));
            }
            let next_run = next_run.map(|run| run.first);
            let next_batch = self.batches.range(from..).next().map(|(&first, _)| first);
            from = next_run.into_iter().chain(next_batch).min()?;
        }
    }

    fn batch_at(&self, at: u64) -> Option<&Arc<BodyBatch>> {
        let before = self.batches.range(..=at).next_back();
        before
            .map(|(_, resident)| &resident.batch)
            .filter(|batch| batch.range().contains(&at))
    }

    /// Whether each of these messages is in memory or discarded. The work does not depend on what
    /// lies between them.
    pub(crate) fn are_resident(&self, offsets: &[Offset]) -> bool {
        let mut batch = 0..0;
        offsets.iter().map(|offset| offset.get()).all(|at| {
            if !batch.contains(&at) {
                batch = self.batch_at(at).map_or(0..0, |batch| batch.range());
            }
            batch.contains(&at) || at >= self.end || self.discarded.covers(at..at + 1)
        })
    }

    /// The runs of the log once `added` has replaced `removed`.
    pub(crate) fn runs_after(&self, removed: &[Run], added: &[Run]) -> Vec<Run> {
        let gone = |run: &Run| removed.iter().any(|gone| gone.place() == run.place());
        let mut runs: Vec<Run> = Vec::with_capacity(self.runs.len() + added.len());
        runs.extend(self.runs.iter().filter(|run| !gone(run)));
        runs.extend(added);
        runs.sort_unstable_by_key(|run| run.first);
        runs
    }
}
