//! Offsets that a partition skips. After a restore, new messages must not get offsets that lost
//! messages had: a reader that has saved such an offset would skip the new messages, as if it had
//! read them.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::Offset;
use serde::{Deserialize, Serialize};

/// Ranges of offsets without messages, in ascending order: one for each restore. The last one
/// begins at the end of the partition until the next message is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Skips(Vec<Range<Offset>>);

impl Skips {
    /// Skips all offsets from `end`, the end of the partition, to `next`.
    pub(crate) fn skip(&mut self, end: Offset, next: Offset) {
        if next <= self.next(end) {
            return;
        }
        match self.0.last_mut() {
            Some(last) if last.end > end => last.end = next,
            _ => self.0.push(end..next),
        }
    }

    /// The offset of the next message in a partition that ends at `end`.
    pub(crate) fn next(&self, end: Offset) -> Offset {
        self.0.last().map_or(end, |last| last.end.max(end))
    }

    /// The end of the last skipped range that has one of these offsets.
    pub(crate) fn lost_until(&self, offsets: &Range<Offset>) -> Option<Offset> {
        let overlaps = |skip: &&Range<Offset>| skip.start < offsets.end && offsets.start < skip.end;
        let lost = self.0.iter().rfind(overlaps);
        lost.filter(|_| !offsets.is_empty()).map(|skip| skip.end)
    }

    /// The start of the skipped offsets just below `offset`; `offset` itself if there are none.
    pub(crate) fn start_before(&self, offset: Offset) -> Offset {
        let reaching = self.0.iter().find(|skip| skip.end >= offset);
        reaching.map_or(offset, |skip| skip.start.min(offset))
    }

    /// The first skipped offset from `from` on.
    pub(crate) fn next_loss(&self, from: Offset) -> Option<Offset> {
        let lost = self.0.iter().find(|skip| skip.end > from);
        lost.map(|skip| skip.start.max(from))
    }

    /// The skipped parts of a range.
    pub(crate) fn within(&self, offsets: &Range<Offset>) -> impl Iterator<Item = Range<Offset>> {
        let parts = self
            .0
            .iter()
            .map(|it| it.start.max(offsets.start)..it.end.min(offsets.end));
        parts.filter(|part| !part.is_empty())
    }

    pub(crate) fn forget_below(&mut self, first: Offset) {
        self.0.retain(|skip| skip.end >= first);
    }

    /// Number of offsets in a range that are not skipped.
    pub(crate) fn count(&self, offsets: &Range<Offset>) -> u64 {
        let within = |skip: &Range<Offset>| {
            let start = skip.start.max(offsets.start);
            start.until(skip.end.min(offsets.end))
        };
        let skipped: u64 = self.0.iter().map(within).sum();
        offsets.start.until(offsets.end).saturating_sub(skipped)
    }

    /// The offset that lies `count` messages after `from`.
    pub(crate) fn advance(&self, from: Offset, count: u64) -> Offset {
        let (mut at, mut left) = (from, count);
        for skip in self.0.iter().filter(|skip| skip.end > from) {
            let before = at.until(skip.start);
            if left < before {
                break;
            }
            left -= before;
            at = skip.end.max(at);
        }
        at.plus(left)
    }

    /// Whether the ranges are in order and fit a partition that ends at `end`.
    pub(crate) fn are_sound(&self, end: Offset) -> bool {
        let last = self.0.len().saturating_sub(1);
        let ascend = self.0.windows(2).all(|pair| pair[0].end < pair[1].start);
        let fits = |(place, skip): (usize, &Range<Offset>)| {
            let is_next = place == last && skip.start == end;
            skip.start < skip.end && (skip.end <= end || is_next)
        };
        ascend && self.0.iter().enumerate().all(fits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(offset: u64) -> Offset {
        Offset::new(offset)
    }

    fn skips() -> Skips {
        let mut skips = Skips::default();
        skips.skip(at(10), at(100));
        skips.skip(at(110), at(1000));
        skips
    }

    #[test]
    fn the_next_message_comes_behind_everything_that_is_passed_over() {
        let mut skips = skips();
        assert_eq!(skips.next(at(110)), at(1000));
        assert_eq!(skips.next(at(1001)), at(1001));
        skips.skip(at(110), at(900));
        assert_eq!(skips.next(at(110)), at(1000), "it never goes back");
        skips.skip(at(110), at(2000));
        assert_eq!((skips.next(at(110)), skips.0.len()), (at(2000), 2));
    }

    #[test]
    fn an_offset_whose_message_may_be_lost_is_known() {
        let skips = skips();
        let lost = [9, 10, 99, 100, 110].map(|it| skips.lost_until(&(at(it)..at(it + 1))));
        assert_eq!(
            lost,
            [None, Some(at(100)), Some(at(100)), None, Some(at(1000))]
        );
    }

    #[test]
    fn only_offsets_with_messages_count() {
        let skips = skips();
        for (range, count) in [
            (0..1005, 25),
            (5..50, 5),
            (20..90, 0),
            (50..105, 5),
            (0..7, 7),
        ] {
            let range = at(range.start)..at(range.end);
            assert_eq!(skips.count(&range), count, "{range:?}");
        }
        for (from, count, to) in [
            (0, 7, 7),
            (0, 10, 100),
            (0, 12, 102),
            (5, 15, 1000),
            (50, 3, 103),
        ] {
            assert_eq!(
                skips.advance(at(from), count),
                at(to),
                "{count} after {from}"
            );
        }
    }

    #[test]
    fn ranges_that_do_not_fit_the_partition_are_noticed() {
        assert!(skips().are_sound(at(110)) && skips().are_sound(at(1005)));
        assert!(!skips().are_sound(at(500)) && !skips().are_sound(at(60)));
        assert!(Skips::default().are_sound(at(0)));
    }
}
