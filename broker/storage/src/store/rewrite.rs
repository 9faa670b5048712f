//! Writes bodies again: the live data of the segments that are given up, and the runs of a log that
//! grows slowly, which would otherwise be thousands.
//!
//! Short runs of a log are joined with runs of similar size. This copies a byte about once for each
//! of the `LEVELS` sizes, and only in logs that write less than `JOINED_BYTES_MAX` at a time.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Store;
use super::index;
use super::log::{Log, LogState};
use super::offsets::Offsets;
use super::packed::Packing;
use super::reclaim::Victims;
use super::run::Run;
use super::segment::Frame;
use super::segment_writer::{BatchPart, Framing};
use crate::error::{Corruption, ReadError};
use crate::records;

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
    /// Upper bound of the bytes that are alive.
    pub(super) bytes: u64,
    /// The offsets before this one are copied or discarded.
    from: u64,
}

/// Lists what to rewrite: the live data of the segments that are given up, and short runs.
pub(super) fn plan(store: &Store, victims: &Victims) -> Vec<Rewriting> {
    let mut budget = victims.join_bytes_max;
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
            plan.extend(Rewriting::new(store, &log, group.to_vec(), &state));
        }
        let joined = join(&state.runs, |run| {
            !given_up(run) && !spared.contains(&run.file)
        });
        let bytes: u64 = joined.iter().map(|run| u64::from(run.bytes)).sum();
        if bytes > 0 && bytes <= budget {
            // The old runs are dead bytes from now on.
            store.has_discarded.store(true, Ordering::Relaxed);
            budget -= bytes;
            plan.extend(Rewriting::new(store, &log, joined, &state));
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
    fn new(store: &Store, log: &Arc<Log>, runs: Vec<Run>, state: &LogState) -> Option<Self> {
        let live = |run| store.measurements.live_bytes_max(run, state);
        let bytes = runs.iter().map(live).sum();
        // The manifest drops runs whose offsets are all discarded.
        let is_used = runs.iter().any(|run| !state.discarded.covers(run.range()));
        is_used.then(|| Self {
            log: Arc::clone(log),
            runs: runs.into(),
            bytes,
            from: 0,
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
        let from = log.lock().discarded.first_gap(self.from.max(run.first));
        if from >= run.end {
            self.runs.pop_front();
            return Ok(Some(Vec::new()));
        }
        let found = store.block(log.id, run, |blocks| index::block_of(blocks, from))?;
        let malformed = ReadError::Corrupt {
            path: store.files.path(run.file),
            at: run.at.into(),
            kind: Corruption::Content,
        };
        self.from = found.next;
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
