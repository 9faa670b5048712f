//! Writes runs to one segment, some bodies at a time and without copying them.
//!
//! What it has written counts only when the checkpoint that lists it is durable.

use std::io::IoSlice;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{ShardId, Wall};

use super::index::{self, BLOCK_BYTES, Block};
use super::linked::LinkTable;
use super::offsets;
use super::packed::Packing;
use super::run::Run;
use super::segment::{
    self, FRAME_HEADER_BYTES, FRAME_OFFSETS_MAX, FrameHeader, Layout, SegmentHeader,
};
use crate::disk::{DiskFile, SYNC_EVERY_BYTES};
use crate::error::{Action, DiskFailure, failed};
use crate::records;

/// Bytes passed to the disk at a time.
const WRITE_BYTES: u64 = 1 << 20;
/// Upper bound of the records in a frame, unless a single record is larger. A frame is read as a
/// whole, and each of its messages keeps all of it in memory.
const FRAME_RECORDS_BYTES_MAX: usize = BLOCK_BYTES as usize - FRAME_HEADER_BYTES;

/// Records of one batch that are alive and have no gap between them, or a packed batch.
pub(super) struct BatchPart {
    pub(super) range: Range<u64>,
    pub(super) stored_at: Wall,
    pub(super) records: Bytes,
    pub(super) framing: Framing,
    /// Where the journal has `records`, if they are to be linked.
    pub(super) origin: Option<Origin>,
}

/// A place in a journal file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) file: u64,
    pub(super) at: u64,
}

/// Whether the records of a part are known to be split correctly into messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// The division into messages is valid, so the part may share a frame with others.
    Checked,
    /// The records have not been checked since they arrived.
    Unchecked,
    /// The part is a packed batch, which gets one frame to itself.
    Packed(Box<Packing>),
}

impl BatchPart {
    /// Size of the part in a segment.
    pub(super) fn frame_bytes(&self) -> u64 {
        FRAME_HEADER_BYTES as u64 + self.records.len() as u64
    }

    /// The offsets that have messages.
    pub(super) fn live(&self) -> &[Range<u64>] {
        match &self.framing {
            Framing::Packed(packing) => &packing.live,
            Framing::Checked | Framing::Unchecked => std::slice::from_ref(&self.range),
        }
    }

    /// Splits the part into pieces that make one frame each.
    pub(super) const fn frames(self) -> Frames {
        Frames(Some(self))
    }
}

/// A part that is being split into frames.
pub(super) struct Frames(Option<BatchPart>);

impl Iterator for Frames {
    type Item = BatchPart;

    fn next(&mut self) -> Option<BatchPart> {
        let mut rest = self.0.take()?;
        let is_packed = matches!(rest.framing, Framing::Packed(_));
        if is_packed || rest.records.len() <= FRAME_RECORDS_BYTES_MAX {
            return Some(rest);
        }
        // Records that cannot be split are kept whole, so that nothing is lost.
        let Ok((count, bytes)) = records::first_of(&rest.records, FRAME_RECORDS_BYTES_MAX) else {
            return Some(rest);
        };
        let cut = rest.range.start + u64::from(count);
        if cut >= rest.range.end || bytes >= rest.records.len() {
            return Some(rest);
        }
        let frame = BatchPart {
            range: rest.range.start..cut,
            stored_at: rest.stored_at,
            records: rest.records.split_to(bytes),
            framing: rest.framing.clone(),
            origin: rest.origin,
        };
        if let Some(origin) = &mut rest.origin {
            origin.at += bytes as u64;
        }
        rest.range.start = cut;
        self.0 = Some(rest);
        Some(frame)
    }
}

/// Appends runs to a segment.
pub(super) struct SegmentWriter {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    pub(super) number: u64,
    /// Offset in the file at which `pending` is written.
    at: u64,
    pending: Vec<(Vec<u8>, Bytes)>,
    pending_bytes: u64,
    /// Bytes passed to the disk since the last sync.
    unsynced_bytes: u64,
    /// The file is synced each time this many bytes were written.
    pub(super) sync_every_bytes: u64,
    run: Option<RunBegun>,
    /// Whether the format version of the segment allows gaps within frames.
    allows_gaps: bool,
    /// Parts that get a frame together.
    group: Vec<BatchPart>,
    /// Set for a linked segment, before anything is written.
    pub(super) links: Option<LinkTable>,
}

/// A run that is being written.
struct RunBegun {
    seed: u32,
    blocks: Vec<Block>,
    run: Run,
}

impl SegmentWriter {
    /// Continues a segment that has `bytes` bytes, and this format version.
    pub(super) fn new(
        (file, path): (Arc<dyn DiskFile>, PathBuf),
        number: u64,
        bytes: u64,
        version: u32,
    ) -> Self {
        Self {
            file,
            path,
            number,
            at: bytes,
            pending: Vec::new(),
            pending_bytes: 0,
            unsynced_bytes: 0,
            sync_every_bytes: SYNC_EVERY_BYTES,
            run: None,
            allows_gaps: version >= segment::VERSION,
            group: Vec::new(),
            links: None,
        }
    }

    /// Writes the header of an empty segment.
    pub(super) fn write_header(&mut self, shard: ShardId, version: u32) {
        let number = self.number;
        let header = SegmentHeader { shard, number }.encode(version);
        self.add(header, Bytes::new(), None);
    }

    /// Size of the segment, with what is not flushed yet. Parts that still wait for others to share
    /// their frame are left out.
    pub(super) fn bytes(&self) -> u64 {
        let own = self.at + self.pending_bytes;
        self.links.as_ref().map_or(own, |links| links.bytes)
    }

