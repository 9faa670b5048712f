//! A file for the bodies that were in memory at a cut. A backup may take hours, and publishers need
//! that memory. The file has no name and is never synced: it ends with the export or the process.

use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::chunk::FrameEncoder;
use crate::checkpoint;
use crate::disk::{DiskFile, OpenMode};
use crate::error::{Action, DiskFailure, ReadError, failed};
use crate::size::in_memory;
use crate::store::Store;
use crate::store::blocks::unread;
use crate::store::index::BLOCK_BYTES;
use crate::store::segment::{self, Frame};
use crate::store::segment_writer::BatchPart;

/// Bytes passed to the disk at a time.
const WRITE_BYTES: usize = 1 << 20;

pub(super) struct Spool {
    store: Arc<Store>,
    /// The name that the file has while it is created.
    path: PathBuf,
    /// `None` until there is something to write.
    file: Option<Arc<dyn DiskFile>>,
    written: u64,
    pending: Vec<u8>,
}

/// Neighbouring frames of one log, which are read together.
pub(super) struct SpooledBlock {
    /// One past the last offset.
    pub(super) end: u64,
    pub(super) place: Range<u64>,
}

impl Spool {
    pub(super) fn new(store: &Arc<Store>, cut: u64) -> Self {
        Self {
            store: Arc::clone(store),
            path: checkpoint::scratch_path(&store.dir, store.shard, &format!("cut-{cut}")),
            file: None,
            written: 0,
            pending: Vec::new(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Appends a frame, and notes it in the blocks of its log. Logs are written one after another.
    pub(super) fn push(
        &mut self,
        seed: u32,
        part: &BatchPart,
        blocks: &mut Vec<SpooledBlock>,
    ) -> Result<(), DiskFailure> {
        let start = self.written + self.pending.len() as u64;
        let target = &mut self.pending;
        FrameEncoder { seed, target }.part(part);
        let (end, place) = (part.range.end, start..self.written + target.len() as u64);
        match blocks.last_mut() {
            Some(last) if place.end - last.place.start <= u64::from(BLOCK_BYTES) => {
                (last.end, last.place.end) = (end, place.end);
            }
            _ => blocks.push(SpooledBlock { end, place }),
        }
        if self.pending.len() >= WRITE_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes the rest, so that everything can be read.
    pub(super) fn finish(&mut self) -> Result<(), DiskFailure> {
        if !self.pending.is_empty() {
            self.flush()?;
        }
        self.pending = Vec::new();
        Ok(())
    }

    fn flush(&mut self) -> Result<(), DiskFailure> {
        let (disk, path) = (self.store.dir.disk(), &self.path);
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let file = disk.open(path, OpenMode::CreateNew);
                let file = file.map_err(failed(Action::Create, path))?;
                disk.remove(path).map_err(failed(Action::Remove, path))?;
                none.insert(file)
            }
        };
        file.write_all_at(&[IoSlice::new(&self.pending)], self.written)
            .map_err(failed(Action::Write, path))?;
        self.written += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }

    /// Reads and verifies a block; twice if need be, because a bit may flip on its way.
    pub(super) fn read(&self, seed: u32, block: &SpooledBlock) -> Result<Vec<Frame>, ReadError> {
        let file = self.file.as_ref().expect("a block was written");
        let Range { start, end } = block.place;
        let once = || {
            let mut buffer = vec![0; in_memory(end - start)];
            let read = file.read_exact_at(&mut buffer, start);
            read.map_err(|error| unread(error, &self.path, start))?;
            segment::frames(self.store.pinned.hold(buffer, 0), &self.path, start, seed)
        };
        match once() {
            Err(ReadError::Corrupt { .. }) => once(),
            read => read,
        }
    }
}
