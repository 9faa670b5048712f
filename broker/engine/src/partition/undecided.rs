//! The messages of open transactions, and the last stable offset, below which there are none.
//! Readers, bindings and compaction stop there. An abort leaves a gap in the offsets. Retention may
//! pass an open transaction, whose ranges then lie below the first offset.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, mutant};
use serde::{Deserialize, Serialize};

use super::Partition;
use crate::outcome::{BodyChange, Effect};
use crate::shard::Changes;
use crate::transaction::{Decision, Ticket};

/// Neighbouring messages of one open transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenRange {
    end: Offset,
    ticket: Ticket,
}

impl OpenRange {
    /// True if the range has some of these offsets, but not all. It begins at `first`, which is
    /// below their end.
    pub(super) fn splits(&self, first: Offset, offsets: &Range<Offset>) -> bool {
        offsets.start < self.end && (offsets.start < first || self.end < offsets.end)
    }
}

impl Partition {
    /// The last stable offset: that of the first undecided message, or else the end.
    #[must_use]
    #[inline]
    pub fn stable_end(&self) -> Offset {
        self.first_undecided().unwrap_or(self.end)
    }

    /// The offset at which a reader starts that wants only messages which it cannot read yet.
    #[must_use]
    pub fn stable_next(&self) -> Offset {
        self.first_undecided().unwrap_or_else(|| self.next())
    }

    #[inline]
    fn first_undecided(&self) -> Option<Offset> {
        Some(self.undecided.first_key()?.max(self.first))
    }

    /// One past the last message below the last stable offset; `None` if there is no such message.
    #[must_use]
    pub fn live_end(&self) -> Option<Offset> {
        self.spans.end_below(self.stable_end())
    }

    /// True if these offsets are not trimmed, and certainly have no message.
    #[must_use]
    pub fn is_gap(&self, offsets: &Range<Offset>) -> bool {
        let last = self.spans.end_below(offsets.end);
        (self.first <= offsets.start && offsets.end <= self.end)
            && last.is_none_or(|end| end <= offsets.start)
    }

    /// The first offset of each open transaction.
    #[must_use]
    pub fn open_transactions(&self) -> BTreeMap<Ticket, Offset> {
        let mut found = BTreeMap::new();
        for (first, range) in self.undecided.iter() {
            found.entry(range.ticket).or_insert(self.first.max(*first));
        }
        found
    }

    /// Marks the last batch as undecided. False if it continues a range, and does not begin one.
    pub(crate) fn add_undecided(&mut self, ticket: Ticket, offsets: &Range<Offset>) -> bool {
        let end = offsets.end;
        if let Some((_, last)) = self.undecided.last_mut()
            && (last.ticket, last.end) == (ticket, offsets.start)
        {
            last.end = end;
            return false;
        }
        self.undecided
            .insert(offsets.start, OpenRange { end, ticket });
        true
    }

    /// Commits or aborts the ranges that begin at these offsets, which ascend.
    pub(crate) fn finish_undecided(
        &mut self,
        firsts: &[Offset],
        decision: Decision,
        changes: &mut Changes,
    ) {
        let remove = |first: &Offset| Some(*first..self.undecided.remove(first)?.end);
        let offsets: Vec<Range<Offset>> = firsts.iter().filter_map(remove).collect();
        let (log, end) = (self.log, self.stable_end());
        if decision == Decision::Abort {
            self.abort_runs(offsets, changes);
        }
        changes.effects.push(Effect::Appended { log, end });
    }

    /// Removes the messages of an aborted transaction at these offsets, as far as they are kept.
    pub(crate) fn abort_runs(&mut self, mut offsets: Vec<Range<Offset>>, changes: &mut Changes) {
        offsets.retain_mut(|range| {
            range.start = range.start.max(self.first);
            range.start < range.end
        });
        offsets.iter().for_each(|range| self.remove_aborted(range));
        let log = self.log;
        changes.bodies.push(BodyChange::Thin { log, offsets });
    }

    /// The offset at which compaction stops, and one past the message that it never removes.
    pub(super) fn compactable_end(&self) -> Offset {
        match mutant!(CompactionPassesStableEnd) {
            true => self.end,
            false => self.live_end().unwrap_or(self.first),
        }
    }

    /// About the bytes of the messages from an offset on.
    pub(super) fn bytes_from(&self, from: Offset) -> u64 {
        let spans = self.spans.from(from);
        let bytes = spans.map(|(first, it)| it.bytes_of(from.until(first.plus(it.width))));
        bytes.sum()
    }

    /// True if the open ranges are in order and end within the partition.
    pub(super) fn are_undecided_sound(&self) -> bool {
        let bounds = self.undecided.iter().flat_map(|(at, it)| [*at, it.end]);
        bounds.chain([self.end]).is_sorted()
    }

    fn remove_aborted(&mut self, offsets: &Range<Offset>) {
        let oldest = self.spans.iter().next();
        let is_in_oldest = oldest.is_some_and(|(first, it)| offsets.start < first.plus(it.width));
        let state = &mut self.compacted;
        if state.is_uncounted && is_in_oldest {
            // A count of the oldest span that is under way would subtract these messages again.
            state.steps = state.steps.saturating_add(1);
        }
        state.removed += self.spans.cut(offsets);
        state.gaps_end = state.gaps_end.max(offsets.end);
    }
}
