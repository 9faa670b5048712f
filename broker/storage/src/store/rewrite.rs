//! Decides which bodies are written again. This removes segments in which little live data keeps
//! much dead data on the disk, and joins the runs of a log that grows slowly, which would otherwise
//! be thousands.
//!
//! A segment of which less than `1 / LIVE_PARTS_MIN` is alive is given up: its live data is copied
//! and the file is removed. Each byte copied frees at least two dead ones, and a byte dies once, so
//! this adds at most half of what was written before. Short runs of a log are joined with runs of
//! similar size. This copies a byte about once for each of the `LEVELS` sizes, and only in logs
//! that write less than `JOINED_BYTES_MAX` at a time. A segment with bodies that compaction has
//! removed is given up however much of it is alive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::Store;
use super::files::FilesState;
use super::log::Log;
use super::offsets::Offsets;
use super::packed::Packing;
use super::run::Run;
use super::segment::{Frame, SEGMENT_BYTES_MAX};
use super::segment_writer::{BatchPart, Framing};
use crate::error::{Corruption, ReadError};
use crate::records;

/// A segment is rewritten if less than one part in this many is alive.
const LIVE_PARTS_MIN: u64 = 3;
/// A segment of at most this size is not rewritten: the room gained would not be worth another
/// file.
const SPARED_BYTES_MAX: u64 = 32 << 10;
/// Upper bound of the bytes that a checkpoint rewrites, unless the first segment has more. This is
/// about what a checkpoint writes anyway.
const REWRITE_BYTES_MAX: u64 = 16 << 20;
/// The same for segments with thinned bodies, in addition: two whole segments.
const THINNED_BYTES_MAX: u64 = 2 * SEGMENT_BYTES_MAX;
/// This many neighbouring runs of similar size are joined.
const JOINED_RUNS_MIN: usize = 8;
/// Runs of this size are not joined: reading two of them costs no more than reading a longer one.
const JOINED_BYTES_MAX: u32 = 1 << 20;
/// Number of sizes below `JOINED_BYTES_MAX`, each eight times the one before.
const LEVELS: u32 = 7;

/// Neighbouring runs of one log that are written again as one.
pub(super) struct Rewriting {
    pub(super) log: Arc<Log>,
    pub(super) runs: VecDeque<Run>,
    /// Estimate of the bytes that are alive.
    pub(super) bytes: u64,
    /// Number of the next block in the first run.
    block: usize,
}

/// Segments that are given up.
pub(super) struct Victims {
    numbers: BTreeSet<u64>,
    /// Upper bound of the bytes of short runs that may be joined besides.
    budget: u64,
}

/// Chooses the segments to give up, and closes them, so that nothing is appended to them.
pub(super) fn choose(store: &Store, logs: &[Arc<Log>]) -> Victims {
    let mut live: BTreeMap<u64, u64> = BTreeMap::new();
    let (mut thinned, damaged) = (BTreeSet::new(), store.files.lock().damaged.clone());
    for log in logs {
        let mut state = log.lock();
        state.keep_thinned(|run| damaged.contains(&run.file));
        for run in &state.runs {
            *live.entry(run.file).or_default() += run.live_bytes(&state.discarded);
            thinned.extend(state.is_thinned(run).then_some(run.file));
        }
    }
    let mut files = store.files.lock();
    let FilesState { known, damaged, .. } = &mut *files;
    let mut thin = Vec::new();
    let (mut numbers, mut budget) = (BTreeSet::new(), THINNED_BYTES_MAX);
    for (number, known) in known {
        let live = live.get(number).copied().unwrap_or(0);
        if thinned.contains(number) && (live <= budget || numbers.is_empty()) {
            budget = budget.saturating_sub(live);
            known.closed = true;
            numbers.insert(*number);
            continue;
        }
        let much = known.bytes > SPARED_BYTES_MAX && live * LIVE_PARTS_MIN < known.bytes;
        // A segment without live data is removed anyway, provided that nothing is appended to it.
        known.closed |= much || live == 0;
        if much && live > 0 && !damaged.contains(number) {
            thin.push((live, *number));
        }
    }
    thin.sort_unstable();
    let (thinned, mut budget) = (numbers.len(), REWRITE_BYTES_MAX);
    for (live, number) in thin {
        if live <= budget || numbers.len() == thinned {
            budget = budget.saturating_sub(live);
            numbers.insert(number);
        }
    }
    Victims { numbers, budget }
}

