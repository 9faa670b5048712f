//! A cut between the worker and its export. Copies the places of the bodies, moves those in memory
//! to the disk, and finds out which offsets are alive.
//!
//! The store forgets the gaps that compaction makes, and only the frames say which offsets are
//! left. Runs with gaps are therefore read; all others are not.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use millrace_types::{LogIndex, Offset, Term};

use super::capture::{Capture, CapturedLog};
use super::chunk::count;
use super::export::{CutExport, LogPlaces};
use super::live_offsets::OffsetsCollector;
use super::outline::{LogOutline, ShardOutline, share};
use super::spool::{Spool, SpooledBlock};
use crate::checkpointer::EncodeSnapshot;
use crate::error::{Corruption, ReadError};
use crate::store::log::BodyBatch;
use crate::store::packed::Packing;
use crate::store::run::Run;
use crate::store::segment_writer::{BatchPart, Framing};
use crate::store::{Pin, Store, index, segment};

/// Approximate number of bytes that one step reads or writes.
const STEP_BYTES: u64 = 8 << 20;

/// The state and the bodies of a shard after one entry. Until it is exported it keeps bodies in
/// memory and all segments on disk. Dropping it may block on the disk.
pub struct FrozenCut {
    store: Arc<Store>,
    /// The lock only makes the cut `Sync`.
    state: Mutex<EncodeSnapshot>,
    /// `None` after the first step.
    capture: Option<Capture>,
    pin: Option<Pin>,
    spool: Spool,
    /// The logs that are not in the outline yet.
    waiting: VecDeque<WaitingLog>,
    /// Number of the first logs in `waiting` that are known to have nothing in memory.
    spooled: usize,
    scan: LogScan,
    outline: ShardOutline,
    places: Vec<LogPlaces>,
}

struct WaitingLog {
    captured: CapturedLog,
    blocks: Vec<SpooledBlock>,
    /// The live offsets in `blocks`.
    spooled: Vec<Range<u64>>,
}

/// How far the runs of the first waiting log have been examined.
#[derive(Default)]
struct LogScan {
    run: usize,
    offset: u64,
    live: OffsetsCollector,
    bytes: u64,
}

impl Store {
    /// Freezes the bodies as they are now, after the entry `index`. The worker calls it between two
    /// entries; it takes constant time and no disk access.
    ///
    /// The store must have been opened before that entry was proposed. A checkpoint or snapshot
    /// lacks the bodies that entries behind its own index have discarded.
    #[must_use]
    pub fn freeze(
        self: &Arc<Self>,
        index: LogIndex,
        term: Term,
        state: EncodeSnapshot,
    ) -> FrozenCut {
        let capture = Capture::begin(self);
        FrozenCut {
            store: Arc::clone(self),
            state: Mutex::new(state),
            spool: Spool::new(self, capture.number),
            capture: Some(capture),
            pin: None,
            waiting: VecDeque::new(),
            spooled: 0,
            scan: LogScan::default(),
            outline: ShardOutline {
                shard: self.shard,
                index,
                term,
                logs: Vec::new(),
            },
            places: Vec::new(),
        }
    }
}

