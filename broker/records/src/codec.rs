//! Unpacks the records of a batch. No input makes a decoder take much more memory than the limit.

use std::fmt::Display;
use std::io::{BufRead as _, Read};

use bytes::{Buf as _, Bytes};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::error::BatchError;

/// The bits of a batch's attributes that name the compression.
pub(crate) const CODEC_BITS: i16 = 0b111;
/// Beginning of snappy in the framing of Java's library. Two versions of 4 bytes each follow.
pub(crate) const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_BYTES: usize = SNAPPY_MAGIC.len() + 8;
/// Three bytes of snappy unpack to 64 at most.
const SNAPPY_RATIO_MAX: usize = 22;
/// Header of an uncompressed block of no bytes, which the format of lz4 frames allows.
const LZ4_EMPTY_BLOCK: [u8; 4] = [0, 0, 0, 0x80];
/// The first buffer for unpacked records has this many times their compressed size.
const USUAL_RATIO: usize = 2;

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

    pub(crate) fn unpack(self, packed: Bytes, limit: usize) -> Result<Bytes, BatchError> {
        let room = || Vec::with_capacity(limit.min(packed.len() * USUAL_RATIO));
        let unpacked = match self {
            Self::None => return Ok(packed),
            Self::Gzip => {
                let decoder = flate2::bufread::MultiGzDecoder::new(&packed[..]);
                gzip(decoder, room(), limit)
            }
            Self::Snappy => snappy(&packed, limit),
            Self::Lz4 => lz4(&packed, room(), limit),
            Self::Zstd => zstd(&packed, limit),
        };
        unpacked.map(Bytes::from)
    }
}

fn damaged(codec: &'static str, reason: impl Display) -> BatchError {
    let reason = reason.to_string();
    BatchError::Unpack { codec, reason }
}

fn gzip(decoder: impl Read, mut out: Vec<u8>, limit: usize) -> Result<Vec<u8>, BatchError> {
    let read = decoder.take(limit as u64 + 1).read_to_end(&mut out);
    if read.map_err(|error| damaged("gzip", error))? > limit {
        return Err(BatchError::UnpackedSize { limit });
    }
    Ok(out)
}

fn lz4(packed: &[u8], mut out: Vec<u8>, limit: usize) -> Result<Vec<u8>, BatchError> {
    let mut decoder = lz4_flex::frame::FrameDecoder::new(packed);
    loop {
        let block = decoder.fill_buf().map_err(|error| damaged("lz4", error))?;
        let length = block.len();
        if length == 0 {
            return Ok(out);
        }
        if out.len() + length > limit {
            return Err(BatchError::UnpackedSize { limit });
        }
        out.extend_from_slice(block);
        decoder.consume(length);
        // The library refuses a frame that lacks its end mark or ends with an empty block, but
        // stored batches have both. Records that are missing are noticed later.
        let next = decoder.get_ref().first_chunk::<4>();
        if next.is_none_or(|header| *header == LZ4_EMPTY_BLOCK) {
            return Ok(out);
        }
    }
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
