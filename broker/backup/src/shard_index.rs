//! The object `shard-N.outline`: which offsets of a shard are alive, and which chunks have them.
//!
//! ```text
//! outline = magic 8 | postcard
//! ```
//!
//! It has about 30 bytes for each chunk. The manifest has its checksum.

use std::ops::Range;

use bytes::Bytes;
use millrace_storage::{FrameChunk, LogOutline, ShardOutline};
use millrace_types::{LogId, Offset, ShardId};
use serde::{Deserialize, Serialize};

use crate::BackupError;
use crate::layout::PackId;
use crate::pack::Extent;
use crate::pack_list::PackList;

pub(crate) const MAGIC: [u8; 8] = *b"MRBKOUT1";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShardIndex {
    pub(crate) outline: ShardOutline,
    /// The packs that the chunks are in.
    pub(crate) packs: Vec<PackId>,
    /// For each log of the outline its chunks: ascending, and without overlap.
    pub(crate) chunks: Vec<Vec<StoredChunk>>,
}

/// A [`FrameChunk`] in a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredChunk {
    pub(crate) first: Offset,
    /// Number of the offsets that it stands for.
    pub(crate) span: u64,
    /// Messages in it; some may have died since it was written.
    pub(crate) messages: u64,
    /// Index into [`ShardIndex::packs`].
    pub(crate) pack: usize,
    pub(crate) extent: Extent,
}

impl StoredChunk {
    pub(crate) const fn offsets(&self) -> Range<Offset> {
        self.first..self.first.plus(self.span)
    }

    pub(crate) const fn with_bytes(&self, log: LogId, bytes: Bytes) -> FrameChunk {
        FrameChunk {
            log,
            first: self.first,
            end: self.first.plus(self.span),
            messages: self.messages,
            bytes,
        }
    }
}

impl ShardIndex {
    /// All chunks, ascending by log and offset.
    pub(crate) fn all(&self) -> impl Iterator<Item = (LogId, StoredChunk)> {
        let logs = self.outline.logs.iter().zip(&self.chunks);
        logs.flat_map(|(log, chunks)| chunks.iter().map(|chunk| (log.log, *chunk)))
    }

    pub(crate) fn log(&self, log: LogId) -> Option<(&LogOutline, &[StoredChunk])> {
        let at = self.outline.logs.binary_search_by_key(&log, |log| log.log);
        at.ok()
            .map(|at| (&self.outline.logs[at], &*self.chunks[at]))
    }

    pub(crate) fn chunk_bytes(&self) -> u64 {
        let sizes = self.all().map(|(_, chunk)| u64::from(chunk.extent.bytes));
        sizes.sum()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, MAGIC.to_vec())
            .expect("an outline has only plain fields")
    }

    pub(crate) fn decode(
        key: &str,
        content: &[u8],
        shard: ShardId,
        list: &PackList,
    ) -> Result<Self, BackupError> {
        let decoded = content.strip_prefix(&MAGIC).map(postcard::take_from_bytes);
        let index: Self = match decoded {
            Some(Ok((index, []))) => index,
            _ => return Err(BackupError::damaged(key, "it is not an outline")),
        };
        let pack_bytes = index.packs.iter().map(|id| Some(list.find(*id)?.bytes));
        let flaw = match pack_bytes.collect::<Option<Vec<_>>>() {
            _ if index.outline.shard != shard => Some("it is the outline of another shard"),
            None => Some("it needs a pack that the backup does not list"),
            Some(pack_bytes) => index.flaw(&pack_bytes),
        };
        flaw.map_or(Ok(index), |flaw| Err(BackupError::damaged(key, flaw)))
    }

    /// What keeps the shard from being restored, if its packs have these sizes.
    pub(crate) fn flaw(&self, pack_bytes: &[u32]) -> Option<&'static str> {
        let is_inside = |chunk: &StoredChunk| {
            let size = pack_bytes.get(chunk.pack);
            size.is_some_and(|&size| chunk.extent.end() <= u64::from(size))
        };
        let is_valid = |chunk: &StoredChunk| {
            let has_end = chunk.first.get().checked_add(chunk.span).is_some();
            has_end && (1..=chunk.span).contains(&chunk.messages) && chunk.extent.bytes > 0
        };
        let mut logs = self.outline.logs.iter().zip(&self.chunks);
        if !self.outline.is_sound() || self.outline.logs.len() != self.chunks.len() {
            Some("its logs are not valid")
        } else if !self.chunks.iter().flatten().all(is_valid) {
            Some("a chunk is not valid")
        } else if !self.chunks.iter().flatten().all(is_inside) || self.has_overlap() {
            Some("a chunk has no place of its own in a pack")
        } else if !logs.all(|(log, chunks)| covers(log, chunks)) {
            Some("its chunks do not cover each live message once")
        } else {
            None
        }
    }

    /// True if two chunks share bytes, so that a restore would read more than the packs have.
    fn has_overlap(&self) -> bool {
        let places = self.all().map(|(_, chunk)| {
            let StoredChunk { pack, extent, .. } = chunk;
            (self.packs[pack], u64::from(extent.at), extent.end())
        });
        let mut places: Vec<_> = places.collect();
        places.sort_unstable();
        !places.is_sorted_by(|one, next| one.0 < next.0 || one.2 <= next.1)
    }
}

fn covers(log: &LogOutline, chunks: &[StoredChunk]) -> bool {
    let offsets = chunks.iter().map(StoredChunk::offsets);
    chunks.is_sorted_by(|one, next| one.offsets().end <= next.first)
        && log.uncovered(offsets).is_empty()
}
