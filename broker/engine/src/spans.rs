//! Sizes and times of stored messages, without an entry for each message: neighbouring messages of
//! similar size and age share one span. The total number of bytes is exact while nothing is
//! removed. A removed message counts as the average of what is left in its span, so the error of a
//! span is gone once the span is empty.
//!
//! In a queue that orders messages by key, spans also have the hash of each message's key: 4 bytes
//! for a message. Where sizes matter or differ much, they have each size, for another 4 bytes.

mod browsing;
mod gaps;
mod joining;
mod overheads;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::rabbitmq::RABBITMQ_LEVEL;
use millrace_types::{
    JOINED_SPANS_LEVEL, Offset, PATTERNS_LEVEL, RULES_LEVEL, STREAMS_LEVEL, Wall,
};
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::codec::fields::numbered;
use crate::command::BatchHeader;
use crate::counter::Counter as _;
use crate::marks::OrderKey;

pub use browsing::{BrowseCursor, PageSize, ReadOrder};
pub(crate) use gaps::JoinBounds;

/// Upper bound of messages in one span. At this length, the 50 bytes of a span are negligible.
const SPAN_MESSAGES_MAX: u64 = 4096;
/// Upper bound of the ratio between message sizes in a span, so that windows in bytes stay
/// meaningful.
pub const SIZE_FACTOR_MAX: u64 = 2;

/// All spans of a queue or partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Spans {
    by_first: Chunks<Offset, Span>,
    bytes: u64,
    /// Number of spans with order keys. Computed, not stored.
    #[serde(skip)]
    keyed: usize,
    /// Sum of all `Span::overheads`. Computed, not stored.
    #[serde(skip)]
    overhead: u64,
}

numbered! { struct Spans { 1: by_first } }

/// Neighbouring messages of similar size and age.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Span {
    /// Number of offsets that the span covers, including those of removed messages.
    pub(crate) width: u64,
    /// Number of messages that are left.
    pub(crate) live: u64,
    /// Bytes of the messages that are left.
    pub(crate) bytes: u64,
    /// Wall time at which the first message was stored.
    pub(crate) wall_first: Wall,
    /// Wall time at which the last message was stored.
    pub(crate) wall_last: Wall,
    /// Hash of each message's order key, 0 without one. Messages beyond the list have none.
    #[serde(skip)]
    keys: Option<Arc<Vec<u32>>>,
    /// Bytes of each message, also of removed ones; `None` if each counts as the average.
    #[serde(skip)]
    sizes: Option<Arc<Vec<u32>>>,
    /// The value of `produced_last`; `None` if no producer has given a message a time.
    #[serde(skip)]
    pub(crate) produced: Option<Wall>,
    /// Bytes of each message that no limit counts; 0 for a removed one, and beyond the list.
    #[serde(skip)]
    overheads: Option<Arc<Vec<u32>>>,
    /// True if it was joined from spans whose messages may differ in size by any factor.
    #[serde(skip)]
    pub(crate) is_joined: bool,
}

numbered! { struct Span {
    1: keys since PATTERNS_LEVEL,
    20: sizes since RULES_LEVEL,
    90: produced since STREAMS_LEVEL,
    850: overheads since RABBITMQ_LEVEL,
    970: is_joined since JOINED_SPANS_LEVEL,
} }

impl Span {
    /// The latest time at which a message was produced, also a trimmed one. A message without such
    /// a time counts with that at which it was stored.
    pub(crate) fn produced_last(&self) -> Wall {
        self.produced.unwrap_or(self.wall_last)
    }

    fn average(&self) -> u64 {
        self.bytes.checked_div(self.live).unwrap_or(0)
    }

    /// Bytes of `count` neighbours that are left, the first of which is at `at` in the span.
    fn share(&self, at: u64, count: u64) -> u64 {
        let Some(sizes) = &self.sizes else {
            return self.average().saturating_mul(count);
        };
        let index = |at| usize::try_from(at).unwrap_or(usize::MAX);
        let sizes = sizes.get(index(at)..index(at.saturating_add(count)));
        sizes.into_iter().flatten().copied().map(u64::from).sum()
    }

