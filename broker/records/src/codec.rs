//! Unpacks the records of a batch. No input makes a decoder take much more memory than the limit.

use std::fmt::Display;
use std::io::Read;

use bytes::{Buf as _, Bytes};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::error::BatchError;

/// The bits of a batch's attributes that name the compression.
const CODEC_BITS: i16 = 0b111;
/// Beginning of snappy in the framing of Java's library. Two versions of 4 bytes each follow.
pub(crate) const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_BYTES: usize = SNAPPY_MAGIC.len() + 8;
/// Three bytes of snappy unpack to 64 at most.
const SNAPPY_RATIO_MAX: usize = 22;

/// The compressions that Kafka defines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Codec {
    pub(crate) const fn of(attributes: i16) -> Result<Self, BatchError> {
        match attributes & CODEC_BITS {
            0 => Ok(Self::None),
            1 => Ok(Self::Gzip),
            2 => Ok(Self::Snappy),
            3 => Ok(Self::Lz4),
            4 => Ok(Self::Zstd),
            other => Err(BatchError::Codec(other)),
        }
    }

    pub(crate) fn unpack(self, packed: &Bytes, limit: usize) -> Result<Bytes, BatchError> {
        let unpacked = match self {
            Self::None => return Ok(packed.clone()),
            Self::Gzip => read_all(
                "gzip",
                flate2::bufread::MultiGzDecoder::new(&packed[..]),
                limit,
            ),
            Self::Snappy => snappy(packed, limit),
            Self::Lz4 => read_all(
                "lz4",
                lz4_flex::frame::FrameDecoder::new(&packed[..]),
                limit,
            ),
            Self::Zstd => zstd(packed, limit),
        };
        unpacked.map(Bytes::from)
    }
}

fn damaged(codec: &'static str, reason: impl Display) -> BatchError {
    let reason = reason.to_string();
    BatchError::Unpack { codec, reason }
}

fn read_all(codec: &'static str, decoder: impl Read, limit: usize) -> Result<Vec<u8>, BatchError> {
    let mut out = Vec::new();
    let read = decoder.take(limit as u64 + 1).read_to_end(&mut out);
    if read.map_err(|error| damaged(codec, error))? > limit {
        return Err(BatchError::UnpackedSize { limit });
    }
    Ok(out)
}

fn snappy(packed: &[u8], limit: usize) -> Result<Vec<u8>, BatchError> {
    let mut out = Vec::new();
    if !packed.starts_with(SNAPPY_MAGIC) {
        return snappy_block(packed, &mut out, limit).map(|()| out);
    }
    let cut = || damaged("snappy", "a block is cut off");
    let mut rest = packed.get(SNAPPY_HEADER_BYTES..).ok_or_else(cut)?;
    while !rest.is_empty() {
        let length = rest.try_get_u32().map_err(|_| cut())?;
        let (block, behind) = rest.split_at_checked(length as usize).ok_or_else(cut)?;
        snappy_block(block, &mut out, limit)?;
        rest = behind;
    }
    Ok(out)
}

fn snappy_block(block: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), BatchError> {
    let length = snap::raw::decompress_len(block).map_err(|error| damaged("snappy", error))?;
    if length > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(damaged("snappy", "a block claims more than it can hold"));
    }
    let start = out.len();
    if start + length > limit {
        return Err(BatchError::UnpackedSize { limit });
    }
    out.resize(start + length, 0);
    let unpacked = snap::raw::Decoder::new().decompress(block, &mut out[start..]);
    unpacked.map(drop).map_err(|error| damaged("snappy", error))
}

/// The streaming decoder holds a whole window back, which a frame can set to 128 MiB. Decoding up
/// to the limit bounds the memory whatever the window is.
fn zstd(mut packed: &[u8], limit: usize) -> Result<Vec<u8>, BatchError> {
    let mut out = Vec::new();
    while !packed.is_empty() {
        // A decoder that is used again would reserve the window in advance.
        let mut decoder = FrameDecoder::new();
        let until = BlockDecodingStrategy::UptoBytes(limit - out.len() + 1);
        let decoded = decoder.init(&mut packed);
        let decoded = decoded.and_then(|()| decoder.decode_blocks(&mut packed, until));
        let is_whole = decoded.map_err(|error| damaged("zstd", error))?;
        if !is_whole || out.len() + decoder.can_collect() > limit {
            return Err(BatchError::UnpackedSize { limit });
        }
        let collected = decoder.collect_to_writer(&mut out);
        collected.map_err(|error| damaged("zstd", error))?;
    }
    Ok(out)
}
