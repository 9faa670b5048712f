//! Writes one segment of a snapshot while its runs arrive. Verifies the frames, and adds an index
//! to each run.
//!
//! If `end_run` returns a run, none of its frames was damaged on the way. Memory holds only what
//! has arrived since the last `flush`.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::DiskFile;
use crate::error::{Action, Corruption, DiskFailure, failed};
use crate::store::index::{self, Block};
use crate::store::run::Run;
use crate::store::segment::{FRAME_HEADER_BYTES, FrameHeader, Layout};

/// The file is synced after this many bytes. The disk works while the rest arrives, and syncs of
/// other files do not have to wait for gigabytes at the end.
const SYNC_BYTES: u64 = 16 << 20;

/// A segment that is being written.
pub(super) struct Sink {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    number: u64,
    /// Offset in the file at which `pending` is written.
    at: u64,
    pending: Vec<Bytes>,
    pending_bytes: u64,
    unsynced: u64,
}

/// A run that is being received.
pub(super) struct Arrival {
    /// The run as its sender describes it.
    expected: Run,
    seed: u32,
    /// Place of the run in the new segment.
    at: u32,
    /// Number of its bytes that have arrived.
    bytes: u32,
    messages: u64,
    /// How many of `messages` may be missing in packed frames, whose headers do not say.
    unsure: u64,
    /// One past the last offset that has arrived.
    end: Option<u64>,
    blocks: Vec<Block>,
    frame: ArrivingFrame,
}

/// The frame that is being received.
enum ArrivingFrame {
    /// The part of its header that has arrived.
    Header(Vec<u8>),
    /// Its header, the checksum of the records so far, and the number of bytes that are missing.
    Records(FrameHeader, u32, u32),
}

impl Arrival {
    /// True if the whole run has arrived.
    pub(super) fn is_complete(&self) -> bool {
        self.bytes == self.expected.bytes
    }
}

impl Sink {
    /// Begins a segment with this file header.
    pub(super) fn new(
        (file, path): (Arc<dyn DiskFile>, PathBuf),
        number: u64,
        header: Vec<u8>,
    ) -> Self {
        let mut sink = Self {
            file,
            path,
            number,
            at: 0,
            pending: Vec::new(),
            pending_bytes: 0,
            unsynced: 0,
        };
        sink.add(header.into());
        sink
    }

    /// Size of the segment, with what is not flushed yet.
    pub(super) const fn bytes(&self) -> u64 {
        self.at + self.pending_bytes
    }

    /// Begins to receive a run. Fails if the segment would become too long.
    pub(super) fn begin_run(&self, expected: Run, seed: u32) -> Result<Arrival, Corruption> {
        let at = u32::try_from(self.bytes()).map_err(|_| Corruption::Length)?;
        at.checked_add(expected.bytes).ok_or(Corruption::Length)?;
        Ok(Arrival {
            expected,
            seed,
            at,
            bytes: 0,
            messages: 0,
            unsure: 0,
            end: None,
            blocks: Vec::new(),
            frame: ArrivingFrame::Header(Vec::new()),
        })
    }

    /// Takes the bytes that belong to the run out of `data`.
    pub(super) fn take(&mut self, run: &mut Arrival, data: &mut Bytes) -> Result<(), Corruption> {
        while !data.is_empty() && !run.is_complete() {
            let left = run.expected.bytes - run.bytes;
            let piece = match &mut run.frame {
                ArrivingFrame::Header(begun) => {
                    let missing = FRAME_HEADER_BYTES - begun.len();
                    let piece = data.split_to(missing.min(data.len()));
                    begun.extend_from_slice(&piece);
                    if left < u32::try_from(missing).unwrap_or(u32::MAX) {
                        return Err(Corruption::Length);
                    }
                    piece
                }
                ArrivingFrame::Records(_, crc, missing) => {
                    let piece = data.split_to((*missing as usize).min(data.len()));
                    *crc = crc32c::crc32c_append(*crc, &piece);
                    *missing -= u32::try_from(piece.len()).expect("at most what is missing");
                    piece
                }
            };
            run.bytes += u32::try_from(piece.len()).expect("a piece of a frame");
            self.add(piece);
            run.settle()?;
        }
        Ok(())
    }

