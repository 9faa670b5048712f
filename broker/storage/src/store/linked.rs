//! A linked segment has the same content as any other, but leaves large bodies in the journal file
//! to which they were first written. It is written once and never grows. Little-endian:
//!
//! ```text
//! file    = own bytes | extent* | trailer
//! extent  = place in the segment 4 | length 4 | place in the journal file 8
//! trailer = journal file 8 | size of the segment 8 | extents 4 | crc of the segment 4
//!         | version 4 | crc 4 | magic 8
//! ```
//! The own bytes are the segment without its extents. The last crc covers the extents and the
//! trailer before it. Readers get the whole segment, and verify its frames as those of any other.
//! Written from feature level 4 on.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::blocks::unread;
use crate::data_dir::DataDir;
use crate::disk::{DiskFile, OpenMode};
use crate::error::{Action, Corruption, ReadError, failed};
use crate::journal::files::open_linked;
use crate::size::in_memory;

const MAGIC: [u8; 8] = *b"MRLINKED";
const VERSION: u32 = 1;
const EXTENT_BYTES: u64 = 16;
const TRAILER_BYTES: u64 = 40;
/// Size of the trailer's last crc and magic number.
const UNCOVERED_BYTES: usize = 12;
/// Separates the two numbers in a name.
const INFIX: &str = ".in-journal-";
/// Length of the number of a journal file in a name.
const SOURCE_DIGITS: usize = 16;

/// A part of a segment that is in the journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    /// Place in the segment.
    start: u64,
    bytes: u64,
    /// Place in the journal file.
    source_at: u64,
    /// Number of own bytes before the extent.
    own_before: u64,
}

/// Says which parts of a segment are in a journal file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkTable {
    /// Number of the journal file.
    pub(crate) source: u64,
    /// Size of the whole segment.
    pub(crate) bytes: u64,
    /// Checksum of the whole segment, which a copy has to match.
    pub(crate) crc: u32,
    own_bytes: u64,
    /// In ascending order.
    extents: Vec<Extent>,
}

/// A linked segment that is open for reading.
pub(crate) struct LinkedSegment {
    own: Arc<dyn DiskFile>,
    source: Arc<dyn DiskFile>,
    pub(crate) table: LinkTable,
}

pub(crate) fn name(number: u64, source: u64) -> String {
    format!("{number:016}{INFIX}{source:016x}")
}

/// The numbers of the segment and of its journal file; `None` if it is not such a name.
pub(crate) fn parse_name(name: &str) -> Option<(u64, u64)> {
    let number = name.split_once(INFIX)?.0.parse().ok()?;
    let source = source_in(name)?;
    (self::name(number, source) == name).then_some((number, source))
}

/// The number of the journal file in a name, which may have more before and behind it.
pub(crate) fn source_in(name: &str) -> Option<u64> {
    let digits = name.split_once(INFIX)?.1.get(..SOURCE_DIGITS)?;
    u64::from_str_radix(digits, 16).ok()
}

impl LinkTable {
    /// The table of an empty segment.
    pub(crate) fn new(source: u64) -> Self {
        Self {
            source,
            ..Self::default()
        }
    }

    /// Appends bytes that are in the segment's own file.
    pub(crate) fn push_own(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
        self.own_bytes += bytes.len() as u64;
    }

    /// Appends bytes that the journal file has at `source_at`.
    pub(crate) fn push_linked(&mut self, bytes: &[u8], source_at: u64) {
        self.extents.push(Extent {
            start: self.bytes,
            bytes: bytes.len() as u64,
            source_at,
            own_before: self.own_bytes,
        });
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
    }

