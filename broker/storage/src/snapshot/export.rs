//! The sending side of a snapshot: any part of a shard's last checkpoint can be read, and stays the
//! same while the shard continues to work.
//!
//! The segments of an export are neither removed nor changed until it is dropped, and a part that
//! is read twice is the same twice. Bodies are verified before they are returned. The checkpoint's
//! file was verified when the export was made, and the receiver verifies it again.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::LogId;

use super::difference::Difference;
use crate::checkpoint::{self, Checkpoint, Covered, Manifest};
use crate::disk::{DiskFile, OpenMode};
use crate::envelope;
use crate::error::{Action, Corruption, OpenError, ReadError, failed};
use crate::size::in_memory;
use crate::store::run::Run;
use crate::store::segment::{self, FRAME_HEADER_BYTES};
use crate::store::{Pin, Store};

/// Number of attempts. A checkpoint may be replaced before it is opened, but rarely this often.
const TRIES: usize = 8;

/// The last checkpoint of a shard, with its segments pinned.
pub struct Export {
    store: Arc<Store>,
    _pin: Pin,
    covered: Covered,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// Size of the checkpoint's file.
    file_bytes: u64,
    /// The encoded answer to the receiver's offer; empty without one.
    difference: Bytes,
    /// The runs in the order in which they are sent.
    parts: Vec<SentRun>,
    total: u64,
    /// The block that was read last, because neighbouring parts are read one after the other.
    block: Option<LoadedFrames>,
}

/// The frames of a run that are sent.
struct SentRun {
    /// Place of its first byte in the snapshot.
    at: u64,
    log: LogId,
    run: Run,
    /// Place of the frames in the run.
    within: Range<u64>,
}

/// Some frames of a run.
struct LoadedFrames {
    part: usize,
    /// Place in the run.
    at: u64,
    bytes: Vec<u8>,
}

impl Store {
    /// Prepares the last checkpoint for sending. `None` if there is none, or if it is replaced too
    /// often. Blocks on the disk.
    ///
    /// # Errors
    /// If the checkpoint is damaged or a disk operation fails.
    pub fn export(self: &Arc<Self>) -> Result<Option<Export>, OpenError> {
        self.export_without(None)
    }

    /// As `export`, for a receiver that may have made an offer. The bodies that it can keep are
    /// left out.
    ///
    /// # Errors
    /// As `export`.
    pub fn export_without(
        self: &Arc<Self>,
        offer: Option<&[u8]>,
    ) -> Result<Option<Export>, OpenError> {
        for _ in 0..TRIES {
            let mut pin = self.pin();
            let Some(path) = checkpoint::newest(&self.dir, self.shard) else {
                return Ok(None);
            };
            let Ok(file) = self.dir.disk().open(&path, OpenMode::Read) else {
                continue;
            };
            let Some(checkpoint) = Checkpoint::read(&self.dir, self.shard, &path)? else {
                continue;
            };
            // A checkpoint with the same index may have taken the name meanwhile.
            let named = self.dir.disk().open(&path, OpenMode::Read);
            if named.ok().and_then(|it| header(&*it)) != header(&*file) {
                continue;
            }
            let listed = checkpoint.manifest.segments.iter();
            let listed: BTreeSet<u64> = listed.map(|segment| segment.number).collect();
            if !pin.keep_only(&listed) {
                // The checkpoint has just come into force, and the store does not know its segments
                // yet.
                continue;
            }
            let file_bytes = file.bytes().map_err(failed(Action::Read, &path))?;
            let all = &checkpoint.manifest;
            let decided = offer.map(|offer| Difference::decide(all, offer, &**self));
            let rest = decided.as_ref().map(|decided| decided.apply(all.clone()));
            let rest = rest.map(|rest| rest.expect("the difference was made of this manifest"));
            let difference = decided.as_ref().map(Difference::encode).unwrap_or_default();
            let start = file_bytes + difference.len() as u64;
            let (parts, total) = parts(all, rest.as_ref().unwrap_or(all), start);
            return Ok(Some(Export {
                store: Arc::clone(self),
                _pin: pin,
                covered: checkpoint.covered,
                file,
                path,
                file_bytes,
                difference,
                parts,
                total,
                block: None,
            }));
        }
        Ok(None)
    }
}

/// The beginning of a checkpoint's file, which has its size and checksum.
fn header(file: &dyn DiskFile) -> Option<[u8; envelope::HEADER_BYTES]> {
    let mut header = [0; envelope::HEADER_BYTES];
    file.read_exact_at(&mut header, 0).ok().map(|()| header)
}

