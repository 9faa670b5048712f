//! A pack holds chunks of the logs of one shard, and never changes.
//!
//! ```text
//! pack = magic 8 | (length 4, little-endian | chunk)*
//! ```
//!
//! Each byte is hashed once. A chunk's digest is the first half of its SHA-256, and the pack's is
//! the SHA-256 of the lengths and digests of its chunks. So a chunk can be read and checked alone,
//! and a whole pack can be checked without knowing which of its chunks are still needed.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes, BytesMut};
use sha2::{Digest as _, Sha256};

/// Upper bound of a pack: the largest size that one aims at, a chunk, and the largest frame.
pub(crate) const PACK_BYTES_MAX: u32 = 256 << 20;
/// What a chunk takes in a pack beside its own bytes.
pub(crate) const LENGTH_BYTES: u32 = 4;

const MAGIC: [u8; 8] = *b"MRBKPACK";
/// Chunks below this size are copied together, so that a request does not have countless parts.
const COPIED_BYTES_MAX: usize = 16 << 10;

pub(crate) type ChunkDigest = [u8; 16];
pub(crate) type PackDigest = [u8; 32];

/// Where a chunk is in its pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Extent {
    pub(crate) at: u32,
    pub(crate) bytes: u32,
    pub(crate) digest: ChunkDigest,
}

impl Extent {
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.at) + u64::from(self.bytes)
    }
}

/// A pack that is ready to be written.
#[derive(Debug)]
pub(crate) struct SealedPack {
    pub(crate) parts: Vec<Bytes>,
    pub(crate) bytes: u32,
    pub(crate) digest: PackDigest,
    /// One for each chunk.
    pub(crate) extents: Vec<Extent>,
}

/// Makes a pack of these chunks; `None` if it would be too large.
pub(crate) fn seal<'a>(chunks: impl Iterator<Item = &'a Bytes>) -> Option<SealedPack> {
    let (mut parts, mut extents) = (Vec::new(), Vec::new());
    let mut copied = BytesMut::from(&MAGIC[..]);
    let mut whole = Sha256::new();
    let mut end = u32::try_from(MAGIC.len()).ok()?;
    for chunk in chunks {
        let extent = note(&mut whole, end + LENGTH_BYTES, chunk)?;
        end = extent.at + extent.bytes;
        copied.put_u32_le(extent.bytes);
        if chunk.len() < COPIED_BYTES_MAX {
            copied.put_slice(chunk);
        } else {
            parts.extend([copied.split().freeze(), chunk.clone()]);
        }
        extents.push(extent);
    }
    if !copied.is_empty() {
        parts.push(copied.freeze());
    }
    Some(SealedPack {
        parts,
        bytes: end,
        digest: whole.finalize().into(),
        extents,
    })
}

/// The chunks of a pack by their places; `None` unless it is a pack with this digest.
pub(crate) fn walk(pack: &[u8], digest: &PackDigest) -> Option<BTreeMap<u32, Extent>> {
    let mut rest = pack.strip_prefix(&MAGIC)?;
    let mut extents = BTreeMap::new();
    let mut whole = Sha256::new();
    while !rest.is_empty() {
        let (length, behind) = rest.split_first_chunk()?;
        let at = u32::try_from(pack.len() - behind.len()).ok()?;
        let (chunk, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        // No chunk is empty. A pack that was overwritten with zeros would seem to have millions.
        if chunk.is_empty() {
            return None;
        }
        extents.insert(at, note(&mut whole, at, chunk)?);
        rest = behind;
    }
    (PackDigest::from(whole.finalize()) == *digest).then_some(extents)
}

pub(crate) fn chunk_digest(chunk: &[u8]) -> ChunkDigest {
    let whole: [u8; 32] = Sha256::digest(chunk).into();
    *whole.first_chunk().expect("half of a digest is shorter")
}

/// Hashes a chunk, and adds it to the digest of its pack; `None` if the pack would be too large.
fn note(whole: &mut Sha256, at: u32, chunk: &[u8]) -> Option<Extent> {
    let extent = Extent {
        at,
        bytes: chunk.len().try_into().ok()?,
        digest: chunk_digest(chunk),
    };
    whole.update(extent.bytes.to_le_bytes());
    whole.update(extent.digest);
    (extent.end() <= u64::from(PACK_BYTES_MAX)).then_some(extent)
}
