//! Messages of a source for its mirror, and the check of their shape.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, LogId, Offset, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::SourceMark;
use crate::command::BatchHeader;
use crate::log::check_batch;
use crate::refusal;

/// Upper bound of the records and packed batches in one append, and of its skips.
pub const MIRROR_RUNS_MAX: usize = BATCH_MESSAGES_MAX as usize;
/// Leaves room for jumps below the highest offset that Kafka's clients can count.
const OFFSET_MAX: Offset = Offset::new(1 << 62);

/// All that a source's log has at the offsets `from..to`. The records of the runs follow each other
/// in the entry's data, which has at most `BATCH_BYTES_MAX` bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorAppend {
    /// The mirror's log.
    pub log: LogId,
    /// The link's epoch.
    pub epoch: u64,
    /// The source's log.
    pub source: SourceMark,
    /// The mirror's end before.
    pub from: Offset,
    /// Its end afterwards. It may equal `from`, and is never inside a packed batch of `runs`.
    pub to: Offset,
    /// From `Partition::skips_within`. Other offsets without a message are gaps, or lost if they
    /// lie below `SourceMark::first`.
    pub skips: Vec<Range<Offset>>,
    /// In ascending order.
    pub runs: Vec<MirrorRun>,
}

/// Neighbouring messages that were stored at the same time, or one packed batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorRun {
    /// Offset of the first record. A packed batch may begin below `MirrorAppend::from`.
    pub first: Offset,
    /// When the source stored them.
    pub stored_at: Wall,
    /// For a queue, the marks are those of `Queue::mark_of`.
    #[serde(with = "crate::codec::complete")]
    pub batch: BatchHeader,
    /// The offsets of a packed batch that still have messages; empty for other runs.
    pub live: Vec<Range<Offset>>,
}

impl MirrorRun {
    /// The offsets of all records.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.first..self.first.plus(self.batch.count.into())
    }

    /// The offsets that have messages.
    pub fn messages(&self) -> impl Iterator<Item = Range<Offset>> {
        let all = self.live.is_empty().then(|| self.offsets());
        self.live.iter().cloned().chain(all)
    }
}

impl MirrorAppend {
    /// Checks all that needs neither the records nor the mirror.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    pub fn check(&self) -> Result<(), Refusal> {
        let wrong = |what: &str| Err(refusal::invalid(format!("the source has sent {what}")));
        let (mut bytes, mut records) = (0_u64, 0_usize);
        for run in &self.runs {
            check_batch(&run.batch)?;
            if run.batch.is_packed == run.live.is_empty()
                || !ascend_within(run.messages(), &run.offsets())
            {
                return wrong("messages that are not in their batch");
            }
            bytes += run.batch.bytes;
            records += if run.batch.is_packed {
                1
            } else {
                run.batch.count as usize
            };
        }
        if bytes > u64::from(BATCH_BYTES_MAX) || records.max(self.skips.len()) > MIRROR_RUNS_MAX {
            return wrong("more than fits into one batch");
        }
        let (all, runs) = (self.from..self.to, self.runs.iter());
        let mut taken = Vec::from_iter(runs.clone().flat_map(MirrorRun::messages));
        taken.extend(self.skips.iter().cloned());
        taken.sort_by_key(|range| range.start);
        let is_ordered = ascend_within(runs.map(MirrorRun::offsets), &(Offset::default()..self.to))
            && ascend_within(self.skips.iter().cloned(), &all)
            && ascend_within(taken.into_iter(), &all);
        match is_ordered && self.to <= OFFSET_MAX {
            true => Ok(()),
            false => wrong("offsets that are out of order or out of range"),
        }
    }
}

/// True if no range is empty, and they follow each other within `all`.
pub(super) fn ascend_within(
    mut ranges: impl Iterator<Item = Range<Offset>>,
    all: &Range<Offset>,
) -> bool {
    let follow = |end, it: Range<Offset>| (end <= it.start && !it.is_empty()).then_some(it.end);
    ranges
        .try_fold(all.start, follow)
        .is_some_and(|end| end <= all.end)
}
