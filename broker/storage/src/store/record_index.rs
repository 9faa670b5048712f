//! The places of the records in a verified block, with a checksum for every few of them. It takes
//! about a fiftieth of the block's size, and exists in memory only.
//!
//! The checksums on disk cover whole frames. With this index a single record can be read and
//! verified later, without the rest of its frame.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use millrace_types::Wall;

use super::blocks::LoadedBlock;
use super::segment::FRAME_HEADER_BYTES;
use crate::records;

/// A piece ends with the record that gives it this size. Reading less would not be faster.
const PIECE_BYTES: usize = 2 << 10;

pub(super) struct RecordIndex {
    /// The offsets that the block covers.
    pub(super) offsets: Range<u64>,
    /// Place of the block in its segment's file.
    pub(super) place: Range<u64>,
    pieces: Box<[Piece]>,
    /// Number of records, less the reads of single ones so far.
    unread: AtomicU64,
}

/// Records of one frame whose offsets follow each other.
#[derive(Clone, Copy)]
pub(super) struct Piece {
    pub(super) first: u64,
    pub(super) stored_at: Wall,
    count: u32,
    /// Where the records begin and end, counted from the start of the block.
    start: u32,
    end: u32,
    crc: u32,
}

impl Piece {
    pub(super) fn offsets(&self) -> Range<u64> {
        self.first..self.first + u64::from(self.count)
    }

    /// Place of the records in the block.
    pub(super) const fn place(&self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

impl RecordIndex {
    /// Finds the records of a block, without those of packed batches. `None` if a frame has fewer
    /// records than offsets. The pieces have no checksums until `seal` is called.
    pub(super) fn new(block: &LoadedBlock) -> Option<Self> {
        let (mut pieces, mut frame_end) = (Vec::new(), 0);
        for frame in &*block.frames {
            frame_end += FRAME_HEADER_BYTES + frame.content.len();
            if frame.packed.is_some() {
                continue;
            }
            let mut at = frame_end - frame.records.len();
            for mut offsets in frame.offsets.ranges().iter().cloned() {
                while !offsets.is_empty() {
                    let (first, start) = (offsets.start, at);
                    while at - start < PIECE_BYTES && offsets.next().is_some() {
                        let (prefix, length) =
                            records::next(&block.bytes[at..frame_end], 0).ok()?;
                        at += prefix + length;
                    }
                    pieces.push(Piece {
                        first,
                        stored_at: frame.header.stored_at,
                        count: u32::try_from(offsets.start - first).ok()?,
                        start: u32::try_from(start).ok()?,
                        end: u32::try_from(at).ok()?,
                        crc: 0,
                    });
                }
            }
        }
        Some(Self {
            offsets: block.offsets(),
            place: block.place(),
            unread: AtomicU64::new(pieces.iter().map(|piece| u64::from(piece.count)).sum()),
            pieces: pieces.into(),
        })
    }

    /// Computes the checksums, from the block that the index was made of.
    pub(super) fn seal(&mut self, block: &LoadedBlock) {
        for piece in &mut self.pieces {
            piece.crc = crc32c::crc32c(&block.bytes[piece.place()]);
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        size_of_val(&*self.pieces) as u64
    }

    pub(super) fn unread(&self) -> u64 {
        self.unread.load(Ordering::Relaxed)
    }

    /// Counts the read of a record. Returns true once there were as many reads as records.
    pub(super) fn count_read(&self) -> bool {
        self.unread.fetch_sub(1, Ordering::Relaxed) == 1
    }

    /// The piece with this offset; `None` if the block has no such record.
    pub(super) fn piece(&self, offset: u64) -> Option<&Piece> {
        self.pieces_from(offset)?.first()
    }

    /// The piece with this offset, and the following ones for as long as each has one of the
    /// `later` offsets, which ascend. `None` if the block has no such record.
    pub(super) fn pieces(&self, offset: u64, later: impl Iterator<Item = u64>) -> Option<&[Piece]> {
        let (pieces, mut count) = (self.pieces_from(offset)?, 1);
        for offset in later {
            match pieces.get(count) {
                Some(next) if offset < next.first => {}
                Some(next) if offset < next.offsets().end => count += 1,
                _ => break,
            }
        }
        Some(&pieces[..count])
    }

    fn pieces_from(&self, offset: u64) -> Option<&[Piece]> {
        let after = self.pieces.partition_point(|piece| piece.first <= offset);
        let pieces = &self.pieces[after.checked_sub(1)?..];
        (offset < pieces[0].offsets().end).then_some(pieces)
    }
}

/// True if `bytes`, which were read from this place in the block on, have the pieces unchanged.
pub(super) fn verify(pieces: &[Piece], bytes: &[u8], start: usize) -> bool {
    pieces.iter().all(|piece| {
        let place = piece.place();
        crc32c::crc32c(&bytes[place.start - start..place.end - start]) == piece.crc
            || millrace_types::mutant!(ChecksumSkipped)
    })
}
