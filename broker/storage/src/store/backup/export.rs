//! Reads the messages that were alive at a cut, whatever has happened to them since.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::Offset;

use super::chunk::{FrameChunk, FrameEncoder, count};
use super::outline::{LogOutline, LogRange, ShardOutline};
use super::spool::{Spool, SpooledBlock};
use crate::error::{Corruption, ReadError};
use crate::store::run::Run;
use crate::store::segment::{self, Frame};
use crate::store::{Pin, Store, index, rewrite};

/// A chunk ends with the frame that reaches this size. A later backup keeps or drops it as a whole.
const CHUNK_BYTES: u64 = 1 << 20;

/// A shard as it was at a cut. Keeps the segments that it needs on the disk; dropping it may remove
/// some, and blocks on the disk then.
pub struct CutExport {
    pub(super) store: Arc<Store>,
    pub(super) outline: ShardOutline,
    pub(super) state: Bytes,
    /// One for each log of the outline.
    pub(super) places: Vec<LogPlaces>,
    pub(super) spool: Spool,
    pub(super) _pin: Option<Pin>,
}

/// Where the frames of a log are. The blocks follow the runs.
pub(super) struct LogPlaces {
    pub(super) runs: Vec<Run>,
    pub(super) blocks: Vec<SpooledBlock>,
}

/// The result of `CutExport::read`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CutRead {
    /// In the order of the ranges, each within its range and of about 1 MiB at most.
    pub chunks: Vec<FrameChunk>,
    /// Number of the first ranges that were read to their end.
    pub finished: usize,
    /// Where to go on in the next range, if a part of it was read.
    pub resume: Option<Offset>,
}

impl CutRead {
    /// Takes what was read off the ranges that were asked for.
    pub fn advance(&self, ranges: &mut VecDeque<LogRange>) {
        ranges.drain(..self.finished.min(ranges.len()));
        if let (Some(next), Some(resume)) = (ranges.front_mut(), self.resume) {
            next.offsets.start = resume;
        }
    }
}

impl CutExport {
    /// The messages that were alive at the cut.
    #[must_use]
    pub const fn outline(&self) -> &ShardOutline {
        &self.outline
    }

    /// The encoded state of the engine.
    #[must_use]
    pub fn state(&self) -> Bytes {
        self.state.clone()
    }

    /// Reads and verifies the live messages of these ranges, up to the frame that reaches
    /// `bytes_max`, and at least one frame. Blocks on the disk.
    ///
    /// # Errors
    /// If the stored data is damaged or cannot be read.
    pub fn read(&self, ranges: &[LogRange], bytes_max: u64) -> Result<CutRead, ReadError> {
        let (mut read, mut left) = (CutRead::default(), bytes_max.max(1));
        for range in ranges {
            let mut rest = range.offsets.start.get()..range.offsets.end.get();
            let position = self.outline.position(range.log);
            while let Some(at) = position
                && let Some(live) = self.outline.logs[at].live.parts(rest.clone()).next()
            {
                if left == 0 {
                    let is_begun = rest.start > range.offsets.start.get();
                    read.resume = is_begun.then_some(Offset::new(live.start));
                    return Ok(read);
                }
                let chunk = self.chunk(at, live.start..rest.end, left.min(CHUNK_BYTES))?;
                left = left.saturating_sub(chunk.bytes.len() as u64);
                rest.start = chunk.end.get();
                read.chunks.push(chunk);
            }
            read.finished += 1;
        }
        Ok(read)
    }

    /// The next chunk of the log at this position. `range` begins with a live offset.
    fn chunk(
        &self,
        position: usize,
        range: Range<u64>,
        bytes_max: u64,
    ) -> Result<FrameChunk, ReadError> {
        let log = &self.outline.logs[position];
        let seed = segment::seed(self.outline.shard, log.log);
        let (mut bytes, mut end, mut messages) = (Vec::new(), range.start, 0);
        let mut frames: Arc<[Frame]> = Arc::default();
        while (bytes.len() as u64) < bytes_max
            && let Some(Range { start, .. }) = log.live.parts(end..range.end).next()
        {
            if frames
                .last()
                .is_none_or(|it| it.header.range().end <= start)
            {
                frames = self.block(position, start)?;
            }
            let malformed = || self.malformed(position, start);
            let frame = frames.get(frames.partition_point(|it| it.header.range().end <= start));
            let frame = frame.ok_or_else(malformed)?;
            let wanted = start..frame.header.range().end.min(range.end);
            let live: Vec<Range<u64>> = log.live.parts(wanted).collect();
            if count(&frame.offsets.within(&live)) != count(&live) {
                return Err(malformed());
            }
            end = live.last().ok_or_else(malformed)?.end;
            messages += count(&live);
            let live = self.exported(log, live);
            let target = &mut bytes;
            let mut encoder = FrameEncoder { seed, target };
            if frame.packed.is_some() || count(&live) == count(frame.offsets.ranges()) {
                encoder.copy(frame);
            } else {
                encoder.remains(&rewrite::live_parts(frame, &live).ok_or_else(malformed)?);
            }
        }
        Ok(FrameChunk {
            log: log.log,
            first: Offset::new(range.start),
            end: Offset::new(end),
            messages,
            bytes: bytes.into_boxed_slice().into(),
        })
    }

    /// The offsets to export of those that were alive at the cut: all of them.
    fn exported(&self, log: &LogOutline, live: Vec<Range<u64>>) -> Vec<Range<u64>> {
        if millrace_types::mutant!(SettledAfterCutOmitted) {
            let now = self.store.log(log.log);
            let left = |range| Some(now.as_ref()?.lock().discarded.gaps(range));
            return live.into_iter().filter_map(left).flatten().collect();
        }
        live
    }

    /// The frames around a live offset.
    fn block(&self, position: usize, offset: u64) -> Result<Arc<[Frame]>, ReadError> {
        let (log, places) = (self.outline.logs[position].log, &self.places[position]);
        if let Some(run) = places.run(offset) {
            let which = |blocks: &[index::Block]| index::block_of(blocks, offset);
            return Ok(self.store.block(log, run, which)?.frames);
        }
        let block = places.block(offset);
        let block = block.ok_or_else(|| self.malformed(position, offset))?;
        let seed = segment::seed(self.outline.shard, log);
        Ok(self.spool.read(seed, block)?.into())
    }

    /// The frames around this offset are not what their run or block says.
    fn malformed(&self, position: usize, offset: u64) -> ReadError {
        let places = &self.places[position];
        let (path, at) = if let Some(run) = places.run(offset) {
            (self.store.files.path(run.file), run.at.into())
        } else {
            let at = places.block(offset).map_or(0, |block| block.place.start);
            (self.spool.path().into(), at)
        };
        let kind = Corruption::Content;
        ReadError::Corrupt { path, at, kind }
    }
}

impl LogPlaces {
    fn run(&self, offset: u64) -> Option<&Run> {
        let runs = &self.runs;
        runs.get(runs.partition_point(|run| run.end <= offset))
    }

    fn block(&self, offset: u64) -> Option<&SpooledBlock> {
        let blocks = &self.blocks;
        blocks.get(blocks.partition_point(|block| block.end <= offset))
    }
}