    fn has_room(&self, batch: &BatchHeader, wall: Wall, age_ms_max: u64) -> bool {
        self.width.saturating_add(batch.count.max(1).into()) <= SPAN_MESSAGES_MAX
            && wall.millis_since(self.wall_first) <= age_ms_max
    }

    fn may_share_average(&self, batch: &BatchHeader) -> bool {
        let count = u64::from(batch.count.max(1));
        let (old, new) = (self.average().max(1), (batch.bytes / count).max(1));
        self.sizes.is_none() && old.max(new) <= old.min(new).saturating_mul(SIZE_FACTOR_MAX)
    }
}

impl Spans {
    /// Adds a batch. `age_ms_max` is the longest time between the first and last message of a span.
    pub(crate) fn append(
        &mut self,
        first: Offset,
        batch: &BatchHeader,
        wall: Wall,
        age_ms_max: u64,
    ) {
        self.append_sized(first, batch, None, wall, age_ms_max);
    }

    /// As `append`, and keeps the size of each message if `sizes` has them.
    pub(crate) fn append_sized(
        &mut self,
        first: Offset,
        batch: &BatchHeader,
        sizes: Option<&[u32]>,
        wall: Wall,
        age_ms_max: u64,
    ) {
        debug_assert!(
            (self.by_first.last()).is_none_or(|(start, span)| start.plus(span.width) <= first),
            "a batch overlaps the last span"
        );
        let count = u64::from(batch.count);
        self.bytes = self.bytes.saturating_add(batch.bytes);
        if let Some((start, span)) = self.by_first.last_mut()
            && start.plus(span.width) == first
            && span.has_room(batch, wall, age_ms_max)
            && sizes.map_or_else(|| span.may_share_average(batch), |_| span.sizes.is_some())
        {
            if let Some((all, sizes)) = span.sizes.as_mut().zip(sizes) {
                Arc::make_mut(all).extend_from_slice(sizes);
            }
            span.width = span.width.saturating_add(count);
            span.live = span.live.saturating_add(count);
            span.bytes = span.bytes.saturating_add(batch.bytes);
            if span.produced.is_some() || batch.produced.is_some() {
                let latest = batch.produced.map_or(wall, |it| it.latest_of_all(wall));
                span.produced = Some(span.produced_last().max(latest));
            }
            span.wall_last = wall;
            return;
        }
        if let Some((_, last)) = self.by_first.last_mut() {
            // The lists have grown by doubling, and get no more entries.
            let lists = [&mut last.keys, &mut last.sizes, &mut last.overheads];
            let lists = lists.into_iter().flatten();
            lists.filter_map(Arc::get_mut).for_each(Vec::shrink_to_fit);
        }
        let span = Span {
            width: count,
            live: count,
            bytes: batch.bytes,
            wall_first: wall,
            wall_last: wall,
            keys: None,
            overheads: None,
            is_joined: false,
            sizes: sizes.map(|sizes| Arc::new(sizes.to_vec())),
            produced: batch.produced.map(|times| times.latest_of_all(wall)),
        };
        self.by_first.insert(first, span);
    }

    /// Adds the order keys of the batch that was appended last.
    pub(crate) fn add_keys(&mut self, keys: &[u32]) {
        let Some((_, span)) = self.by_first.last_mut() else {
            return;
        };
        let before = span.width.saturating_sub(keys.len() as u64);
        self.keyed += usize::from(span.keys.is_none());
        let all = Arc::make_mut(span.keys.get_or_insert_default());
        all.resize(usize::try_from(before).unwrap_or(0), 0);
        all.extend_from_slice(keys);
    }

    /// The order key of a message that is left, if it has one.
    pub(crate) fn key(&self, offset: Offset) -> Option<OrderKey> {
        if self.keyed == 0 {
            return None;
        }
        let (first, span) = self.span_of(offset)?;
        let keys = span.keys.as_ref()?;
        let key = keys.get(usize::try_from(first.until(offset)).ok()?)?;
        OrderKey::from_stored(*key)
    }