impl FrozenCut {
    /// Does a part of the work of `export`: a few MiB. True when nothing is left but to encode the
    /// state. Blocks on the disk.
    ///
    /// # Errors
    /// If stored data is damaged, or the disk is full or fails. The cut has to be dropped then.
    pub fn step(&mut self) -> Result<bool, ReadError> {
        if let Some(capture) = self.capture.take() {
            let (logs, pin) = capture.finish();
            self.pin = Some(pin);
            self.waiting = logs.into_iter().map(WaitingLog::new).collect();
        }
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            if let Some(log) = self.waiting.get_mut(self.spooled) {
                match log.captured.batches.pop_front() {
                    Some(batch) => bytes += log.spool(&self.store, &batch, &mut self.spool)?,
                    None => self.spooled += 1,
                }
            } else if let Some(log) = self.waiting.front() {
                match log.captured.runs.get(self.scan.run) {
                    Some(run) => bytes += self.scan.advance(&self.store, &log.captured, run)?,
                    None => self.finish_log(),
                }
            } else {
                self.spool.finish()?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes the cut readable, and frees the memory that it has kept. Blocks on the disk.
    ///
    /// # Errors
    /// If stored data is damaged, or the disk is full or fails.
    pub fn export(mut self) -> Result<CutExport, ReadError> {
        while !self.step()? {}
        let encode = self.state.into_inner();
        Ok(CutExport {
            state: encode.unwrap_or_else(PoisonError::into_inner)(),
            store: self.store,
            outline: self.outline,
            places: self.places,
            spool: self.spool,
            _pin: self.pin,
        })
    }

    fn finish_log(&mut self) {
        let Some(log) = self.waiting.pop_front() else {
            return;
        };
        self.spooled -= 1;
        let mut scan = std::mem::take(&mut self.scan);
        log.spooled.into_iter().for_each(|it| scan.live.push(it));
        let live = scan.live.finish();
        if live.messages() == 0 {
            return;
        }
        let (captured, blocks) = (log.captured, log.blocks);
        let spooled = blocks.iter().map(|it| it.place.end - it.place.start);
        self.outline.logs.push(LogOutline {
            log: captured.log,
            end: Offset::new(captured.end),
            live,
            bytes: scan.bytes + spooled.sum::<u64>(),
            is_thinned: captured.is_thinned,
        });
        let runs = captured.runs;
        self.places.push(LogPlaces { runs, blocks });
    }
}

impl WaitingLog {
    const fn new(captured: CapturedLog) -> Self {
        Self {
            captured,
            blocks: Vec::new(),
            spooled: Vec::new(),
        }
    }

    /// Writes the live messages of a batch, and returns the size of the batch.
    fn spool(
        &mut self,
        store: &Store,
        batch: &BodyBatch,
        spool: &mut Spool,
    ) -> Result<u64, ReadError> {
        let live: Vec<Range<u64>> = self.captured.undiscarded(batch.range()).collect();
        let parts = parts_of(batch, &live).ok_or_else(|| ReadError::Corrupt {
            path: store.files.directory().into(),
            at: 0,
            kind: Corruption::Content,
        })?;
        let seed = segment::seed(store.shard, self.captured.log);
        for part in parts.into_iter().flat_map(BatchPart::frames) {
            spool.push(seed, &part, &mut self.blocks)?;
        }
        self.spooled.extend(live);
        Ok(batch.memory_bytes())
    }
}

impl LogScan {
    /// Examines a run without gaps, or the next block of another one. Returns the bytes read.
    fn advance(&mut self, store: &Store, log: &CapturedLog, run: &Run) -> Result<u64, ReadError> {
        let rest = self.offset.max(run.first)..run.end;
        let (mut read, mut live) = (0, Vec::new());
        self.offset = run.end;
        if u64::from(run.messages) == run.end - run.first {
            live.extend(log.undiscarded(rest));
        } else if let Some(Range { start, .. }) = log.undiscarded(rest).next() {
            let block = store.block(log.log, run, |blocks| index::block_of(blocks, start))?;
            for frame in block.frames.iter() {
                let range = frame.header.first.max(start)..frame.header.range().end;
                let undiscarded: Vec<_> = log.undiscarded(range).collect();
                live.extend(frame.offsets.within(&undiscarded));
                read += segment::FRAME_HEADER_BYTES as u64 + u64::from(frame.header.length);
            }
            self.offset = block.next;
        }
        self.bytes += share(run.bytes.into(), count(&live), run.messages.into());
        live.into_iter().for_each(|range| self.live.push(range));
        self.run += usize::from(self.offset >= run.end);
        Ok(read)
    }
}

/// The parts of a batch that have these offsets; `None` if its records cannot be split.
fn parts_of(batch: &BodyBatch, live: &[Range<u64>]) -> Option<Vec<BatchPart>> {
    if batch.is_packed {
        let (all, live) = (batch.range(), live.to_vec());
        let part = Packing { all, live }.part(batch.stored_at, batch.records.clone());
        return Some(Vec::from_iter(part));
    }
    let part = |range: &Range<u64>| {
        Some(BatchPart {
            range: range.clone(),
            stored_at: batch.stored_at,
            records: batch.slice(range.clone()).ok()?,
            framing: Framing::Unchecked,
            origin: None,
        })
    };
    live.iter().map(part).collect()
}
