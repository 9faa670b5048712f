//! Counts the live bytes of each segment.
//!
//! The store knows which offsets are discarded, but not their sizes. So a run that has lost some of
//! its messages is measured: its index has the sizes of whole blocks, and blocks with both live and
//! discarded messages are read. Later discards turn the result into two bounds. The run is measured
//! again only when a decision depends on their difference.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Store;
use super::log::{Log, LogState};
use super::offsets;
use super::rewrite::live_parts;
use super::run::Run;
use super::segment::{self, FRAME_HEADER_BYTES, Frame};
use super::segment_writer::Framing;
use crate::error::ReadError;
use crate::records;

/// A read counts as at least this many bytes.
const READ_BYTES_MIN: u64 = 4 << 10;

/// Bounds of the bytes that a copy of the live messages would take.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LiveBytes {
    pub(super) min: u64,
    pub(super) max: u64,
}

/// The last measurement of each partly discarded run, by its place.
#[derive(Default)]
pub(super) struct Measurements(Mutex<BTreeMap<(u64, u32), Measured>>);

/// The live bytes of a store at one moment.
pub(super) struct Usage {
    /// By number, the segments with runs whose offsets are not all discarded.
    pub(super) segments: BTreeMap<u64, LiveBytes>,
    /// The runs whose bounds differ.
    uncertain: Vec<(Arc<Log>, Run, LiveBytes)>,
}

/// The live parts of a run: messages, and blocks that were not read.
#[derive(Clone, Copy, Debug, Default)]
struct Measured {
    /// Number of discarded offsets in the run at that time.
    discarded: u64,
    bytes: u64,
    part_bytes_max: u64,
    /// Sum of the squares of the parts' sizes.
    squares: u64,
}

impl Usage {
    /// Reads nothing from the disk.
    pub(super) fn of(store: &Store, logs: &[Arc<Log>]) -> Self {
        let (mut segments, mut uncertain) = (BTreeMap::<u64, LiveBytes>::new(), Vec::new());
        let before = std::mem::take(&mut *store.measurements.lock());
        let mut kept = BTreeMap::new();
        for log in logs {
            let state = log.lock();
            let is_used = |run: &&Run| !state.discarded.covers(run.range());
            for run in state.runs.iter().filter(is_used) {
                let measured = before.get(&run.place());
                kept.extend(measured.map(|it| (run.place(), *it)));
                let live = live_bytes(run, &state, measured);
                let segment = segments.entry(run.file).or_default();
                segment.min += live.min;
                segment.max += live.max;
                if live.min < live.max {
                    uncertain.push((Arc::clone(log), *run, live));
                }
            }
        }
        *store.measurements.lock() = kept;
        Self {
            segments,
            uncertain,
        }
    }

    pub(super) fn is_used(&self, segment: u64) -> bool {
        self.segments.contains_key(&segment)
    }

    /// Measures the runs of the segments for which it `matters`, the least known first. Stops after
    /// the run with which it has read `bytes_max`, and returns false if others are left.
    pub(super) fn measure(
        &mut self,
        store: &Store,
        bytes_max: u64,
        matters: impl Fn(u64, LiveBytes) -> bool,
    ) -> bool {
        let mut runs = std::mem::take(&mut self.uncertain);
        runs.sort_by_key(|(_, _, live)| Reverse(live.max - live.min));
        let mut read = 0;
        for (log, run, before) in runs {
            let segment = self.segments.entry(run.file).or_default();
            if !matters(run.file, *segment) {
                continue;
            }
            if read >= bytes_max {
                return false;
            }
            read += READ_BYTES_MIN;
            match Measured::read(store, &log, &run, &mut read) {
                Ok(measured) => {
                    segment.min = segment.min - before.min + measured.bytes;
                    segment.max = segment.max - before.max + measured.bytes;
                    store.measurements.lock().insert(run.place(), measured);
                }
                Err(error) => tracing::error!(%error, "a segment cannot be read; its space stays"),
            }
        }
        true
    }
}

impl Measurements {
    /// Upper bound of the live bytes of a run.
    pub(super) fn live_bytes_max(&self, run: &Run, state: &LogState) -> u64 {
        live_bytes(run, state, self.lock().get(&run.place())).max
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, u32), Measured>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn live_bytes(run: &Run, state: &LogState, measured: Option<&Measured>) -> LiveBytes {
    let (span, all) = (run.end - run.first, u64::from(run.bytes));
    let discarded = state.discarded.count_within(run.range());
    // Offsets that the run never had are discarded ones, unless thinning has forgotten them.
    let is_whole = !state.was_thinned && discarded + u64::from(run.messages) == span;
    let (min, max) = match measured {
        _ if discarded == span => (0, 0),
        Some(it) => (it.bytes.saturating_sub(it.loss_max(discarded)), it.bytes),
        None if is_whole || discarded == 0 => (all, all),
        None => (0, all),
    };
    LiveBytes { min, max }
}

impl Measured {
    /// Adds the bytes that it takes from the disk to `read`.
    fn read(store: &Store, log: &Log, run: &Run, read: &mut u64) -> Result<Self, ReadError> {
        let mut measured = Self {
            discarded: log.lock().discarded.count_within(run.range()),
            ..Self::default()
        };
        let file = store.files.open(run.file)?;
        let blocks = store.index_of(&*file, log.id, run)?.blocks;
        let gap_bytes = match store.segment_version() {
            segment::VERSION_DENSE => FRAME_HEADER_BYTES,
            _ => offsets::encoded_bytes(1),
        };
        for (number, block) in blocks.iter().enumerate() {
            let next = blocks.get(number + 1);
            let (end, end_at) = next.map_or((run.end, run.bytes), |it| (it.first, it.at));
            let bytes = u64::from(end_at - block.at);
            let discarded = log.lock().discarded.count_within(block.first..end);
            if discarded == 0 {
                measured.add(bytes);
            } else if discarded < end - block.first {
                *read += bytes;
                for frame in store.block(log.id, run, |_| number)?.frames.iter() {
                    measured.add_frame(log, frame, gap_bytes);
                }
            }
        }
        Ok(measured)
    }

    /// `gap_bytes` is the most that a copy takes for each gap between live messages.
    fn add_frame(&mut self, log: &Log, frame: &Frame, gap_bytes: usize) {
        let whole = (FRAME_HEADER_BYTES + frame.content.len()) as u64;
        let live = log.lock().discarded.gaps(frame.header.range());
        let Some(parts) = live_parts(frame, &live) else {
            return self.add(whole);
        };
        let mut overhead = FRAME_HEADER_BYTES;
        for part in &parts {
            if part.framing != Framing::Checked {
                return self.add(whole);
            }
            overhead += if parts.len() > 1 { gap_bytes } else { 0 };
            for record in records::borrowed(&part.records) {
                let bytes = records::framed_bytes(record.len()) + std::mem::take(&mut overhead);
                self.add(bytes as u64);
            }
        }
    }

    fn add(&mut self, part_bytes: u64) {
        self.bytes += part_bytes;
        self.part_bytes_max = self.part_bytes_max.max(part_bytes);
        self.squares = self.squares.saturating_add(part_bytes * part_bytes);
    }

    /// Upper bound of the bytes that have died, now that this many offsets are discarded. The
    /// second bound (Cauchy-Schwarz) is the lower one if few parts are large.
    fn loss_max(&self, discarded: u64) -> u64 {
        let parts = discarded.abs_diff(self.discarded);
        let by_largest = parts.saturating_mul(self.part_bytes_max);
        by_largest.min(parts.saturating_mul(self.squares).isqrt())
    }
}
