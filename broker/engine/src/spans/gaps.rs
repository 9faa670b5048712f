//! The spans of a compacted partition. Such a span knows how many of its messages are left, and not
//! which.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, Wall};

use super::{SPAN_MESSAGES_MAX, Span, Spans};

/// Upper bounds of a span that is joined from others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinBounds {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Time between its first and its last message.
    pub(crate) age_ms: u64,
}

/// `whole * part / parts`, rounded up, for a part that is at most the whole.
fn fraction(whole: u64, part: u64, parts: u64) -> u64 {
    let share = (u128::from(whole) * u128::from(part)).div_ceil(parts.max(1).into());
    u64::try_from(share).map_or(whole, |share| share.min(whole))
}

impl Span {
    pub(crate) const fn has_gaps(&self) -> bool {
        self.live < self.width
    }

    /// Bytes of some of the messages that are left, by their average.
    pub(crate) fn bytes_of(&self, messages: u64) -> u64 {
        fraction(self.bytes, messages, self.live)
    }

    fn may_join(&self, next: &Self, bounds: JoinBounds) -> bool {
        self.live.saturating_add(next.live) <= bounds.messages.min(SPAN_MESSAGES_MAX)
            && self.bytes.saturating_add(next.bytes) <= bounds.bytes
            && next.wall_last.millis_since(self.wall_first) <= bounds.age_ms
    }

    /// Takes over the next span, which begins `distance` offsets after this one.
    pub(super) fn join(&mut self, next: &Self, distance: u64) {
        let has_times = self.produced.is_some() || next.produced.is_some();
        self.produced = has_times.then(|| self.produced_last().max(next.produced_last()));
        self.width = distance.saturating_add(next.width);
        self.live = self.live.saturating_add(next.live);
        self.bytes = self.bytes.saturating_add(next.bytes);
        self.is_joined |= next.is_joined;
        self.wall_last = next.wall_last;
    }
}

impl Spans {
    /// The spans that have offsets from `from` on.
    pub(crate) fn from(&self, from: Offset) -> impl Iterator<Item = (Offset, &Span)> {
        let spans = self.by_first.from(self.find(from).unwrap_or(from));
        spans.map(|(first, span)| (*first, span))
    }

    /// Removes a message that is left. Returns false if no span covers the offset.
    pub(crate) fn remove(&mut self, offset: Offset, bytes: u64) -> bool {
        let Some(first) = self.find(offset) else {
            return false;
        };
        if let Some(span) = self.by_first.get(&first) {
            // A message of a packed batch is larger than its share of the stored bytes.
            let fits = bytes.saturating_add(span.live - 1) <= span.bytes;
            self.reduce(first, 1, if fits { bytes } else { span.average() });
        }
        true
    }

    /// Removes the messages at these offsets, and returns their number. Spans are split around
    /// them, so that counts stay exact. No span may have a gap from the first of these offsets on.
    pub(crate) fn cut(&mut self, offsets: &Range<Offset>) -> u64 {
        self.split(offsets.start);
        self.split(offsets.end);
        let within = self.from(offsets.start).take_while(|it| it.0 < offsets.end);
        let firsts: Vec<Offset> = within.map(|(first, _)| first).collect();
        let remove = |first| self.reduce(first, u64::MAX, u64::MAX);
        firsts.into_iter().map(remove).sum()
    }

    /// Lets a span begin at an offset, behind which the span that covers it has no gap.
    fn split(&mut self, at: Offset) {
        let Some((&first, span)) = self.by_first.last_upto_mut(&at) else {
            return;
        };
        let width = at.until(first.plus(span.width));
        if first == at || width == 0 {
            return;
        }
        let live = width.min(span.live);
        let behind = Span {
            width,
            live,
            bytes: span.bytes_of(live),
            ..span.clone()
        };
        span.width -= width;
        span.live -= live;
        span.bytes -= behind.bytes;
        if span.live == 0 {
            self.drop_span(first);
        }
        self.by_first.insert(at, behind);
    }

    /// Subtracts from the first span. Returns the number of messages subtracted.
    pub(crate) fn reduce_first(&mut self, messages: u64, bytes: u64) -> u64 {
        let first = self.by_first.first_key();
        first.map_or(0, |first| self.reduce(first, messages, bytes))
    }

