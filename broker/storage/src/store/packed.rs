//! A packed batch is one piece of bytes for many offsets. The store never looks into it and never
//! cuts it: it stays whole until all its messages are discarded.
//!
//! The content of its frame, little-endian, lists the messages that were alive when it was written:
//!
//! ```text
//! content = first offset of the batch 8 | its offsets 4 | number of ranges 4 | range* | batch
//! range   = start, counted from the first offset 4 | length 4
//! ```

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use millrace_types::{Offset, Wall};

use super::offsets::Offsets;
use super::segment_writer::{BatchPart, Framing};

/// A packed batch as it was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedBatch {
    /// The offsets of all its records.
    pub offsets: Range<Offset>,
    /// The messages that are not discarded, from the offset of the read on. Ascending, not empty.
    pub live: Vec<Range<Offset>>,
    /// Time at which the batch was stored.
    pub stored_at: Wall,
    /// The batch as it was appended.
    pub bytes: Bytes,
}

/// The offsets of a packed batch, and those among them that have messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packing {
    pub(crate) all: Range<u64>,
    pub(crate) live: Vec<Range<u64>>,
}

impl PackedBatch {
    /// Number of the messages in `live`.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.live.iter().map(|it| it.start.until(it.end)).sum()
    }

    /// True if the batch has the offset `from`, and no message from there on is discarded.
    #[must_use]
    pub fn is_whole_from(&self, from: Offset) -> bool {
        matches!(&self.live[..], [live] if *live == (from..self.offsets.end))
    }
}

impl Packing {
    /// The batch for a reader; `None` if no message is alive.
    pub(super) fn read(self, stored_at: Wall, bytes: Bytes) -> Option<PackedBatch> {
        let typed = |range: Range<u64>| Offset::new(range.start)..Offset::new(range.end);
        (!self.live.is_empty()).then(|| PackedBatch {
            offsets: typed(self.all),
            live: self.live.into_iter().map(typed).collect(),
            stored_at,
            bytes,
        })
    }

    /// The batch for a segment; `None` if no message is alive.
    pub(super) fn part(self, stored_at: Wall, records: Bytes) -> Option<BatchPart> {
        Some(BatchPart {
            range: self.live.first()?.start..self.live.last()?.end,
            stored_at,
            records,
            framing: Framing::Packed(Box::new(self)),
            origin: None,
        })
    }

    pub(super) fn messages(&self) -> u64 {
        self.live.iter().map(|range| range.end - range.start).sum()
    }

    /// The content of a frame before the batch.
    pub(super) fn encode(&self) -> Vec<u8> {
        let narrow = |number: u64| u32::try_from(number).expect("batches are bounded");
        let mut list = Vec::new();
        list.put_u64_le(self.all.start);
        list.put_u32_le(narrow(self.all.end - self.all.start));
        list.put_u32_le(narrow(self.live.len() as u64));
        for range in &self.live {
            list.put_u32_le(narrow(range.start - self.all.start));
            list.put_u32_le(narrow(range.end - range.start));
        }
        list
    }
}

/// Takes the list out of `content`, and returns all offsets of the batch and those with messages.
/// `None` if the list is not valid, or its messages do not begin and end as `within` does.
pub(super) fn decode(content: &mut Bytes, within: &Range<u64>) -> Option<(Range<u64>, Offsets)> {
    let first = content.try_get_u64_le().ok()?;
    let mut number = || content.try_get_u32_le().ok().map(u64::from);
    let all = first..first.checked_add(number()?)?;
    let (mut live, mut end) = (Vec::new(), first);
    for _ in 0..number()? {
        let start = first.checked_add(number()?).filter(|it| *it >= end)?;
        end = start.checked_add(number()?).filter(|it| *it > start)?;
        live.push(start..end);
    }
    let offsets = Offsets::Spaced(live.into());
    (end <= all.end && offsets.range() == *within).then_some((all, offsets))
}
