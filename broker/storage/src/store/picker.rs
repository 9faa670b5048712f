//! Reads single records from segments, as queues do. With order by key or priorities, the records
//! that are read together lie far apart, and each block is visited hundreds of times.
//!
//! The first visit reads and verifies the whole block, and leaves it in the cache with a record
//! index. Later visits find the block there, or else read only the pieces that they need. A queue
//! reads most messages once, so a block leaves the cache after as many reads as it has records.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{LogId, Offset};

use super::blocks::{LoadedBlock, unread};
use super::index::{self, BLOCK_BYTES};
use super::record_index::{self, RecordIndex};
use super::run::Run;
use super::{Store, StoredRecord};
use crate::error::{Corruption, ReadError};
use crate::records;

/// Bytes that the records of one picker may keep in memory. Further small records are copied: a
/// few hundred scattered messages would keep 64 KiB each.
const HELD_BYTES_MAX: usize = 16 * BLOCK_BYTES as usize;
/// Upper bound of a record that is copied. Larger ones are a good part of their block.
const COPIED_BYTES_MAX: usize = BLOCK_BYTES as usize / 8;

/// Picks records of one log. Offsets in ascending order cost one walk together.
pub(super) struct Picker<'a> {
    store: &'a Store,
    log: LogId,
    window: Option<Window>,
    /// Size of all windows so far.
    held_bytes: usize,
}

/// Verified bytes of a block: all of it, or some pieces.
struct Window {
    run: (u64, u32),
    offsets: Range<u64>,
    index: Arc<RecordIndex>,
    bytes: Bytes,
    /// Place of `bytes` in the block.
    start: usize,
    /// The offset behind the record that was picked last, and where that record ends in `bytes`.
    cursor: (u64, usize),
}

impl<'a> Picker<'a> {
    pub(super) const fn new(store: &'a Store, log: LogId) -> Self {
        Self {
            store,
            log,
            window: None,
            held_bytes: 0,
        }
    }

    /// The record at an offset within a run; `None` if the run was written without it. `later` are
    /// the offsets that will be picked next, in ascending order.
    pub(super) fn pick(
        &mut self,
        run: &Run,
        offset: u64,
        later: impl Iterator<Item = u64> + Clone,
    ) -> Result<Option<StoredRecord>, ReadError> {
        let window = match &mut self.window {
            Some(it) if it.run == run.place() && it.offsets.contains(&offset) => it,
            _ => {
                let window = self.open(run, offset, later)?;
                self.held_bytes += window.bytes.len();
                self.window.insert(window)
            }
        };
        let Some(piece) = window.index.piece(offset).copied() else {
            return Ok(None);
        };
        let place = window.walk((piece.first, piece.place().start - window.start), offset);
        let place = place.ok_or_else(|| malformed(self.store, run))?;
        let message = match self.held_bytes > HELD_BYTES_MAX && place.len() <= COPIED_BYTES_MAX {
            true => self.store.pinned.hold(window.bytes[place].to_vec(), 0),
            false => window.bytes.slice(place),
        };
        if window.index.count_read() {
            let first = window.index.offsets.start;
            self.store.files.cache.forget_block(run, first);
        }
        Ok(Some(StoredRecord {
            offset: Offset::new(offset),
            stored_at: piece.stored_at,
            message,
        }))
    }

    fn open(
        &self,
        run: &Run,
        offset: u64,
        later: impl Iterator<Item = u64> + Clone,
    ) -> Result<Window, ReadError> {
        let cache = &self.store.files.cache;
        let block = match (cache.index(run, offset), cache.block(run, offset)) {
            (Some(index), Some(block)) if index.place == block.place() => {
                return Ok(Window::whole(run, index, block));
            }
            (_, Some(block)) => Some(block),
            (Some(index), None) => match self.read_pieces(run, index, offset, later.clone())? {
                Some(window) => return Ok(window),
                None => None,
            },
            (None, None) => None,
        };
        let which = |blocks: &[index::Block]| index::block_of(blocks, offset);
        let block = block.map_or_else(|| self.store.block(self.log, run, which), Ok)?;
        let mut index = RecordIndex::new(&block).ok_or_else(|| malformed(self.store, run))?;
        let wanted = 1 + later.take_while(|later| *later < block.next).count() as u64;
        if wanted >= index.unread() {
            // No record is left for another visit.
            return Ok(Window::whole(run, Arc::new(index), block));
        }
        index.seal(&block);
        let index = Arc::new(index);
        self.store.keep(run, &block, Some(&index));
        Ok(Window::whole(run, index, block))
    }

    /// Reads the piece with an offset, and those behind it that are wanted. `None` if they are not
    /// as the index has them: only a read of the whole block decides what is damaged.
    fn read_pieces(
        &self,
        run: &Run,
        index: Arc<RecordIndex>,
        offset: u64,
        later: impl Iterator<Item = u64>,
    ) -> Result<Option<Window>, ReadError> {
        let pieces = index.pieces(offset, later).unwrap_or_default();
        let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else {
            return Ok(None);
        };
        let (files, start) = (&self.store.files, first.place().start);
        let at = index.place.start + start as u64;
        let mut buffer = vec![0; last.place().end - start];
        if let Err(error) = files.open(run.file)?.read_exact_at(&mut buffer, at) {
            return match unread(error, &files.path(run.file), at) {
                ReadError::Corrupt { .. } => Ok(None),
                error => Err(error),
            };
        }
        self.store.stats.read_bytes.add(buffer.len() as u64);
        if !record_index::verify(pieces, &buffer, start) {
            return Ok(None);
        }
        let offsets = first.first..last.offsets().end;
        Ok(Some(Window {
            run: run.place(),
            offsets,
            index,
            bytes: self.store.pinned.hold(buffer, 0),
            start,
            cursor: (0, 0),
        }))
    }
}

impl Window {
    fn whole(run: &Run, index: Arc<RecordIndex>, block: LoadedBlock) -> Self {
        Self {
            run: run.place(),
            offsets: index.offsets.clone(),
            index,
            bytes: block.bytes,
            start: 0,
            cursor: (0, 0),
        }
    }

    /// Place of a message in `bytes`. `piece` is the first offset of its piece, with its place.
    fn walk(&mut self, piece: (u64, usize), offset: u64) -> Option<Range<usize>> {
        let goes_on = piece.0 < self.cursor.0 && self.cursor.0 <= offset;
        let (from, at) = if goes_on { self.cursor } else { piece };
        let mut place = at..at;
        for _ in from..=offset {
            let (prefix, length) = records::next(self.bytes.get(place.end..)?, 0).ok()?;
            place = place.end + prefix..place.end + prefix + length;
        }
        self.cursor = (offset + 1, place.end);
        Some(place)
    }
}

/// The framing was checked before records were appended, so malformed ones are damaged.
pub(super) fn malformed(store: &Store, run: &Run) -> ReadError {
    ReadError::Corrupt {
        path: store.files.path(run.file),
        at: u64::from(run.at),
        kind: Corruption::Content,
    }
}
