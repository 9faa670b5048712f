//! Narrows down where a partition has a message that was produced at some time. The reader then
//! looks at the messages themselves, because such times are in no order.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;

use millrace_types::{Offset, Wall};

use super::Partition;
use crate::spans::Span;

/// Neighbouring messages among which a reader has to search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducedSpan {
    /// Offsets of the messages.
    pub offsets: Range<Offset>,
    /// False if the partition knows no producer's time for any of them. All of them then count with
    /// the time at which they were stored.
    pub has_times: bool,
}

impl ProducedSpan {
    fn of((first, span): (Offset, &Span), stable_end: Offset) -> Self {
        Self {
            offsets: first..first.plus(span.width).min(stable_end),
            has_times: span.produced.is_some(),
        }
    }
}

impl Partition {
    /// The first span from the offset `from` on that has a message produced at `time` or later, or
    /// had one before it was trimmed.
    #[must_use]
    pub fn produced_since(&self, time: Wall, from: Offset) -> Option<ProducedSpan> {
        let end = self.stable_end();
        let mut spans = self.spans.iter().take_while(|it| it.0 < end);
        let reaches = |(first, span): &(Offset, &Span)| {
            span.produced_last() >= time && first.plus(span.width).min(end) > from
        };
        spans.find(reaches).map(|it| ProducedSpan::of(it, end))
    }

    /// At most two spans, in order, one of which has the first message with the latest time. The
    /// oldest span may have lost its latest message by a trim.
    #[must_use]
    pub fn produced_last(&self) -> Vec<ProducedSpan> {
        let end = self.stable_end();
        let mut spans = self.spans.iter().take_while(|it| it.0 < end);
        let oldest = spans.next();
        let best = spans.min_by_key(|(_, span)| Reverse(span.produced_last()));
        let may_win = |(_, oldest): &(Offset, &Span)| {
            best.is_none_or(|(_, best)| oldest.produced_last() >= best.produced_last())
        };
        let both = oldest.filter(may_win).into_iter().chain(best);
        both.map(|it| ProducedSpan::of(it, end)).collect()
    }
}