    fn reduce(&mut self, first: Offset, messages: u64, bytes: u64) -> u64 {
        let Some(span) = self.by_first.get_mut(&first) else {
            return 0;
        };
        let (messages, bytes) = (messages.min(span.live), bytes.min(span.bytes));
        span.live -= messages;
        span.bytes -= bytes;
        self.bytes = self.bytes.saturating_sub(bytes);
        if span.live == 0 {
            self.drop_span(first);
        }
        messages
    }

    /// Moves the time of the oldest message forward.
    pub(crate) fn raise_oldest(&mut self, oldest: Wall) {
        let first = self.by_first.first_key();
        if let Some(span) = first.and_then(|first| self.by_first.get_mut(&first)) {
            span.wall_first = oldest.min(span.wall_last).max(span.wall_first);
        }
    }

    /// Joins the spans that end within these offsets with their predecessors, as far as the bounds
    /// allow. `is_unbroken` says whether one span may cover a range.
    pub(crate) fn join(
        &mut self,
        offsets: &Range<Offset>,
        bounds: JoinBounds,
        is_unbroken: impl Fn(&Range<Offset>) -> bool,
    ) {
        let ends_within = |(first, span): &(Offset, &Span)| first.plus(span.width) <= offsets.end;
        let spans = self.from(offsets.start).take_while(ends_within);
        let firsts: Vec<Offset> = spans.map(|(first, _)| first).collect();
        for first in firsts {
            let before = first.get().checked_sub(1).map(Offset::new);
            let before = before.and_then(|before| self.by_first.last_upto(&before));
            let (Some((&start, span)), Some(next)) = (before, self.by_first.get(&first)) else {
                continue;
            };
            if span.may_join(next, bounds)
                && is_unbroken(&(start..first))
                && let Some(next) = self.by_first.remove(&first)
                && let Some(span) = self.by_first.get_mut(&start)
            {
                span.join(&next, start.until(first));
            }
        }
    }

    /// Removes all messages below `first`. Returns how many the spans count less now, and whether
    /// that is exact. Otherwise a span was cut, and counts as much as it may still have.
    pub(crate) fn trim_among_gaps(&mut self, first: Offset) -> (u64, bool) {
        let mut messages = 0;
        while let Some(start) = self.by_first.first_key().filter(|start| *start < first) {
            let Some(mut span) = self.by_first.remove(&start) else {
                break;
            };
            let width = first.until(start.plus(span.width));
            let live = span.live.min(width);
            messages += span.live - live;
            if width == 0 {
                self.bytes = self.bytes.saturating_sub(span.bytes);
                continue;
            }
            let is_exact = !span.has_gaps();
            if is_exact {
                let share = span.average().saturating_mul(span.live - live);
                span.bytes = span.bytes.saturating_sub(share);
                self.bytes = self.bytes.saturating_sub(share);
            }
            (span.width, span.live) = (width, live);
            self.by_first.insert(first, span);
            return (messages, is_exact);
        }
        (messages, true)
    }

    /// The highest offset with at most `count` messages before it that is not inside a span with
    /// gaps; `None` if there are no more messages than that.
    pub(crate) fn advance(&self, mut count: u64) -> Option<Offset> {
        for (first, span) in self.iter() {
            if count < span.live {
                return Some(first.plus(if span.has_gaps() { 0 } else { count }));
            }
            count -= span.live;
        }
        None
    }

    /// One past the last offset below `end` that a span covers.
    pub(crate) fn end_below(&self, end: Offset) -> Option<Offset> {
        let last = Offset::new(end.get().checked_sub(1)?);
        let (first, span) = self.by_first.last_upto(&last)?;
        Some(first.plus(span.width).min(end))
    }

    /// Number of messages at these offsets, which lie below `gaps_end`. A span that lies partly
    /// outside counts in proportion.
    pub(crate) fn messages_within(&self, offsets: &Range<Offset>, gaps_end: Offset) -> u64 {
        let spans = self.from(offsets.start);
        let spans = spans.take_while(|(first, _)| *first < offsets.end);
        let within = |(first, span): (Offset, &Span)| {
            let end = first.plus(span.width);
            let live = span.live.saturating_sub(gaps_end.until(end));
            let shared = first.max(offsets.start).until(end.min(offsets.end));
            fraction(live, shared, first.until(end.min(gaps_end)))
        };
        spans.map(within).sum()
    }
}
