//! A short description of where a compacted partition has its messages, from which another node can
//! tell the lag of a reader.

use alloc::vec::Vec;

use millrace_types::Offset;
use serde::{Deserialize, Serialize};

use super::Partition;

/// Number of parts into which the milestones divide the messages, at most.
const PARTS: u64 = 64;

/// Offsets in ascending order, each with the number of messages from there to the last stable
/// offset. The last one lies behind all gaps of compaction and aborts. Empty without such gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Milestones(Vec<(Offset, u64)>);

impl Milestones {
    /// Number of messages from an offset on, interpolated between two milestones; `None` if no gap
    /// lies ahead.
    #[must_use]
    pub fn messages_from(&self, from: Offset) -> Option<u64> {
        let next = self.0.partition_point(|(offset, _)| *offset <= from);
        let (end, behind) = *self.0.get(next)?;
        let Some((start, all)) = next.checked_sub(1).map(|at| self.0[at]) else {
            return Some(behind);
        };
        let between = u128::from(all.saturating_sub(behind)) * u128::from(from.until(end));
        let between = between.div_ceil(start.until(end).max(1).into());
        Some(behind.saturating_add(u64::try_from(between).unwrap_or(u64::MAX)))
    }
}

impl Partition {
    /// The milestones of the partition. The work grows with the number of its spans.
    #[must_use]
    pub fn milestones(&self) -> Milestones {
        if self.compacted.removed == 0 {
            return Milestones::default();
        }
        let stable = self.stable_end();
        let end = self.compacted.gaps_end.min(stable);
        let (mut left, behind) = (self.count(self.first..stable), self.count(end..stable));
        let part = left.saturating_sub(behind).div_ceil(PARTS);
        let mut found: Vec<(Offset, u64)> = Vec::new();
        for (first, span) in self.spans.iter().take_while(|(first, _)| *first < end) {
            if found.last().is_none_or(|(_, last)| last - left >= part) {
                found.push((first, left));
            }
            left = left.saturating_sub(span.live);
        }
        // A reader in the gap before `end` has no more to read than one at `end`.
        let last = self.spans.end_below(end).filter(|last| *last < end);
        found.extend(last.map(|last| (last, behind)));
        found.push((end, behind));
        Milestones(found)
    }
}
