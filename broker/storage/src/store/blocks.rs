//! Reads blocks of runs from segments. Looks a block up in the index of its run, verifies it, and
//! builds the index again if that is missing, damaged or wrong. Data with a wrong checksum is read
//! a second time, because a bit that flipped on its way is no damage.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{LogId, Wall};

use super::Store;
use super::files::Index;
use super::index::{self, Block};
use super::run::Run;
use super::segment::{self, FRAME_HEADER_BYTES, Frame, FrameHeader};
use crate::disk::DiskFile;
use crate::error::{Action, Corruption, ReadError, failed};
use crate::size::in_memory;

/// Bytes read at a time while an index is built.
const SCAN_BYTES: u64 = 256 << 10;

/// The frames of one block.
#[derive(Clone)]
pub(crate) struct LoadedBlock {
    pub(crate) frames: Arc<[Frame]>,
    /// First offset of the next block, or the end of the run.
    pub(crate) next: u64,
    /// The block as it is in the segment's file.
    pub(super) bytes: Bytes,
    at: u64,
}

impl LoadedBlock {
    /// Whether the offset is in the range of the block. Its message may have been discarded.
    pub(crate) fn holds(&self, at: u64) -> bool {
        self.offsets().contains(&at)
    }

    pub(super) fn offsets(&self) -> Range<u64> {
        self.frames.first().map_or(self.next, |it| it.header.first)..self.next
    }

    /// Place of the block in its segment's file.
    pub(super) fn place(&self) -> Range<u64> {
        self.at..self.at + self.bytes.len() as u64
    }

    /// Place in the segment's file and time of the frame that begins at this offset.
    pub(crate) fn frame_at(&self, offset: u64) -> Option<(u64, Wall)> {
        let mut at = self.at;
        for Frame { header, .. } in self.frames.iter() {
            if header.first == offset {
                return Some((at, header.stored_at));
            }
            at += FRAME_HEADER_BYTES as u64 + u64::from(header.length);
        }
        None
    }

    /// Memory that the block takes besides its bytes.
    pub(super) fn overhead_bytes(&self) -> u64 {
        let offsets = self
            .frames
            .iter()
            .map(|it| size_of_val(it.offsets.ranges()));
        (size_of_val(&*self.frames) + offsets.sum::<usize>()) as u64
    }
}

impl Store {
    /// Reads the block of a run that `which` chooses, never from the cache. Marks the segment if it
    /// is damaged.
    pub(crate) fn block(
        &self,
        log: LogId,
        run: &Run,
        which: impl Fn(&[Block]) -> usize,
    ) -> Result<LoadedBlock, ReadError> {
        let found = match self.block_once(log, run, &which) {
            Err(ReadError::Corrupt { .. }) => self.block_once(log, run, &which),
            found => found,
        };
        if matches!(found, Err(ReadError::Corrupt { .. })) {
            self.files.lock().damaged.insert(run.file);
        }
        found
    }

    fn block_once(
        &self,
        log: LogId,
        run: &Run,
        which: impl Fn(&[Block]) -> usize,
    ) -> Result<LoadedBlock, ReadError> {
        let file = self.files.open(run.file)?;
        let index = self.index_of(&*file, log, run)?;
        let (blocks, built) = (index.blocks, index.built);
        let error = match self.load(&*file, log, run, &blocks, which(&blocks)) {
            // Perhaps the index is wrong, not the frames that it points to.
            Err(error @ ReadError::Corrupt { .. }) if !built => error,
            loaded => return loaded,
        };
        let rebuilt = self.build_index(&*file, log, run)?;
        if *rebuilt.blocks == *blocks {
            return Err(error);
        }
        self.load(&*file, log, run, &rebuilt.blocks, which(&rebuilt.blocks))
    }

    fn load(
        &self,
        file: &dyn DiskFile,
        log: LogId,
        run: &Run,
        blocks: &[Block],
        number: usize,
    ) -> Result<LoadedBlock, ReadError> {
        let path = self.files.path(run.file);
        let corrupt = |at| ReadError::Corrupt {
            path: path.clone(),
            at,
            kind: Corruption::Content,
        };
        let block = blocks
            .get(number)
            .ok_or_else(|| corrupt(u64::from(run.at)))?;
        let following = blocks.get(number + 1);
        let end = following.map_or(run.bytes, |next| next.at);
        let at = u64::from(run.at) + u64::from(block.at);
        let mut buffer = vec![0; (end - block.at) as usize];
        let read = file.read_exact_at(&mut buffer, at);
        read.map_err(|error| unread(error, &path, at))?;
        self.stats.read_bytes.add(buffer.len() as u64);
        let seed = segment::seed(self.shard, log);
        let bytes = self.pinned.hold(buffer, 0);
        let frames = segment::frames(bytes.clone(), &path, at, seed)?;
        let next = following.map_or(run.end, |next| next.first);
        // Valid frames in the wrong place are damage, too.
        let ascending = frames
            .windows(2)
            .all(|pair| pair[0].header.range().end <= pair[1].header.first);
        let starts = frames.first().map(|frame| frame.header.first);
        let ends = frames.last().map_or(0, |frame| frame.header.range().end);
        if !ascending || starts != Some(block.first) || ends > next {
            return Err(corrupt(at));
        }
        Ok(LoadedBlock {
            frames: frames.into(),
            next,
            bytes,
            at,
        })
    }