    /// Ends a run that has arrived, and returns its place in the new segment.
    pub(super) fn end_run(&mut self, run: Arrival) -> Result<Run, Corruption> {
        let expected = run.expected;
        let is_whole = matches!(&run.frame, ArrivingFrame::Header(begun) if begun.is_empty());
        let messages = run.messages - run.unsure..=run.messages;
        let fits = run.end == Some(expected.end) && messages.contains(&expected.messages.into());
        if !is_whole || !fits {
            return Err(Corruption::Content);
        }
        let index = index::encode(&run.blocks, run.seed);
        let index_bytes = u32::try_from(index.len()).map_err(|_| Corruption::Length)?;
        self.add(index.into());
        Ok(Run {
            file: self.number,
            at: run.at,
            index_bytes,
            ..expected
        })
    }

    /// Passes everything to the disk. Syncs the file after every `SYNC_BYTES`.
    pub(super) fn flush(&mut self) -> Result<(), DiskFailure> {
        let written = self.pending_bytes;
        if written > 0 {
            let slices = self.pending.iter().map(|piece| IoSlice::new(piece));
            self.file
                .write_all_at(&slices.collect::<Vec<_>>(), self.at)
                .map_err(failed(Action::Write, &self.path))?;
            self.at += written;
            self.unsynced += written;
            self.pending_bytes = 0;
            self.pending.clear();
        }
        if self.unsynced >= SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    /// Writes and syncs everything, then writes the trailer. The file's name is not durable yet.
    pub(super) fn finish(mut self, trailer: Option<Vec<u8>>) -> Result<(), DiskFailure> {
        self.flush()?;
        self.sync()?;
        self.add(trailer.unwrap_or_default().into());
        self.flush()
    }

    fn sync(&mut self) -> Result<(), DiskFailure> {
        self.unsynced = 0;
        if millrace_types::mutant!(InstallBeforeSync) {
            return Ok(());
        }
        let synced = self.file.sync_data();
        synced.map_err(failed(Action::Sync, &self.path))
    }

    fn add(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.pending_bytes += piece.len() as u64;
            self.pending.push(piece);
        }
    }
}

impl Arrival {
    /// Verifies a header or records that have arrived completely, and goes on to the next part.
    fn settle(&mut self) -> Result<(), Corruption> {
        if let ArrivingFrame::Header(begun) = &self.frame {
            if begun.len() < FRAME_HEADER_BYTES {
                return Ok(());
            }
            let header = FrameHeader::decode(begun, self.seed)?;
            self.note(&header)?;
            self.frame = ArrivingFrame::Records(header, self.seed, header.length);
        }
        if let ArrivingFrame::Records(header, crc, 0) = &self.frame {
            if *crc != header.content_crc && !millrace_types::mutant!(ChunkNotVerified) {
                return Err(Corruption::Checksum);
            }
            self.frame = ArrivingFrame::Header(Vec::new());
        }
        Ok(())
    }

    /// Checks that a frame fits into the run, and adds it to the index.
    fn note(&mut self, header: &FrameHeader) -> Result<(), Corruption> {
        let (expected, range) = (&self.expected, header.range());
        let behind = self.end.unwrap_or(expected.first);
        let is_first = self.end.is_none();
        let follows = range.start >= behind && (!is_first || range.start == expected.first);
        if !follows || range.end > expected.end || header.length > expected.bytes - self.bytes {
            return Err(Corruption::Content);
        }
        let header_bytes = u32::try_from(FRAME_HEADER_BYTES).map_err(|_| Corruption::Length)?;
        index::note(&mut self.blocks, header, self.bytes - header_bytes);
        self.messages += u64::from(header.count);
        if header.layout == Layout::Packed {
            self.unsure += u64::from(header.count) - 1;
        }
        self.end = Some(range.end);
        Ok(())
    }
}
