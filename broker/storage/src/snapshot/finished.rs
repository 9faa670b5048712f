//! The trailer of a segment that an import has finished, by which a later import finds its runs.
//!
//! ```text
//! trailer = segment and runs (postcard) | their length 4 | crc 4
//! ```
//! It is written after the segment is synced, so a valid trailer proves that the runs are durable.
//! It lies behind the segment's valid data, and is cut or overwritten once the segment is in force.
//! Written from feature level 6 on.

use bytes::{Buf as _, BufMut as _};
use millrace_types::{LogId, ShardId};
use serde::{Deserialize, Serialize};

use crate::checkpoint::ListedSegment;
use crate::data_dir::DataDir;
use crate::disk::OpenMode;
use crate::store::run::Run;
use crate::store::{files, segment};

/// Size of the length and the checksum.
const END_BYTES: u64 = 8;
/// Seed of the checksum, which a later format changes.
const SEED: u32 = u32::from_le_bytes(*b"MRF1");

#[derive(Serialize, Deserialize)]
pub(crate) struct FinishedSegment {
    pub(super) segment: ListedSegment,
    pub(super) runs: Vec<(LogId, Run)>,
}

impl FinishedSegment {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_vec(self).expect("plain data in memory encodes");
        let length = u32::try_from(bytes.len()).expect("a segment is bounded");
        let crc = crc32c::crc32c_append(SEED, &bytes);
        bytes.put_u32_le(length);
        bytes.put_u32_le(crc);
        bytes
    }

    /// `None` if the segment has no valid trailer, or cannot be read.
    pub(crate) fn read(dir: &DataDir, shard: ShardId, number: u64) -> Option<Self> {
        let path = files::directory(dir, shard).join(segment::name(number));
        let file = dir.disk().open(&path, OpenMode::Read).ok()?;
        let before = |end: u64, length: u64| {
            let at = end.checked_sub(length)?;
            let mut bytes = vec![0; usize::try_from(length).ok()?];
            file.read_exact_at(&mut bytes, at).ok()?;
            Some((at, bytes))
        };
        let (at, end) = before(file.bytes().ok()?, END_BYTES)?;
        let mut end = &end[..];
        let (length, crc) = (end.get_u32_le(), end.get_u32_le());
        let (at, bytes) = before(at, length.into())?;
        if crc32c::crc32c_append(SEED, &bytes) != crc {
            return None;
        }
        let found: Self = postcard::from_bytes(&bytes).ok()?;
        let is_within = |run: &Run| run.is_sound() && run.file == number && run.bytes_end() <= at;
        let fits = (found.segment.number, found.segment.bytes) == (number, at);
        (fits && found.runs.iter().all(|(_, run)| is_within(run))).then_some(found)
    }
}
