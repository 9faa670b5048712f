//! Removes all messages that were never delivered in one step, however many of them are set aside.
//! One by one, millions of delayed messages would occupy their shard for many seconds.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{IN_FLIGHT_MAX, Offset};

use super::Ledger;
use crate::chunks::ChunkSet;

/// Upper bound of the touched messages beside which the others are removed in one step. The work is
/// proportional to their number.
const TOUCHED_MAX: usize = IN_FLIGHT_MAX as usize;

impl Ledger {
    /// Removes all messages that are plain or aside, and returns ranges that cover them and no
    /// touched message. Does nothing if no message is aside or too many are touched.
    pub(crate) fn discard_untouched(&mut self) -> Vec<Range<Offset>> {
        let is_quick = self.exceptions.len() <= TOUCHED_MAX;
        let Some(aside) = self.aside.take_if(|_| is_quick) else {
            return Vec::new();
        };
        let touched: Vec<Offset> = self.exceptions.keys().copied().collect();
        let first = self.spans.iter().next().map(|(first, _)| first);
        let starts = touched.iter().map(|offset| offset.plus(1));
        let starts = [first.unwrap_or(self.end)].into_iter().chain(starts);
        let ends = touched.iter().copied().chain([self.end]);
        let gaps = starts.zip(ends).map(|(start, end)| start..end);
        let gaps = gaps.filter(|gap| !gap.is_empty()).collect();

        self.spans.keep_only(&touched);
        let groups = touched
            .iter()
            .filter_map(|at| Some((*at, self.group_of(*at)?)));
        self.groups = groups.collect();
        self.next = self.end;
        self.index.heads = ChunkSet::new();
        self.index
            .busy
            .iter_mut()
            .for_each(|(_, it)| it.next = None);
        (self.index.joined, self.index.joined_heads) = Default::default();
        for offset in touched {
            if let Some(expiry) = aside.expiries.get(offset) {
                let kept = self.aside.get_or_insert_default();
                kept.expiries.add(offset, expiry.at, 0);
            }
            if let Some(expiry) = aside.overdue.get(offset) {
                let kept = self.aside.get_or_insert_default();
                kept.overdue.add(offset, expiry.at, 0);
            }
            if let Some(due) = aside.ripened.get(offset) {
                let kept = self.aside.get_or_insert_default();
                kept.ripened.add(offset, due.at, 0);
            }
        }
        gaps
    }
}
