//! Walks through a queue or partition from either end. The spans lead past offsets without
//! messages, so the work depends on the number of messages and not on the distance between them.

use core::ops::Range;

use millrace_types::{Offset, Wall};

use super::{Span, Spans};

/// The end of a queue or partition at which a walk begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOrder {
    /// Ascending offsets.
    OldestFirst,
    /// Descending offsets.
    NewestFirst,
}

/// The state of a walk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowseCursor {
    /// The offsets that the walk has not passed.
    pub offsets: Range<Offset>,
    /// The end of `offsets` at which the walk goes on.
    pub order: ReadOrder,
}

/// The approximate size of one step of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSize {
    /// Number of messages; at least 1.
    pub messages: usize,
    /// Size of the messages together. The first one may exceed it.
    pub bytes: u64,
}

impl BrowseCursor {
    /// True if no offset is left.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Moves past these offsets, and all that come before them in the order of the walk.
    pub const fn pass(&mut self, passed: Range<Offset>) {
        match self.order {
            ReadOrder::OldestFirst => self.offsets.start = passed.end,
            ReadOrder::NewestFirst => self.offsets.end = passed.start,
        }
    }

    /// Moves past all offsets that are left.
    pub fn finish(&mut self) {
        self.pass(self.offsets.clone());
    }
}

impl Span {
    /// False if no message was stored within these times. The clock of a queue can go back.
    pub(crate) fn may_be_within(&self, times: &Range<Wall>) -> bool {
        let (first, last) = (self.wall_first, self.wall_last);
        first.max(last) >= times.start && first.min(last) < times.end
    }
}

impl Spans {
    /// The next span of a walk, with those of its offsets that the walk has not passed.
    pub(crate) fn next_for(&self, cursor: &BrowseCursor) -> Option<(Range<Offset>, &Span)> {
        let Range { start, end } = cursor.offsets;
        let (first, span) = match cursor.order {
            ReadOrder::OldestFirst => self.from(start).next()?,
            ReadOrder::NewestFirst => {
                let last = Offset::new(end.get().checked_sub(1)?);
                let (first, span) = self.by_first.last_upto(&last)?;
                (*first, span)
            }
        };
        let within = first.max(start)..first.plus(span.width).min(end);
        (!within.is_empty()).then_some((within, span))
    }

    /// The offset from which on a range has about one page of messages.
    pub(crate) fn last_page(&self, offsets: Range<Offset>, size: PageSize) -> Offset {
        let order = ReadOrder::NewestFirst;
        let mut cursor = BrowseCursor { offsets, order };
        let (mut messages, mut bytes) = (size.messages as u64, size.bytes);
        while let Some((within, span)) = self.next_for(&cursor) {
            let (average, distance) = (span.average().max(1), span.width / span.live.max(1));
            let wanted = messages.min(bytes / average).max(1);
            let (width, left) = (
                wanted.saturating_mul(distance),
                within.start.until(within.end),
            );
            if width < left {
                return Offset::new(within.end.get() - width.max(1));
            }
            let taken = (left / distance.max(1)).max(1);
            messages = messages.saturating_sub(taken);
            bytes = bytes.saturating_sub(taken.saturating_mul(average));
            if messages == 0 || bytes == 0 {
                return within.start;
            }
            cursor.pass(within);
        }
        cursor.offsets.start
    }
}