/// Lists what to rewrite: the live data of the segments that are given up, and short runs.
pub(super) fn plan(store: &Store, victims: &Victims) -> Vec<Rewriting> {
    let mut budget = victims.budget;
    // Joining would copy the bodies that linked segments have left in place.
    let mut spared = store.files.linked();
    spared.extend(&store.files.lock().damaged);
    let mut plan = Vec::new();
    for log in store.all_logs() {
        let state = log.lock();
        let given_up = |run: &Run| victims.numbers.contains(&run.file);
        let groups = state
            .runs
            .chunk_by(|one, other| given_up(one) == given_up(other));
        for group in groups.filter(|group| group.first().is_some_and(given_up)) {
            plan.extend(Rewriting::new(&log, group.to_vec(), &state));
        }
        let joined = join(&state.runs, |run| {
            !given_up(run) && !spared.contains(&run.file)
        });
        let bytes: u64 = joined.iter().map(|run| u64::from(run.bytes)).sum();
        if bytes <= budget {
            budget -= bytes;
            plan.extend(Rewriting::new(&log, joined, &state));
        }
    }
    plan
}

/// The shortest runs that are worth joining. Empty if there are too few.
fn join(runs: &[Run], fit: impl Fn(&Run) -> bool) -> Vec<Run> {
    if runs.len() < JOINED_RUNS_MIN {
        return Vec::new();
    }
    let size = |run: &Run| run.bytes.ilog2() / 3;
    for level in 0..LEVELS {
        let joins = |run: &Run| run.bytes < JOINED_BYTES_MAX && size(run) <= level && fit(run);
        let mut groups = runs.chunk_by(|one, other| joins(one) == joins(other));
        // Shorter runs between them are joined, too. There must be enough runs of this size,
        // though: otherwise one long run would be copied again and again to add a few short ones.
        let is_worth_it = |group: &&[Run]| {
            let alike = group.iter().filter(|run| size(run) == level && joins(run));
            alike.count() >= JOINED_RUNS_MIN
        };
        if let Some(group) = groups.find(is_worth_it) {
            return group.to_vec();
        }
    }
    Vec::new()
}

impl Rewriting {
    fn new(log: &Arc<Log>, runs: Vec<Run>, state: &super::log::LogState) -> Option<Self> {
        let live = runs.iter().map(|run| run.live_bytes(&state.discarded));
        let bytes = live.sum();
        // Runs without live data need no rewriting.
        (bytes > 0).then(|| Self {
            log: Arc::clone(log),
            runs: runs.into(),
            bytes,
            block: 0,
        })
    }

    /// The live parts of the next block; `None` at the end.
    pub(super) fn next(
        &mut self,
        store: &Store,
        log: &Log,
    ) -> Result<Option<Vec<BatchPart>>, ReadError> {
        let Some(run) = self.runs.front() else {
            return Ok(None);
        };
        let found = store.block(log.id, run, |_| self.block)?;
        let malformed = ReadError::Corrupt {
            path: store.files.path(run.file),
            at: run.at.into(),
            kind: Corruption::Content,
        };
        self.block += 1;
        if found.next >= run.end {
            self.block = 0;
            self.runs.pop_front();
        }
        let mut parts = Vec::new();
        for frame in found.frames.iter() {
            let live = log.lock().discarded.gaps(frame.header.range());
            match (live_parts(frame, &live), &frame.offsets) {
                (Some(live), _) => parts.extend(live),
                // Records that cannot be split are kept whole, so that nothing is lost.
                (None, Offsets::Dense(range)) => parts.push(BatchPart {
                    range: range.clone(),
                    stored_at: frame.header.stored_at,
                    records: frame.records.clone(),
                    framing: Framing::Unchecked,
                    origin: None,
                }),
                (None, Offsets::Spaced(_)) => return Err(malformed),
            }
        }
        Ok(Some(parts))
    }
}

/// The parts of a frame with live messages; `None` if its records cannot be split.
pub(super) fn live_parts(frame: &Frame, live: &[Range<u64>]) -> Option<Vec<BatchPart>> {
    if live.is_empty() {
        return Some(Vec::new());
    }
    if let Some(all) = frame.packed.clone() {
        let live = frame.offsets.within(live);
        let part = Packing { all, live }.part(frame.header.stored_at, frame.records.clone());
        return Some(Vec::from_iter(part));
    }
    let starts = records::starts(&frame.records).ok()?;
    if starts.len() != frame.header.count as usize + 1 {
        return None;
    }
    let mut parts = Vec::new();
    for range in frame.offsets.within(live) {
        let place = frame.offsets.place(range.start)?;
        let end = place + usize::try_from(range.end - range.start).ok()?;
        let (start, end) = (*starts.get(place)?, *starts.get(end)?);
        parts.push(BatchPart {
            range,
            stored_at: frame.header.stored_at,
            records: frame.records.slice(start as usize..end as usize),
            framing: Framing::Checked,
            origin: None,
        });
    }
    Some(parts)
}
