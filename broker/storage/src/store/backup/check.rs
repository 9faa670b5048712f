//! Decides whether chunks make up the shard that an outline describes. Verifies every frame, and
//! takes each live message from the first chunk that has it. No input makes it panic.

use std::ops::Range;
use std::path::{Path, PathBuf};

use millrace_types::{LogId, Offset, ShardId};
use thiserror::Error;

use super::chunk::{FrameChunk, count};
use super::{LiveOffsets, ShardOutline};
use crate::error::{Corruption, DiskFailure, ReadError};
use crate::range_set::RangeSet;
use crate::store::packed::Packing;
use crate::store::rewrite;
use crate::store::segment::{self, FRAME_BYTES_MAX, FRAME_OFFSETS_MAX, Frame};
use crate::store::segment_writer::BatchPart;

/// Why a shard cannot be built from an outline and chunks.
#[derive(Debug, Error)]
pub enum BuildError {
    /// The outline contradicts itself.
    #[error("the list of the messages of shard {shard} is not valid")]
    Outline {
        /// The shard that the outline names.
        shard: ShardId,
    },
    /// A frame is damaged, or belongs to another shard or log.
    #[error("the messages of log {log} from offset {first} on are corrupt: {kind}")]
    Corrupt {
        /// The log of the chunk.
        log: LogId,
        /// First offset of the chunk.
        first: Offset,
        /// Kind of the damage.
        kind: Corruption,
    },
    /// No chunk had a message that is alive.
    #[error("the message at offset {offset} of log {log} is missing")]
    Missing {
        /// The log that lacks a message.
        log: LogId,
        /// Its first offset that is missing.
        offset: Offset,
    },
    /// The data directory has files of the shard already. Nothing was changed.
    #[error("{path} is not empty")]
    Occupied {
        /// The directory with these files.
        path: PathBuf,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskFailure),
}

/// Makes the checks of `ShardBuilder` without writing anything.
pub struct ShardCheck {
    pub(super) outline: ShardOutline,
    /// For each log of the outline, the offsets that need no message any more.
    done: Vec<RangeSet>,
}

/// Live messages that no earlier chunk had.
pub(super) struct NewPart {
    pub(super) part: BatchPart,
    /// The next live offset behind them; `u64::MAX` if there is none.
    pub(super) next: u64,
}

impl ShardCheck {
    /// Begins to check the chunks of a shard.
    ///
    /// # Errors
    /// If the outline is not sound.
    pub fn new(outline: ShardOutline) -> Result<Self, BuildError> {
        if !outline.is_sound() {
            let shard = outline.shard;
            return Err(BuildError::Outline { shard });
        }
        let before_first = |live: &LiveOffsets| {
            let mut done = RangeSet::default();
            done.insert(0..live.span().start.get());
            done
        };
        let done = outline.logs.iter().map(|log| before_first(&log.live));
        let done = done.collect();
        Ok(Self { outline, done })
    }

    /// Verifies a chunk. Chunks may come in any order, overlap, and have messages that are dead.
    ///
    /// # Errors
    /// If a frame is damaged.
    pub fn add(&mut self, chunk: &FrameChunk) -> Result<(), BuildError> {
        self.take(chunk).map(drop)
    }

    /// Checks that nothing is missing.
    ///
    /// # Errors
    /// If no chunk had one of the live messages.
    pub fn finish(&self) -> Result<(), BuildError> {
        for (log, done) in self.outline.logs.iter().zip(&self.done) {
            if let Some(offset) = log.live.next(done.first_gap(0)) {
                let (log, offset) = (log.log, Offset::new(offset));
                return Err(BuildError::Missing { log, offset });
            }
        }
        Ok(())
    }

    /// As `add`. Returns the messages that are new, in the order of the frames.
    pub(super) fn take(&mut self, chunk: &FrameChunk) -> Result<Vec<NewPart>, BuildError> {
        let (log, first) = (chunk.log, chunk.first);
        let corrupt = |kind| BuildError::Corrupt { log, first, kind };
        let seed = segment::seed(self.outline.shard, log);
        let frames = segment::frames(chunk.bytes.clone(), Path::new(""), 0, seed);
        let frames = frames.map_err(|error| match error {
            ReadError::Corrupt { kind, .. } => corrupt(kind),
            _ => corrupt(Corruption::Content),
        })?;
        let Some(position) = self.outline.position(log) else {
            return Ok(Vec::new());
        };
        let (live, done) = (&self.outline.logs[position].live, &mut self.done[position]);
        let mut found = Vec::new();
        for frame in &frames {
            let parts = new_parts(frame, live, done);
            for part in parts.ok_or_else(|| corrupt(Corruption::Content))? {
                let next = live.next(part.range.end).unwrap_or(u64::MAX);
                done.insert(part.range.start..next);
                found.push(NewPart { part, next });
            }
        }
        Ok(found)
    }
}

/// The live messages of a frame that are not done yet; `None` if the frame is not valid.
fn new_parts(frame: &Frame, live: &LiveOffsets, done: &RangeSet) -> Option<Vec<BatchPart>> {
    let range = frame.packed.clone().unwrap_or_else(|| frame.header.range());
    if range.end - range.start > FRAME_OFFSETS_MAX {
        return None;
    }
    let gaps = done.gaps(range.clone()).into_iter();
    let wanted: Vec<Range<u64>> = gaps.flat_map(|gap| live.parts(gap)).collect();
    if frame.packed.is_none() || wanted.is_empty() {
        return rewrite::live_parts(frame, &wanted);
    }
    // A packed batch has all its messages, whichever its frame lists. A reader expects one frame
    // for it, so it is taken for all that are alive, or not at all.
    let is_whole = count(&wanted) == live.count(super::live_offsets::typed(range.clone()));
    let packing = Packing {
        all: range,
        live: wanted,
    };
    let fits = packing.encode().len() + frame.records.len() <= FRAME_BYTES_MAX as usize;
    let part = packing.part(frame.header.stored_at, frame.records.clone());
    (is_whole && fits).then(|| Vec::from_iter(part))
}