    /// The order key of the first of these messages, and how many neighbours in its span have that
    /// key, counted from the first message.
    pub(crate) fn key_run(&self, messages: &Range<Offset>) -> Option<(OrderKey, u64)> {
        let (first, span) = self.span_of(messages.start)?;
        let at = usize::try_from(first.until(messages.start)).ok()?;
        let max = usize::try_from(messages.start.until(messages.end)).unwrap_or(usize::MAX);
        let keys = span.keys.as_ref()?.get(at..)?;
        let key = keys.first()?;
        let same = keys.iter().take(max).take_while(|other| *other == key);
        Some((OrderKey::from_stored(*key)?, same.count() as u64))
    }

    /// Whether any message may have an order key.
    pub(crate) const fn has_keys(&self) -> bool {
        self.keyed > 0
    }

    /// Size of a message in bytes, or else the average of its span.
    pub(crate) fn weight(&self, offset: Offset) -> u64 {
        let span = self.span_of(offset);
        span.map_or(0, |(first, span)| span.share(first.until(offset), 1))
    }

    /// Removes one message.
    pub(crate) fn settle(&mut self, offset: Offset) {
        let before = self.by_first.last_upto_mut(&offset);
        let Some((&first, span)) = before.filter(|(first, it)| offset < first.plus(it.width))
        else {
            return;
        };
        let share = span.share(first.until(offset), 1);
        self.overhead = self
            .overhead
            .minus(span.take_overhead(first.until(offset), 1));
        span.live = span.live.minus(1);
        span.bytes = span.bytes.saturating_sub(share);
        self.bytes = self.bytes.saturating_sub(share);
        if span.live == 0 {
            self.drop_span(first);
        }
    }

    /// Removes neighbouring messages, none of which was removed before.
    pub(crate) fn settle_all(&mut self, messages: &Range<Offset>) {
        let mut at = messages.start;
        while at < messages.end {
            let Some(first) = self.find(at) else {
                return;
            };
            let Some(span) = self.by_first.get_mut(&first) else {
                return;
            };
            let end = first.plus(span.width).min(messages.end);
            let gone = at.until(end);
            let share = span.share(first.until(at), gone);
            self.overhead = self
                .overhead
                .minus(span.take_overhead(first.until(at), gone));
            span.live = span.live.saturating_sub(gone);
            span.bytes = span.bytes.saturating_sub(share);
            self.bytes = self.bytes.saturating_sub(share);
            if span.live == 0 {
                self.drop_span(first);
            }
            at = end;
        }
    }

    /// Removes all messages but these, which are in ascending order and were not removed before.
    pub(crate) fn keep_only(&mut self, mut kept: &[Offset]) {
        let mut left = Self::default();
        while let Some((first, span)) = kept.first().and_then(|offset| self.span_of(*offset)) {
            let end = first.plus(span.width);
            let (within, behind) = kept.split_at(kept.partition_point(|offset| *offset < end));
            let live = within.len() as u64;
            let bytes = match span.sizes {
                Some(_) => within
                    .iter()
                    .map(|it| span.share(first.until(*it), 1))
                    .sum(),
                None => {
                    let gone = span.share(0, span.live.saturating_sub(live));
                    span.bytes.saturating_sub(gone)
                }
            };
            let thinned = Span {
                live,
                bytes,
                overheads: span.overheads_of(within.iter().map(|it| first.until(*it))),
                ..span.clone()
            };
            left.by_first.push(first, thinned);
            left.bytes = left.bytes.saturating_add(bytes);
            kept = behind;
        }
        left.restore();
        *self = left;
    }

    /// Removes a span without messages, and subtracts the bytes that rounding has left in it.
    fn drop_span(&mut self, first: Offset) {
        if let Some(span) = self.by_first.remove(&first) {
            self.bytes = self.bytes.saturating_sub(span.bytes);
            self.keyed = self.keyed.saturating_sub(usize::from(span.keys.is_some()));
        }
    }

