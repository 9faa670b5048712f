//! A set of offsets that takes about two bytes for each gap, in memory as in a backup.
//!
//! The stored form is a string of bytes with two LEB128 numbers for each range: the offsets skipped
//! before it, and its length. Ranges ascend and do not touch.

use std::fmt;
use std::ops::Range;

use millrace_types::Offset;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A search decodes at most this many ranges.
const RANGES_PER_MARK: u64 = 32;
/// Upper bound of two encoded numbers.
const RANGE_BYTES_MAX: usize = 20;

/// The offsets of a log that have messages.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct LiveOffsets {
    encoded: Vec<u8>,
    /// Places in `encoded` at which a search can begin.
    marks: Vec<Waypoint>,
    /// The place behind the last range.
    last: Waypoint,
}

/// A place between two ranges.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Waypoint {
    at: usize,
    /// End of the range before.
    end: u64,
    /// Number of offsets in the ranges before.
    messages: u64,
}

/// Collects ascending ranges, and joins those that touch.
#[derive(Default)]
pub(super) struct OffsetsCollector {
    done: LiveOffsets,
    ranges: u64,
    open: Range<u64>,
}

impl LiveOffsets {
    /// Number of the offsets.
    #[must_use]
    pub const fn messages(&self) -> u64 {
        self.last.messages
    }

    /// The first offset, and the one after the last.
    #[must_use]
    pub fn span(&self) -> Range<Offset> {
        typed(self.next(0).unwrap_or(0)..self.last.end)
    }

    /// Number of the offsets that lie in `range`.
    #[must_use]
    pub fn count(&self, range: Range<Offset>) -> u64 {
        let (start, end) = (range.start.get(), range.end.get());
        self.count_below(end)
            .saturating_sub(self.count_below(start))
    }

    /// The offsets as ascending ranges that do not touch.
    pub fn ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        self.decode_from(Waypoint::default()).map(typed)
    }

    /// As `ranges`, for the offsets that lie in `range`.
    pub fn within(&self, range: Range<Offset>) -> impl Iterator<Item = Range<Offset>> {
        self.parts(range.start.get()..range.end.get()).map(typed)
    }

    pub(super) fn parts(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let Range { start, end } = range;
        self.decode_from(self.mark_before(start))
            .take_while(move |part| part.start < end)
            .map(move |part| part.start.max(start)..part.end.min(end))
            .filter(|part| !part.is_empty())
    }

    /// The first offset from `from` on.
    pub(super) fn next(&self, from: u64) -> Option<u64> {
        self.parts(from..u64::MAX).next().map(|part| part.start)
    }

    fn count_below(&self, offset: u64) -> u64 {
        let mark = self.mark_before(offset);
        let behind = self.parts(mark.end..offset);
        mark.messages + behind.map(|part| part.end - part.start).sum::<u64>()
    }

    fn mark_before(&self, offset: u64) -> Waypoint {
        let behind = self.marks.partition_point(|mark| mark.end <= offset);
        self.marks[..behind].last().copied().unwrap_or_default()
    }

    fn decode_from(&self, mark: Waypoint) -> impl Iterator<Item = Range<u64>> {
        let (mut rest, mut end) = (&self.encoded[mark.at..], mark.end);
        std::iter::from_fn(move || {
            let range = take_range(&mut rest, end)?;
            end = range.end;
            Some(range)
        })
    }

    fn decode(mut rest: &[u8]) -> Option<Self> {
        let (mut all, mut end) = (OffsetsCollector::default(), 0);
        while !rest.is_empty() {
            let range = take_range(&mut rest, end).filter(|range| !range.is_empty())?;
            end = range.end;
            all.push(range);
        }
        Some(all.finish())
    }
}

impl OffsetsCollector {
    pub(super) fn push(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        assert!(range.start >= self.open.end, "the ranges ascend");
        if range.start > self.open.end {
            self.close();
            self.open.start = range.start;
        }
        self.open.end = range.end;
    }

    pub(super) fn finish(mut self) -> LiveOffsets {
        self.close();
        self.done.encoded.shrink_to_fit();
        self.done.marks.shrink_to_fit();
        self.done
    }

    fn close(&mut self) {
        let (Range { start, end }, done) = (self.open.clone(), &mut self.done);
        if start == end {
            return;
        }
        let mut buffer = [0; RANGE_BYTES_MAX];
        let bytes = postcard::to_slice(&(start - done.last.end, end - start), &mut buffer);
        done.encoded.extend(&*bytes.expect("two numbers fit"));
        done.last = Waypoint {
            at: done.encoded.len(),
            end,
            messages: done.last.messages + (end - start),
        };
        self.ranges += 1;
        if self.ranges.is_multiple_of(RANGES_PER_MARK) {
            done.marks.push(done.last);
        }
    }
}

/// The ranges have to ascend without overlaps; otherwise this panics.
impl FromIterator<Range<Offset>> for LiveOffsets {
    fn from_iter<T: IntoIterator<Item = Range<Offset>>>(ranges: T) -> Self {
        let mut all = OffsetsCollector::default();
        for range in ranges {
            all.push(range.start.get()..range.end.get());
        }
        all.finish()
    }
}

impl fmt::Debug for LiveOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.parts(0..u64::MAX)).finish()
    }
}

impl Serialize for LiveOffsets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for LiveOffsets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let encoded = Vec::<u8>::deserialize(deserializer)?;
        Self::decode(&encoded).ok_or_else(|| de::Error::custom("a list of offsets is not valid"))
    }
}

pub(super) const fn typed(range: Range<u64>) -> Range<Offset> {
    Offset::new(range.start)..Offset::new(range.end)
}

/// Takes the range that follows the offset `end`; `None` if there is no valid one.
fn take_range(rest: &mut &[u8], end: u64) -> Option<Range<u64>> {
    let ((skipped, length), behind) = postcard::take_from_bytes::<(u64, u64)>(rest).ok()?;
    *rest = behind;
    let start = end.checked_add(skipped)?;
    Some(start..start.checked_add(length)?)
}
