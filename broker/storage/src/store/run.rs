//! The place of neighbouring frames of one log in a segment.

use std::ops::Range;

use millrace_types::Wall;
use serde::{Deserialize, Serialize};

/// Neighbouring frames of one log in one segment, with an index behind them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// Number of the segment.
    pub(crate) file: u64,
    /// First offset in the run.
    pub(crate) first: u64,
    /// One past the last offset. Messages that were discarded before the run was written are
    /// missing.
    pub(crate) end: u64,
    /// Time at which the first message was stored.
    pub(crate) oldest: Wall,
    /// Place of the first frame in the segment's file.
    pub(crate) at: u32,
    /// Size of the frames.
    pub(crate) bytes: u32,
    /// Size of the index behind the frames; 0 if the run is too short to need one.
    pub(crate) index_bytes: u32,
    /// Number of messages in the run.
    pub(crate) messages: u32,
}

impl Run {
    pub(crate) fn range(&self) -> Range<u64> {
        self.first..self.end
    }

    /// Segment and place of the run. No other run ever has the same.
    pub(crate) fn place(&self) -> (u64, u32) {
        (self.file, self.at)
    }

    /// Where the run ends in the segment's file, its index included.
    pub(crate) fn bytes_end(&self) -> u64 {
        u64::from(self.at) + u64::from(self.bytes) + u64::from(self.index_bytes)
    }

    /// True if some offsets of its range have no message in the run.
    pub(crate) fn has_holes(&self) -> bool {
        u64::from(self.messages) != self.end - self.first
    }

    /// True if the numbers are consistent, on which other code relies.
    pub(crate) fn is_sound(&self) -> bool {
        let messages = u64::from(self.messages);
        self.first < self.end && messages > 0 && messages <= self.end - self.first && self.bytes > 0
    }
}