    /// The extents and the trailer.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let narrow = |number: u64| u32::try_from(number).expect("a segment is bounded");
        let count = self.extents.len() as u64;
        let mut bytes = Vec::with_capacity(in_memory(count * EXTENT_BYTES + TRAILER_BYTES));
        for extent in &self.extents {
            bytes.put_u32_le(narrow(extent.start));
            bytes.put_u32_le(narrow(extent.bytes));
            bytes.put_u64_le(extent.source_at);
        }
        bytes.put_u64_le(self.source);
        bytes.put_u64_le(self.bytes);
        bytes.put_u32_le(narrow(count));
        bytes.put_u32_le(self.crc);
        bytes.put_u32_le(VERSION);
        let crc = crc32c::crc32c(&bytes);
        bytes.put_u32_le(crc);
        bytes.put_slice(&MAGIC);
        bytes
    }

    /// Reads the table from the end of a file, and checks that it names this journal file.
    pub(crate) fn read(file: &dyn DiskFile, path: &Path, source: u64) -> Result<Self, ReadError> {
        let corrupt = |at, kind| ReadError::Corrupt {
            path: path.into(),
            at,
            kind,
        };
        let found = file.bytes().map_err(failed(Action::Read, path))?;
        let read_last = |expected: u64| {
            let short = || corrupt(0, Corruption::Short { expected, found });
            let at = found.checked_sub(expected).ok_or_else(short)?;
            let mut bytes = vec![0; in_memory(expected)];
            let read = file.read_exact_at(&mut bytes, at);
            read.map_err(|error| unread(error, path, at))?;
            Ok::<_, ReadError>((at, bytes))
        };
        let (at, trailer) = read_last(TRAILER_BYTES)?;
        if !trailer.ends_with(&MAGIC) {
            return Err(corrupt(at, Corruption::Magic));
        }
        let count = u64::from((&trailer[16..]).get_u32_le());
        let (at, bytes) = read_last(count * EXTENT_BYTES + TRAILER_BYTES)?;
        let (covered, mut crc) = bytes.split_at(bytes.len() - UNCOVERED_BYTES);
        if crc32c::crc32c(covered) != crc.get_u32_le() {
            return Err(corrupt(at, Corruption::Checksum));
        }
        let table = Self::decode(covered, count);
        let table = table.filter(|table| table.source == source && table.own_bytes == at);
        table.ok_or_else(|| corrupt(at, Corruption::Content))
    }

    /// `bytes` has `count` extents and the beginning of the trailer.
    fn decode(mut bytes: &[u8], count: u64) -> Option<Self> {
        let (mut extents, mut end, mut own_bytes) = (Vec::new(), 0, 0);
        for _ in 0..count {
            let (start, length) = (u64::from(bytes.get_u32_le()), u64::from(bytes.get_u32_le()));
            let source_at = bytes.get_u64_le();
            source_at.checked_add(length)?;
            own_bytes += start.checked_sub(end)?;
            end = start + length;
            extents.push(Extent {
                start,
                bytes: length,
                source_at,
                own_before: own_bytes,
            });
        }
        let (source, size) = (bytes.get_u64_le(), bytes.get_u64_le());
        let (stated, crc, version) = (bytes.get_u32_le(), bytes.get_u32_le(), bytes.get_u32_le());
        let table = Self {
            source,
            bytes: size,
            crc,
            own_bytes: own_bytes + size.checked_sub(end)?,
            extents,
        };
        (u64::from(stated) == count && version == VERSION).then_some(table)
    }
}

impl LinkedSegment {
    /// Opens the segment at `path` and its journal file. A damaged table is read a second time,
    /// because a bit may have flipped on its way.
    pub(crate) fn open(dir: &DataDir, path: &Path, source: u64) -> Result<Self, ReadError> {
        let own = dir.disk().open(path, OpenMode::Read);
        let own = own.map_err(failed(Action::Open, path))?;
        let table = match LinkTable::read(&*own, path, source) {
            Err(ReadError::Corrupt { .. }) => LinkTable::read(&*own, path, source),
            table => table,
        }?;
        let source = open_linked(dir, source)?;
        Ok(Self { own, source, table })
    }

    /// The file and the place in it of the segment's byte `at`, and how many bytes follow there.
    fn locate(&self, at: u64) -> (&dyn DiskFile, u64, u64) {
        let LinkTable { extents, .. } = &self.table;
        let next = extents.partition_point(|extent| extent.start + extent.bytes <= at);
        let (own_end, end) = match extents.get(next) {
            Some(extent) if extent.start <= at => {
                let within = at - extent.start;
                let source_at = extent.source_at + within;
                return (&*self.source, source_at, extent.bytes - within);
            }
            Some(extent) => (extent.own_before, extent.start),
            None => (self.table.own_bytes, self.table.bytes),
        };
        (&*self.own, own_end - (end - at), end - at)
    }
}

impl DiskFile for LinkedSegment {
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.table.bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while !buffer.is_empty() {
            let (file, at, bytes) = self.locate(offset);
            let bytes = bytes.min(buffer.len() as u64);
            let (part, rest) = buffer.split_at_mut(in_memory(bytes));
            file.read_exact_at(part, at)?;
            (buffer, offset) = (rest, offset + bytes);
        }
        Ok(())
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<usize> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.own.sync_data()
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.own.drop_cached()?;
        self.source.drop_cached()
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.table.bytes)
    }

    fn created(&self) -> io::Result<Option<u64>> {
        self.own.created()
    }

    fn set_bytes(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}
