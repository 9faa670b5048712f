//! A segment is a file of message bodies, little-endian. A log with much to write has segments of
//! its own, logs with little to write share one. Each log writes one run at a time:
//!
//! ```text
//! file  = header | run*
//! header= magic 8 | crc 4 | version 4 | shard 4 | number 8
//! run   = frame* | index?
//! frame = crc of the header 4 | crc of the content 4 | length of the content 4
//!       | offsets covered 3 | layout 1 | first offset 8 | stored at 6 | messages 2 | content
//! ```
//! The manifest of a checkpoint says where the runs are; nothing else in the file is read. The
//! first crc of a frame covers the rest of the frame's header. Both crcs are seeded with shard and
//! log, so that a frame of another log cannot pass for one of this log. Every read verifies what it
//! returns.
//!
//! The layout says what the content is. Its lower half is the kind: 0 for one record for each
//! offset, 1 for a list of offsets (see `offsets`) and the records behind it, 2 for a packed batch
//! (see `packed`). The upper half is the codec of the content: 0 for none, which is the only one
//! yet. Only a frame of kind 1 states its number of messages. Kind 1 is only in files of version 2,
//! and kind 2 is written from feature level 4 on.

use std::ops::Range;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use millrace_types::{LogId, ShardId, Wall};

use super::offsets::{self, Offsets};
use crate::disk::DiskFile;
use crate::error::{Action, Corruption, OpenError, ReadError, failed};
use crate::size::in_memory;

/// Size of the file header.
pub(crate) const HEADER_BYTES: u64 = 28;
/// `HEADER_BYTES` as the length of an array.
pub(crate) const HEADER_SIZE: usize = in_memory(HEADER_BYTES);
/// Size of a frame without its records.
pub(crate) const FRAME_HEADER_BYTES: usize = 32;
/// A segment grows to about this size. It is small enough to be removed soon after its messages.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// Format version of files whose frames have layout 0 only.
pub(crate) const VERSION_DENSE: u32 = 1;
/// The latest format version.
pub(crate) const VERSION: u32 = 2;

const MAGIC: [u8; 8] = *b"MRSEGMNT";
/// Upper bound of the records in a frame, in bytes. A larger length is damage.
pub(crate) const FRAME_BYTES_MAX: u32 = 64 << 20;
/// Upper bound of the offsets that a frame covers.
pub(crate) const FRAME_OFFSETS_MAX: u64 = (1 << 24) - 1;
/// Position of the layout in the number that it shares with the covered offsets.
const LAYOUT_SHIFT: u32 = 24;
/// Latest time of a frame that states its number of messages: in about 8900 years.
pub(crate) const SPACED_MILLIS_MAX: u64 = (1 << MESSAGES_SHIFT) - 1;
/// Position of the number of messages in the number that it shares with the time.
const MESSAGES_SHIFT: u32 = 48;

/// What the content of a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// One record for each offset.
    Dense,
    /// A list of the offsets that have messages, and their records.
    Spaced,
    /// A list of the offsets that have messages, and one packed batch.
    Packed,
}

impl Layout {
    const fn encode(self) -> u8 {
        match self {
            Self::Dense => 0,
            Self::Spaced => 1,
            Self::Packed => 2,
        }
    }

    const fn decode(byte: u8) -> Result<Self, Corruption> {
        match byte {
            0 => Ok(Self::Dense),
            1 => Ok(Self::Spaced),
            2 => Ok(Self::Packed),
            _ => Err(Corruption::Layout { found: byte }),
        }
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) content_crc: u32,
    pub(crate) length: u32,
    pub(crate) layout: Layout,
    /// Number of messages. A packed frame that was read may have fewer.
    pub(crate) count: u32,
    pub(crate) first: u64,
    /// Number of offsets from `first` on that the frame covers.
    pub(crate) span: u32,
    pub(crate) stored_at: Wall,
}

#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) header: FrameHeader,
    /// What follows the header in the file.
    pub(crate) content: Bytes,
    pub(crate) offsets: Offsets,
    /// The records of these offsets.
    pub(crate) records: Bytes,
    /// All offsets of the packed batch that `records` is, if it is one.
    pub(crate) packed: Option<Range<u64>>,
}