    pub(super) fn index_of(
        &self,
        file: &dyn DiskFile,
        log: LogId,
        run: &Run,
    ) -> Result<Index, ReadError> {
        if run.index_bytes == 0 {
            let only = Block {
                first: run.first,
                stored_at: run.oldest,
                at: 0,
            };
            let blocks = Arc::from([only]);
            return Ok(Index {
                blocks,
                built: true,
            });
        }
        if let Some(index) = self.files.index(run.place()) {
            return Ok(index);
        }
        let mut bytes = vec![0; run.index_bytes as usize];
        let at = u64::from(run.at) + u64::from(run.bytes);
        let read = file.read_exact_at(&mut bytes, at);
        let seed = segment::seed(self.shard, log);
        let found = read.ok().and_then(|()| index::decode(&bytes, seed, run));
        let Some(blocks) = found else {
            return self.build_index(file, log, run);
        };
        let (blocks, built) = (blocks.into(), false);
        let index = Index { blocks, built };
        self.files.keep_index(run.place(), index.clone());
        Ok(index)
    }

    /// Builds the index of a run from its frames' headers.
    fn build_index(&self, file: &dyn DiskFile, log: LogId, run: &Run) -> Result<Index, ReadError> {
        let path = self.files.path(run.file);
        tracing::warn!(path = %path.display(), at = run.at,
            "an index is damaged or does not fit; it is built from the messages");
        self.stats.indexes_built.add(1);
        // Cached blocks end where the old index says.
        self.files.cache.forget_segment(run.file);
        let mut blocks = Vec::new();
        let mut frames = Headers::new(file, run, segment::seed(self.shard, log));
        while let Some((at, header)) = frames.next(&path)? {
            index::note(&mut blocks, &header, at);
        }
        let (blocks, built) = (blocks.into(), true);
        let index = Index { blocks, built };
        self.files.keep_index(run.place(), index.clone());
        Ok(index)
    }
}

/// The error of a read. A file that ends too early is damaged.
pub(crate) fn unread(error: io::Error, path: &Path, at: u64) -> ReadError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        let (path, kind) = (path.into(), Corruption::Missing);
        return ReadError::Corrupt { path, at, kind };
    }
    failed(Action::Read, path)(error).into()
}

/// Reads the headers of a run's frames, one after the other.
struct Headers<'a> {
    file: &'a dyn DiskFile,
    run: &'a Run,
    seed: u32,
    at: u64,
    buffer: Vec<u8>,
    buffer_at: u64,
}

impl<'a> Headers<'a> {
    fn new(file: &'a dyn DiskFile, run: &'a Run, seed: u32) -> Self {
        Self {
            file,
            run,
            seed,
            at: 0,
            buffer: Vec::new(),
            buffer_at: 0,
        }
    }

    /// Place of the next frame in the run, and its header.
    fn next(&mut self, path: &Path) -> Result<Option<(u32, FrameHeader)>, ReadError> {
        let (start, bytes) = (u64::from(self.run.at), u64::from(self.run.bytes));
        if self.at >= bytes {
            return Ok(None);
        }
        let corrupt = |kind| ReadError::Corrupt {
            path: path.into(),
            at: start + self.at,
            kind,
        };
        let needed = FRAME_HEADER_BYTES as u64;
        let (expected, found) = (needed, bytes - self.at);
        if found < expected {
            return Err(corrupt(Corruption::Short { expected, found }));
        }
        if self.at + needed > self.buffer_at + self.buffer.len() as u64 {
            self.buffer.resize(in_memory(SCAN_BYTES.min(found)), 0);
            let at = start + self.at;
            let read = self.file.read_exact_at(&mut self.buffer, at);
            read.map_err(|error| unread(error, path, at))?;
            self.buffer_at = self.at;
        }
        let header = &self.buffer[in_memory(self.at - self.buffer_at)..];
        let header = FrameHeader::decode(header, self.seed).map_err(corrupt)?;
        let at = u32::try_from(self.at).expect("within the run");
        self.at += needed + u64::from(header.length);
        Ok(Some((at, header)))
    }
}
