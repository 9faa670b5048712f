//! Messages of one log outside a segment. Their bytes are frames as `segment` describes them, one
//! behind the other, without header or index.

use std::ops::Range;

use bytes::Bytes;
use millrace_types::{LogId, Offset, Wall};

use crate::store::offsets;
use crate::store::segment::{Frame, FrameHeader, Layout, SPACED_MILLIS_MAX};
use crate::store::segment_writer::{BatchPart, Framing};

/// All messages that were alive in a range of offsets at a cut. A packed batch is never cut, so its
/// frame may reach beyond the range. Neighbouring chunks of a log may be concatenated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameChunk {
    /// The log that the frames belong to.
    pub log: LogId,
    /// Offset of the first message.
    pub first: Offset,
    /// One past the offset of the last message.
    pub end: Offset,
    /// Number of messages from `first` to `end`.
    pub messages: u64,
    /// The frames. Their checksums depend on shard and log.
    pub bytes: Bytes,
}

/// Appends frames of one log to a buffer.
pub(super) struct FrameEncoder<'a> {
    pub(super) seed: u32,
    pub(super) target: &'a mut Vec<u8>,
}

impl FrameEncoder<'_> {
    /// Appends a frame as it was read.
    pub(super) fn copy(&mut self, frame: &Frame) {
        frame.header.encode(self.seed, self.target);
        self.target.extend_from_slice(&frame.content);
    }

    /// Appends a part as a frame of its own.
    pub(super) fn part(&mut self, part: &BatchPart) {
        let (layout, list) = match &part.framing {
            Framing::Packed(packing) => (Layout::Packed, packing.encode()),
            Framing::Checked | Framing::Unchecked => (Layout::Dense, Vec::new()),
        };
        self.frame(layout, part.live(), part.stored_at, &[&list, &part.records]);
    }

    /// Appends what is left of one frame that is not packed: as one frame, if the format allows it.
    pub(super) fn remains(&mut self, parts: &[BatchPart]) {
        let ranges: Vec<Range<u64>> = parts.iter().map(|part| part.range.clone()).collect();
        if let [first, _, ..] = parts
            && first.stored_at.as_millis() <= SPACED_MILLIS_MAX
            && u16::try_from(count(&ranges)).is_ok()
            && let Some(list) = offsets::encode(&ranges)
        {
            let records = parts.iter().map(|part| &*part.records);
            let content: Vec<&[u8]> = std::iter::once(&*list).chain(records).collect();
            self.frame(Layout::Spaced, &ranges, first.stored_at, &content);
        } else {
            parts.iter().for_each(|part| self.part(part));
        }
    }

    fn frame(&mut self, layout: Layout, live: &[Range<u64>], stored_at: Wall, content: &[&[u8]]) {
        let (Some(first), Some(last)) = (live.first(), live.last()) else {
            return;
        };
        let offsets = (first.start..last.end, count(live));
        let header = FrameHeader::new(layout, offsets, stored_at, content, self.seed);
        header.encode(self.seed, self.target);
        for part in content {
            self.target.extend_from_slice(part);
        }
    }
}

/// Number of offsets in these ranges.
pub(super) fn count(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}