pub(crate) fn name(number: u64) -> String {
    format!("{number:016}.seg")
}

/// The number in the name of a segment's file; `None` if it is not such a name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    let number = name.strip_suffix(".seg")?.parse().ok()?;
    Some(number).filter(|number| self::name(*number) == name)
}

/// Seed of the checksums of a log's frames.
pub(crate) fn seed(shard: ShardId, log: LogId) -> u32 {
    crc32c::crc32c_append(
        crc32c::crc32c(&shard.get().to_le_bytes()),
        &log.get().to_le_bytes(),
    )
}

/// The header of a segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) shard: ShardId,
    /// The number in the file's name.
    pub(crate) number: u64,
}

impl SegmentHeader {
    /// Encodes the header of a file with this format version.
    pub(crate) fn encode(self, version: u32) -> Vec<u8> {
        let mut covered = Vec::with_capacity(HEADER_SIZE);
        covered.put_u32_le(version);
        covered.put_u32_le(self.shard.get());
        covered.put_u64_le(self.number);
        let mut header = Vec::with_capacity(HEADER_SIZE);
        header.put_slice(&MAGIC);
        header.put_u32_le(crc32c::crc32c(&covered));
        header.put_slice(&covered);
        header
    }

    /// Returns the format version and the header.
    pub(crate) fn decode(bytes: &[u8; HEADER_SIZE]) -> Result<(u32, Self), Corruption> {
        if bytes[..8] != MAGIC {
            return Err(Corruption::Magic);
        }
        let mut rest = &bytes[8..];
        let crc = rest.get_u32_le();
        if crc32c::crc32c(rest) != crc {
            return Err(Corruption::Checksum);
        }
        let version = rest.get_u32_le();
        let shard = ShardId::new(rest.get_u32_le());
        let number = rest.get_u64_le();
        Ok((version, Self { shard, number }))
    }

    /// Checks that a file starts with this header, and returns the format version. If it does not,
    /// the header is read a second time, because a bit may have flipped on its way.
    pub(crate) fn check(self, file: &dyn DiskFile, path: &Path) -> Result<u32, OpenError> {
        match self.check_once(file, path) {
            Err(OpenError::Corrupt { .. }) => self.check_once(file, path),
            checked => checked,
        }
    }

    fn check_once(self, file: &dyn DiskFile, path: &Path) -> Result<u32, OpenError> {
        let corrupt = |kind| OpenError::Corrupt {
            path: path.into(),
            at: 0,
            kind,
        };
        let found = file.bytes().map_err(failed(Action::Read, path))?;
        let expected = HEADER_BYTES;
        if found < expected {
            return Err(corrupt(Corruption::Short { expected, found }));
        }
        let mut bytes = [0; HEADER_SIZE];
        file.read_exact_at(&mut bytes, 0)
            .map_err(failed(Action::Read, path))?;
        let (version, header) = Self::decode(&bytes).map_err(corrupt)?;
        if version > VERSION {
            let (path, supported) = (path.into(), VERSION);
            return Err(OpenError::NewerVersion {
                path,
                found: version,
                supported,
            });
        }
        if header != self {
            return Err(corrupt(Corruption::Content));
        }
        Ok(version)
    }
}

impl FrameHeader {
    /// The header of a frame with this content, which has `count` messages within `range`.
    pub(crate) fn new(
        layout: Layout,
        (range, count): (Range<u64>, u64),
        stored_at: Wall,
        content: &[&[u8]],
        seed: u32,
    ) -> Self {
        let length: usize = content.iter().map(|part| part.len()).sum();
        let length = u32::try_from(length).expect("batches are bounded");
        assert!(length <= FRAME_BYTES_MAX, "a frame of {length} bytes");
        let span = range.end - range.start;
        assert!(
            span <= FRAME_OFFSETS_MAX && count <= span,
            "batches are bounded"
        );
        let narrow = |number: u64| u32::try_from(number).expect("checked above");
        let crc = |crc, part: &&[u8]| crc32c::crc32c_append(crc, part);
        Self {
            content_crc: content.iter().fold(seed, crc),
            length,
            layout,
            count: narrow(count),
            first: range.start,
            span: narrow(span),
            stored_at,
        }
    }