    /// Removes all messages below `first`. No message may have been removed singly before.
    pub(crate) fn trim(&mut self, first: Offset) {
        while let Some(start) = self.by_first.first_key() {
            if start >= first {
                return;
            }
            let Some(mut span) = self.by_first.remove(&start) else {
                return;
            };
            if start.plus(span.width) <= first {
                self.bytes = self.bytes.saturating_sub(span.bytes);
                continue;
            }
            let gone = start.until(first);
            let share = span.average().saturating_mul(gone);
            span.width = span.width.saturating_sub(gone);
            span.live = span.live.saturating_sub(gone);
            span.bytes = span.bytes.saturating_sub(share);
            self.bytes = self.bytes.saturating_sub(share);
            self.by_first.insert(first, span);
            return;
        }
    }

    /// Bytes of all messages that are left.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Wall time at which the oldest message was stored, or slightly earlier.
    pub(crate) fn oldest(&self) -> Option<Wall> {
        self.by_first.first().map(|(_, span)| span.wall_first)
    }

    /// When a message was stored, or slightly earlier.
    pub(crate) fn stored_at(&self, offset: Offset) -> Option<Wall> {
        self.span_of(offset).map(|(_, span)| span.wall_first)
    }

    /// When the first message from an offset on was stored, if the messages of its span came at
    /// even intervals.
    pub(crate) fn estimate_stored_at(&self, from: Offset) -> Option<Wall> {
        let offset = self.offsets(from).next()?;
        let (first, span) = self.span_of(offset)?;
        let length_ms = span.wall_last.millis_since(span.wall_first);
        let part = length_ms.saturating_mul(first.until(offset));
        let part = part.checked_div(span.width.saturating_sub(1)).unwrap_or(0);
        Some(span.wall_first.plus_millis(part))
    }

    /// Number of messages in the spans that end at `wall` or later.
    pub(crate) fn live_since(&self, wall: Wall) -> u64 {
        let newest = self.by_first.values().rev();
        let recent = newest.take_while(|span| span.wall_last >= wall);
        recent.map(|span| span.live).sum()
    }