    /// Adds a part to the current run, or begins a run with it. Offsets ascend within a run.
    pub(super) fn push(&mut self, seed: u32, part: BatchPart) -> Result<(), DiskFailure> {
        if !self.joins_group(&part) {
            self.end_frame();
        }
        let here = u32::try_from(self.bytes()).expect("a segment is bounded");
        let begun = self.run.get_or_insert_with(|| RunBegun {
            seed,
            blocks: Vec::new(),
            run: Run {
                file: self.number,
                first: part.range.start,
                end: part.range.start,
                oldest: part.stored_at,
                at: here,
                bytes: 0,
                index_bytes: 0,
                messages: 0,
            },
        });
        assert!(
            begun.seed == seed && begun.run.end <= part.range.start,
            "in order"
        );
        begun.run.end = part.range.end;
        let is_alone = !self.allows_gaps || part.framing != Framing::Checked;
        self.group.push(part);
        if is_alone {
            self.end_frame();
        }
        if self.pending_bytes >= WRITE_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Whether a part gets a frame together with the parts that wait.
    fn joins_group(&self, part: &BatchPart) -> bool {
        let (Some(first), Some(last)) = (self.group.first(), self.group.last()) else {
            return true;
        };
        let records = self.group.iter().map(|part| part.records.len());
        let bytes = records.sum::<usize>() + part.records.len();
        let list = offsets::encoded_bytes(self.group.len() + 1);
        part.framing == Framing::Checked
            && part.stored_at == last.stored_at
            && part.stored_at.as_millis() <= segment::SPACED_MILLIS_MAX
            && part.range.end - first.range.start <= FRAME_OFFSETS_MAX
            && bytes + list <= FRAME_RECORDS_BYTES_MAX
    }

    /// Writes the parts that wait as one frame.
    fn end_frame(&mut self) {
        let parts = std::mem::take(&mut self.group);
        let (Some(first), Some(last)) = (parts.first(), parts.last()) else {
            return;
        };
        let (range, stored_at) = (first.range.start..last.range.end, first.stored_at);
        let ranges: Vec<Range<u64>> = parts.iter().map(|part| part.range.clone()).collect();
        let mut count = ranges.iter().map(|range| range.end - range.start).sum();
        let (layout, list) = match (&first.framing, parts.len()) {
            (Framing::Packed(packing), _) => {
                count = packing.messages();
                (Layout::Packed, Some(packing.encode()))
            }
            (_, 1) => (Layout::Dense, None),
            _ => {
                let list = offsets::encode(&ranges).expect("a frame covers few offsets");
                (Layout::Spaced, Some(list))
            }
        };
        let begun = self.run.as_mut().expect("a run has begun with the part");
        let content: Vec<&[u8]> = list
            .iter()
            .map(Vec::as_slice)
            .chain(parts.iter().map(|part| &*part.records))
            .collect();
        let header = FrameHeader::new(layout, (range, count), stored_at, &content, begun.seed);
        index::note(&mut begun.blocks, &header, begun.run.bytes);
        let mut bytes = Vec::with_capacity(FRAME_HEADER_BYTES);
        header.encode(begun.seed, &mut bytes);
        begun.run.bytes += u32::try_from(bytes.len()).expect("a header") + header.length;
        begun.run.messages += header.count;
        bytes.extend(list.into_iter().flatten());
        for part in parts {
            self.add(std::mem::take(&mut bytes), part.records, part.origin);
        }
    }

    /// Ends the current run, if there is one, and writes its index.
    pub(super) fn end_run(&mut self) -> Option<Run> {
        self.end_frame();
        let RunBegun {
            seed,
            blocks,
            mut run,
        } = self.run.take()?;
        let index = index::encode(&blocks, seed);
        run.index_bytes = u32::try_from(index.len()).expect("a segment is bounded");
        self.add(index, Bytes::new(), None);
        Some(run)
    }

    fn add(&mut self, header: Vec<u8>, mut records: Bytes, origin: Option<Origin>) {
        if let Some(links) = &mut self.links {
            links.push_own(&header);
            match origin.filter(|origin| origin.file == links.source) {
                Some(origin) => links.push_linked(&std::mem::take(&mut records), origin.at),
                None => links.push_own(&records),
            }
        }
        let bytes = header.len() as u64 + records.len() as u64;
        if bytes == 0 {
            return;
        }
        self.pending_bytes += bytes;
        self.pending.push((header, records));
    }

    /// As `flush`, when nothing more is added. A linked segment gets its table.
    pub(super) fn finish(&mut self) -> Result<(), DiskFailure> {
        if let Some(links) = &self.links {
            let table = links.encode();
            self.pending_bytes += table.len() as u64;
            self.pending.push((table, Bytes::new()));
        }
        self.flush()
    }

    /// Passes everything to the disk. Syncs the file after every `sync_every_bytes`.
    pub(super) fn flush(&mut self) -> Result<(), DiskFailure> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let mut slices = Vec::with_capacity(2 * self.pending.len());
        for (header, records) in &self.pending {
            slices.push(IoSlice::new(header));
            slices.push(IoSlice::new(records));
        }
        slices.retain(|slice| !slice.is_empty());
        self.file
            .write_all_at(&slices, self.at)
            .map_err(failed(Action::Write, &self.path))?;
        self.at += self.pending_bytes;
        self.unsynced_bytes += self.pending_bytes;
        self.pending_bytes = 0;
        self.pending.clear();
        if self.unsynced_bytes >= self.sync_every_bytes {
            self.sync()?;
        }
        Ok(())
    }

    /// Syncs the file. The name of a new segment is not durable yet.
    pub(super) fn sync(&mut self) -> Result<(), DiskFailure> {
        assert!(self.pending.is_empty(), "flushed before it is synced");
        self.unsynced_bytes = 0;
        self.file
            .sync_data()
            .map_err(failed(Action::Sync, &self.path))
    }
}