    pub(crate) fn encode(&self, seed: u32, target: &mut Vec<u8>) {
        let start = target.len();
        target.put_u32_le(0);
        target.put_u32_le(self.content_crc);
        target.put_u32_le(self.length);
        target.put_u32_le(self.span | u32::from(self.layout.encode()) << LAYOUT_SHIFT);
        target.put_u64_le(self.first);
        let messages = match self.layout {
            Layout::Dense | Layout::Packed => 0,
            Layout::Spaced => u64::from(self.count),
        };
        target.put_u64_le(self.stored_at.as_millis() | messages << MESSAGES_SHIFT);
        let crc = crc32c::crc32c_append(seed, &target[start + 4..]);
        target[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    }

    /// `bytes` must have at least `FRAME_HEADER_BYTES`.
    pub(crate) fn decode(bytes: &[u8], seed: u32) -> Result<Self, Corruption> {
        let mut rest = &bytes[..FRAME_HEADER_BYTES];
        let crc = rest.get_u32_le();
        if crc32c::crc32c_append(seed, rest) != crc {
            return Err(Corruption::Checksum);
        }
        let (content_crc, length, covered) =
            (rest.get_u32_le(), rest.get_u32_le(), rest.get_u32_le());
        let [.., layout] = covered.to_le_bytes();
        let (layout, span) = (Layout::decode(layout)?, covered & ((1 << LAYOUT_SHIFT) - 1));
        let (first, stored) = (rest.get_u64_le(), rest.get_u64_le());
        let (count, stored_at) = match layout {
            Layout::Dense | Layout::Packed => (span, stored),
            Layout::Spaced => {
                let messages = u32::try_from(stored >> MESSAGES_SHIFT).unwrap_or(u32::MAX);
                (messages, stored & ((1 << MESSAGES_SHIFT) - 1))
            }
        };
        if length > FRAME_BYTES_MAX || count == 0 || count > span {
            return Err(Corruption::Length);
        }
        if first.checked_add(u64::from(span)).is_none() {
            return Err(Corruption::Content);
        }
        Ok(Self {
            content_crc,
            length,
            layout,
            count,
            first,
            span,
            stored_at: Wall::from_millis(stored_at),
        })
    }

    /// The first offset that the frame covers, and the one after the last.
    pub(crate) fn range(&self) -> Range<u64> {
        self.first..self.first + u64::from(self.span)
    }
}

/// Splits data into frames and verifies their checksums. `at` is the place of the data in the file.
pub(crate) fn frames(
    mut rest: Bytes,
    path: &Path,
    mut at: u64,
    seed: u32,
) -> Result<Vec<Frame>, ReadError> {
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let corrupt = |kind| ReadError::Corrupt {
            path: path.into(),
            at,
            kind,
        };
        if rest.len() < FRAME_HEADER_BYTES {
            let (expected, found) = (FRAME_HEADER_BYTES as u64, rest.len() as u64);
            return Err(corrupt(Corruption::Short { expected, found }));
        }
        let header = FrameHeader::decode(&rest, seed).map_err(corrupt)?;
        rest.advance(FRAME_HEADER_BYTES);
        if header.length as usize > rest.len() {
            let (expected, found) = (u64::from(header.length), rest.len() as u64);
            return Err(corrupt(Corruption::Short { expected, found }));
        }
        let content = rest.split_to(header.length as usize);
        let crc = crc32c::crc32c_append(seed, &content);
        if crc != header.content_crc && !millrace_types::mutant!(ChecksumSkipped) {
            return Err(corrupt(Corruption::Checksum));
        }
        let (mut records, mut packed) = (content.clone(), None);
        let offsets = match header.layout {
            Layout::Dense => Offsets::Dense(header.range()),
            Layout::Spaced => offsets::decode(&mut records, header.range(), header.count)
                .ok_or_else(|| corrupt(Corruption::Content))?,
            Layout::Packed => {
                let (all, offsets) = super::packed::decode(&mut records, &header.range())
                    .ok_or_else(|| corrupt(Corruption::Content))?;
                packed = Some(all);
                offsets
            }
        };
        at += FRAME_HEADER_BYTES as u64 + u64::from(header.length);
        frames.push(Frame {
            header,
            content,
            offsets,
            records,
            packed,
        });
    }
    Ok(frames)
}