    /// All spans with their first offsets.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Offset, &Span)> {
        self.by_first.iter().map(|(first, span)| (*first, span))
    }

    /// The offsets from `from` on that spans cover, in order. Some of their messages may have been
    /// removed.
    pub(crate) fn offsets(&self, from: Offset) -> impl Iterator<Item = Offset> {
        let start = self.find(from).unwrap_or(from);
        let spans = self.by_first.from(start);
        spans.flat_map(move |(first, span)| {
            let end = first.plus(span.width);
            (from.max(*first).get()..end.get()).map(Offset::new)
        })
    }

    /// Counts the spans with order keys, and adds up the overheads. Neither is stored.
    pub(crate) fn restore(&mut self) {
        let keyed = self.by_first.values().filter(|span| span.keys.is_some());
        self.keyed = keyed.count();
        let lists = self
            .by_first
            .values()
            .filter_map(|it| it.overheads.as_deref());
        self.overhead = lists.flatten().copied().map(u64::from).sum();
    }

    /// Checks spans read from disk: there must be `messages` messages, all below `end`, and the
    /// sums must add up.
    pub(crate) fn check(&self, end: Offset, messages: u64) -> Result<(), DecodeError> {
        let wrong = DecodeError::Inconsistent;
        let (mut reached, mut live, mut bytes) = (Offset::new(0), 0_u64, 0_u64);
        for (first, span) in self.iter() {
            if first < reached || span.live == 0 || span.live > span.width {
                return Err(wrong("spans overlap or are empty"));
            }
            let sizes = span.sizes.as_ref().map(|sizes| sizes.len() as u64);
            if sizes.is_some_and(|sizes| sizes != span.width) {
                return Err(wrong("a span has more or fewer sizes than messages"));
            }
            reached = first.plus(span.width);
            live = live.saturating_add(span.live);
            bytes = bytes.saturating_add(span.bytes);
        }
        if reached > end || live != messages || bytes != self.bytes {
            return Err(wrong("spans do not add up"));
        }
        Ok(())
    }

    fn find(&self, offset: Offset) -> Option<Offset> {
        self.span_of(offset).map(|(first, _)| first)
    }

    fn span_of(&self, offset: Offset) -> Option<(Offset, &Span)> {
        let (first, span) = self.by_first.last_upto(&offset)?;
        (offset < first.plus(span.width)).then_some((*first, span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(count: u32, bytes: u64) -> BatchHeader {
        BatchHeader {
            count,
            bytes,
            ..BatchHeader::default()
        }
    }

    const fn at(millis: u64) -> Wall {
        Wall::from_millis(millis)
    }

    #[test]
    fn messages_of_one_size_and_age_share_a_span() {
        let mut spans = Spans::default();
        for n in 0..100 {
            spans.append(Offset::new(n * 10), &batch(10, 1000), at(n), 10_000);
        }
        assert_eq!(spans.iter().count(), 1);
        assert_eq!(spans.bytes(), 100_000);
        spans.append(Offset::new(1000), &batch(1, 1 << 20), at(100), 10_000);
        spans.append(Offset::new(1001), &batch(1, 1 << 20), at(20_000), 10_000);
        assert_eq!(spans.iter().count(), 3);
    }

    #[test]
    fn bytes_are_exact_once_everything_is_settled() {
        let mut spans = Spans::default();
        spans.append(Offset::new(0), &batch(7, 1000), at(5), 10);
        for n in [3, 0, 6, 1, 2, 5] {
            spans.settle(Offset::new(n));
            assert_eq!(spans.oldest(), Some(at(5)));
        }
        spans.settle(Offset::new(4));
        assert_eq!((spans.bytes(), spans.oldest()), (0, None));
    }

    #[test]
    fn neighbours_are_removed_across_spans() {
        let mut spans = Spans::default();
        spans.append(Offset::new(0), &batch(10, 1000), at(1), 10);
        spans.append(Offset::new(10), &batch(10, 9000), at(2), 10);
        spans.settle_all(&(Offset::new(4)..Offset::new(15)));
        assert_eq!(spans.bytes(), 400 + 4500);
        assert_eq!(spans.check(Offset::new(20), 9), Ok(()));
        spans.settle_all(&(Offset::new(15)..Offset::new(20)));
        spans.settle_all(&(Offset::new(0)..Offset::new(4)));
        assert_eq!((spans.bytes(), spans.iter().count()), (0, 0));
    }

    #[test]
    fn order_keys_stay_with_their_messages() {
        let mut spans = Spans::default();
        let key = |spans: &Spans, n| spans.key(Offset::new(n)).is_some();
        spans.append(Offset::new(0), &batch(2, 200), at(1), 10);
        assert!(!key(&spans, 0));
        spans.append(Offset::new(2), &batch(3, 300), at(1), 10);
        spans.add_keys(&[7, 0, 8]);
        spans.append(Offset::new(5), &batch(1, 100), at(1), 10);
        let keyed: Vec<u64> = (0..7).filter(|n| key(&spans, *n)).collect();
        assert_eq!(keyed, [2, 4]);
        spans.append(Offset::new(6), &batch(1, 100), at(1), 10);
        spans.add_keys(&[9]);
        assert!(key(&spans, 6) && !key(&spans, 5));
        assert_eq!(spans.iter().count(), 1);
        spans.settle_all(&(Offset::new(0)..Offset::new(7)));
        assert!(!spans.has_keys());
    }

    #[test]
    fn trimming_within_a_span_takes_its_share() {
        let mut spans = Spans::default();
        spans.append(Offset::new(0), &batch(10, 1000), at(1), 10);
        spans.append(Offset::new(10), &batch(10, 9000), at(2), 10);
        spans.trim(Offset::new(4));
        assert_eq!(spans.bytes(), 9600);
        spans.trim(Offset::new(15));
        assert_eq!(spans.bytes(), 4500);
        spans.trim(Offset::new(20));
        assert_eq!(spans.bytes(), 0);
    }
}