/// The runs of `sent`, which are parts of those of `all`, in their order from byte `at` of the
/// snapshot on, and the size of the snapshot.
fn parts(all: &Manifest, sent: &Manifest, mut at: u64) -> (Vec<SentRun>, u64) {
    let (all, mut parts) = (runs(all), Vec::new());
    for (log, part) in runs(sent) {
        let (_, run) = all[all.partition_point(|(_, run)| run.place() <= part.place()) - 1];
        let start = u64::from(part.at - run.at);
        let within = start..start + u64::from(part.bytes);
        parts.push(SentRun {
            at,
            log,
            run,
            within,
        });
        at += u64::from(part.bytes);
    }
    (parts, at)
}

/// The runs of a checkpoint in the order in which they are sent: by segment, and by place in it.
pub(super) fn runs(manifest: &Manifest) -> Vec<(LogId, Run)> {
    let logs = manifest.logs.iter();
    let runs = logs.flat_map(|log| log.runs.iter().map(|run| (log.log, *run)));
    let mut runs: Vec<(LogId, Run)> = runs.collect();
    runs.sort_unstable_by_key(|(_, run)| run.place());
    runs
}

impl Export {
    /// How far the checkpoint reaches.
    #[must_use]
    pub const fn covered(&self) -> &Covered {
        &self.covered
    }

    /// Size of the snapshot.
    #[must_use]
    pub const fn total_bytes(&self) -> u64 {
        self.total
    }

    /// Reads `bytes_max` bytes from `offset` on, or fewer at the end of the snapshot. Blocks on the
    /// disk.
    ///
    /// # Errors
    /// If the stored data is damaged or cannot be read.
    pub fn read(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, ReadError> {
        let left = self.total.saturating_sub(offset);
        let wanted = bytes_max.min(usize::try_from(left).unwrap_or(bytes_max));
        let mut found = Vec::with_capacity(wanted);
        while found.len() < wanted {
            let at = offset + found.len() as u64;
            let wanted = wanted - found.len();
            if at < self.file_bytes {
                self.read_file(at, wanted, &mut found)?;
            } else if at - self.file_bytes < self.difference.len() as u64 {
                let rest = &self.difference[in_memory(at - self.file_bytes)..];
                found.extend_from_slice(&rest[..wanted.min(rest.len())]);
            } else {
                self.read_part(at, wanted, &mut found)?;
            }
        }
        Ok(found.into())
    }

    fn read_file(&self, at: u64, wanted: usize, found: &mut Vec<u8>) -> Result<(), ReadError> {
        let left = in_memory(self.file_bytes - at);
        let start = found.len();
        found.resize(start + wanted.min(left), 0);
        let read = self.file.read_exact_at(&mut found[start..], at);
        Ok(read.map_err(failed(Action::Read, &self.path))?)
    }

    fn read_part(&mut self, at: u64, wanted: usize, found: &mut Vec<u8>) -> Result<(), ReadError> {
        let place = self.parts.partition_point(|part| part.at <= at) - 1;
        let part = &self.parts[place];
        let within = part.within.start + (at - part.at);
        let wanted = wanted.min(in_memory(part.within.end - within));
        let holds = |block: &&LoadedFrames| {
            let end = block.at + block.bytes.len() as u64;
            block.part == place && (block.at..end).contains(&within)
        };
        if self.block.as_ref().filter(holds).is_none() {
            self.block = Some(self.load(place, within)?);
        }
        let Some(block) = self.block.as_ref().filter(holds) else {
            return Err(self.unsound(place));
        };
        let from = in_memory(within - block.at);
        let bytes = wanted.min(block.bytes.len() - from);
        found.extend_from_slice(&block.bytes[from..from + bytes]);
        Ok(())
    }

    /// Reads the block of a run that holds the byte at `within`.
    fn load(&self, place: usize, within: u64) -> Result<LoadedFrames, ReadError> {
        let SentRun { log, run, .. } = &self.parts[place];
        let at = Cell::new(0);
        let loaded = self.store.block(*log, run, |blocks| {
            let behind = blocks.partition_point(|block| u64::from(block.at) <= within);
            let number = behind.saturating_sub(1);
            at.set(blocks.get(number).map_or(0, |block| u64::from(block.at)));
            number
        })?;
        let seed = segment::seed(self.store.shard, *log);
        let mut bytes = Vec::new();
        for frame in loaded.frames.iter() {
            bytes.reserve(FRAME_HEADER_BYTES + frame.content.len());
            frame.header.encode(seed, &mut bytes);
            bytes.extend_from_slice(&frame.content);
        }
        Ok(LoadedFrames {
            part: place,
            at: at.get(),
            bytes,
        })
    }

    /// The error of a run that is shorter than the checkpoint says.
    fn unsound(&self, place: usize) -> ReadError {
        let run = &self.parts[place].run;
        ReadError::Corrupt {
            path: self.store.segment_path(run.file),
            at: u64::from(run.at),
            kind: Corruption::Content,
        }
    }
}
