//! Which messages of a frame have which offsets.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use crate::size::in_memory;

/// Size of the number of ranges before the ranges.
const COUNT_BYTES: usize = 2;
/// Size of a range: the offsets skipped before it, and the number of its messages.
const RANGE_BYTES: usize = 6;

/// The offsets of neighbouring messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Offsets {
    /// Each offset has a message.
    Dense(Range<u64>),
    /// Messages are missing between these ranges, which ascend and are not empty.
    Spaced(Arc<[Range<u64>]>),
}

impl Offsets {
    pub(crate) fn ranges(&self) -> &[Range<u64>] {
        match self {
            Self::Dense(range) => std::slice::from_ref(range),
            Self::Spaced(ranges) => ranges,
        }
    }

    /// The first offset, and the one after the last.
    pub(crate) fn range(&self) -> Range<u64> {
        let ranges = self.ranges();
        let first = ranges.first().map_or(0, |range| range.start);
        first..ranges.last().map_or(first, |range| range.end)
    }

    /// The offset of each message.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.ranges().iter().cloned().flatten()
    }

    /// The parts of these ranges that have messages. Both are in ascending order.
    pub(crate) fn within(&self, ranges: &[Range<u64>]) -> Vec<Range<u64>> {
        let mut found = Vec::new();
        let (mut own, mut others) = (self.ranges().iter(), ranges.iter());
        let (mut one, mut other) = (own.next(), others.next());
        while let (Some(here), Some(there)) = (one, other) {
            let both = here.start.max(there.start)..here.end.min(there.end);
            if !both.is_empty() {
                found.push(both);
            }
            if here.end <= there.end {
                one = own.next();
            } else {
                other = others.next();
            }
        }
        found
    }

    /// Number of messages before the one with this offset; `None` if that one is missing.
    pub(crate) fn place(&self, offset: u64) -> Option<usize> {
        let ranges = self.ranges();
        let at = ranges.partition_point(|range| range.end <= offset);
        let range = ranges.get(at).filter(|range| range.contains(&offset))?;
        let before = ranges[..at].iter().map(|range| range.end - range.start);
        Some(in_memory(before.sum::<u64>() + offset - range.start))
    }
}

/// Size of the list that `encode` writes.
pub(crate) const fn encoded_bytes(ranges: usize) -> usize {
    COUNT_BYTES + RANGE_BYTES * ranges
}

/// Encodes ranges that are close to each other: their number, and for each one how many offsets are
/// skipped before it and how many messages it has. `None` if a number is too large for that.
pub(crate) fn encode(ranges: &[Range<u64>]) -> Option<Vec<u8>> {
    let mut list = Vec::with_capacity(encoded_bytes(ranges.len()));
    list.put_u16_le(u16::try_from(ranges.len()).ok()?);
    let mut end = ranges.first()?.start;
    for range in ranges {
        list.put_u32_le(u32::try_from(range.start - end).ok()?);
        list.put_u16_le(u16::try_from(range.end - range.start).ok()?);
        end = range.end;
    }
    Some(list)
}

/// Takes an encoded list out of `content`; `None` if it is not valid, or does not have `count`
/// messages with offsets in `within`.
pub(crate) fn decode(content: &mut Bytes, within: Range<u64>, count: u32) -> Option<Offsets> {
    let ranges = usize::from(content.try_get_u16_le().ok()?);
    if ranges == 0 || content.len() < ranges * RANGE_BYTES {
        return None;
    }
    let (mut end, mut messages) = (within.start, 0_u64);
    let mut found = Vec::with_capacity(ranges);
    for _ in 0..ranges {
        let start = end.checked_add(content.get_u32_le().into())?;
        let length = u64::from(content.get_u16_le());
        end = start.checked_add(length).filter(|_| length > 0)?;
        messages += length;
        found.push(start..end);
    }
    let offsets = Offsets::Spaced(found.into());
    (offsets.range() == within && messages == u64::from(count)).then_some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spaced() -> [Range<u64>; 3] {
        [5..7, 9..10, 1000..1003]
    }

    #[test]
    fn each_message_has_its_place_and_its_offset() {
        let spaced = Offsets::Spaced(spaced().into());
        for offsets in [spaced, Offsets::Dense(5..9)] {
            let all: Vec<u64> = offsets.iter().collect();
            assert_eq!(offsets.range().start, all[0]);
            assert_eq!(offsets.range().end, all[all.len() - 1] + 1);
            for offset in 0..1010 {
                let place = all.iter().position(|found| *found == offset);
                assert_eq!(offsets.place(offset), place, "{offset}");
            }
        }
    }

    #[test]
    fn only_messages_that_are_there_are_within_a_range() {
        let offsets = Offsets::Spaced(spaced().into());
        let within = |ranges: &[(u64, u64)]| {
            let ranges = ranges.iter().map(|(start, end)| *start..*end);
            offsets.within(&ranges.collect::<Vec<_>>())
        };
        assert_eq!(within(&[(0, 2000)]), spaced());
        assert_eq!(within(&[(6, 9), (9, 1001)]), [6..7, 9..10, 1000..1001]);
        assert_eq!(within(&[(7, 9)]), []);
    }

    #[test]
    fn a_list_is_read_as_it_was_written_and_refused_if_it_contradicts_its_frame() {
        let list = encode(&spaced()).unwrap();
        assert_eq!(list.len(), encoded_bytes(3));
        let read = |list: &[u8], within, count| {
            let mut content = Bytes::from([list, b"records"].concat());
            let found = decode(&mut content, within, count)?;
            assert_eq!(content, "records");
            Some(found)
        };
        let expected = Offsets::Spaced(spaced().into());
        assert_eq!(read(&list, 5..1003, 6), Some(expected));
        assert_eq!(read(&list, 5..1003, 7), None);
        assert_eq!(read(&list, 5..1004, 6), None);
        assert_eq!(read(&list, 4..1003, 6), None);
        assert_eq!(read(&[0, 0], 5..1003, 6), None);
        assert_eq!(read(&[9, 0], 5..1003, 6), None);
        assert_eq!(encode(&[0..1, 1 << 40..(1 << 40) + 1]), None);
    }
}
