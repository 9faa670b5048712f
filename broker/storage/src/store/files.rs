//! The segment files of a store: which exist, which still grow, and which are open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_types::{LogId, ShardId};

use super::cache::StoreCache;
use super::index::Block;
use super::linked::{self, LinkedSegment};
use super::segment::{self, SEGMENT_BYTES_MAX};
use crate::data_dir::DataDir;
use crate::disk::{DiskFile, OpenMode};
use crate::error::{Action, DiskFailure, ReadError, failed};

/// Segments that all stores of a node keep open for reading. Far below the usual limit of 1024
/// files.
const OPEN_FILES_MAX: usize = 512;
/// Shards that are expected to be added after the founding: in most clusters, a broker has no more.
const LATER_SHARDS: usize = 8;
/// Every store may keep at least this many segments open.
const OPEN_FILES_MIN: usize = 4;
/// Indexes that a store keeps in memory. One has at most 50 KiB, if its segment is full.
const INDEXES_MAX: usize = 64;

/// The segment files of one store.
pub(crate) struct Files {
    pub(super) cache: StoreCache,
    dir: DataDir,
    path: PathBuf,
    open_max: usize,
    state: Mutex<FilesState>,
    /// The number of the journal file of each linked segment. Locked after `state`. Shared with
    /// the store's successor, because either may replace a segment of both by its copy.
    pub(super) sources: Arc<Mutex<BTreeMap<u64, u64>>>,
}

#[derive(Default)]
pub(crate) struct FilesState {
    /// Number of the next new file, which was never used before.
    pub(crate) next: u64,
    /// By number, the files as of the last durable checkpoint, and left-overs of failed attempts.
    pub(crate) known: BTreeMap<u64, Known>,
    /// Damaged segments. They are not rewritten, so that damage is not copied and no data is
    /// removed.
    pub(crate) damaged: BTreeSet<u64>,
    /// Segments that are being sent to other nodes, with the number of pins.
    pins: BTreeMap<u64, u32>,
    /// The segments that are pinned for a snapshot that may keep them.
    pub(super) lent: Vec<u64>,
    /// The start has found finished segments of an import, and left them for the next one.
    pub(super) has_import: bool,
    /// A segment was removed since the directory was last synced.
    pub(super) has_removed: bool,
    /// Number of cuts that do not know yet which segments they need, and so pin all of them.
    pub(crate) holds: u32,
    /// Pinned segments that have to be removed when they are no longer pinned.
    doomed: BTreeSet<u64>,
    open: VecDeque<(u64, Arc<dyn DiskFile>)>,
    indexes: VecDeque<((u64, u32), Index)>,
}

/// A segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    /// Size of the valid data.
    pub(crate) bytes: u64,
    /// The log to which the segment belongs; `None` if logs share it.
    pub(crate) owner: Option<LogId>,
    /// Nothing is appended any more.
    pub(crate) closed: bool,
}

impl Known {
    /// What a failed attempt has left. The next checkpoint removes the file.
    pub(super) const ABANDONED: Self = Self {
        bytes: 0,
        owner: None,
        closed: true,
    };
}

/// The index of a run, in memory.
#[derive(Clone)]
pub(crate) struct Index {
    pub(crate) blocks: Arc<[Block]>,
    /// The index was built from the frames, not read from the segment.
    pub(crate) built: bool,
}

impl Files {
    pub(crate) fn new(dir: &DataDir, shard: ShardId) -> Self {
        // Beyond the expected shards, each one gets a smaller share.
        let shards = 1 + (dir.data_shards() as usize + LATER_SHARDS).max(shard.get() as usize);
        Self {
            dir: dir.clone(),
            path: directory(dir, shard),
            open_max: (OPEN_FILES_MAX / shards).max(OPEN_FILES_MIN),
            state: Mutex::default(),
            sources: Arc::default(),
            cache: StoreCache::new(dir.block_cache()),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FilesState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.path
    }

    pub(super) fn sources(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of a segment's journal file; `None` unless the segment is linked.
    pub(crate) fn source(&self, number: u64) -> Option<u64> {
        self.sources().get(&number).copied()
    }

    /// Notes that a segment is linked from now on, or is not any more.
    pub(crate) fn set_source(&self, number: u64, source: Option<u64>) {
        let mut state = self.lock();
        state.open.retain(|(open, _)| *open != number);
        match source {
            Some(source) => self.sources().insert(number, source),
            None => self.sources().remove(&number),
        };
    }

    /// Numbers of the linked segments.
    pub(crate) fn linked(&self) -> BTreeSet<u64> {
        self.sources().keys().copied().collect()
    }

    pub(crate) fn path(&self, number: u64) -> PathBuf {
        match self.source(number) {
            Some(source) => self.link_path(number, source),
            None => self.plain_path(number),
        }
    }

    pub(crate) fn plain_path(&self, number: u64) -> PathBuf {
        self.path.join(segment::name(number))
    }

    pub(crate) fn link_path(&self, number: u64, source: u64) -> PathBuf {
        self.path.join(linked::name(number, source))
    }

    /// Opens a segment for reading, even if it is open already.
    pub(crate) fn open_anew(&self, number: u64) -> Result<Arc<dyn DiskFile>, ReadError> {
        if let Some(source) = self.source(number) {
            match LinkedSegment::open(&self.dir, &self.link_path(number, source), source) {
                Ok(segment) => return Ok(Arc::new(segment)),
                Err(error) if self.source(number).is_some() => return Err(error),
                // A copy has just replaced the segment, or it was removed.
                Err(_) => {}
            }
        }
        let path = self.plain_path(number);
        let file = self.dir.disk().open(&path, OpenMode::Read);
        Ok(file.map_err(failed(Action::Open, &path))?)
    }

    /// Opens a segment for reading. This happens outside the lock, so two readers may both open it.
    pub(crate) fn open(&self, number: u64) -> Result<Arc<dyn DiskFile>, ReadError> {
        let found = {
            let mut state = self.lock();
            let place = state.open.iter().position(|(open, _)| *open == number);
            // The file moves to the end: the one that was not used for longest is closed first.
            let found = place.and_then(|place| state.open.remove(place));
            state.open.extend(found.clone());
            found
        };
        if let Some((_, file)) = found {
            return Ok(file);
        }
        let source = self.source(number);
        let file = self.open_anew(number)?;
        let mut state = self.lock();
        // A linked segment keeps two files open.
        let open_max = self.open_max / if source.is_some() { 2 } else { 1 };
        while state.open.len() >= open_max {
            state.open.pop_front();
        }
        // A journal file that was removed meanwhile would keep its space while it is open.
        if self.source(number) == source {
            state.open.push_back((number, Arc::clone(&file)));
        }
        Ok(file)
    }

    /// The index of the run at this place, if it is in memory.
    pub(crate) fn index(&self, place: (u64, u32)) -> Option<Index> {
        let mut state = self.lock();
        let found = state.indexes.iter().position(|(of, _)| *of == place)?;
        let index = state.indexes.remove(found)?;
        state.indexes.push_back(index.clone());
        Some(index.1)
    }

    pub(crate) fn keep_index(&self, place: (u64, u32), index: Index) {
        let mut state = self.lock();
        state.indexes.retain(|(of, _)| *of != place);
        if state.indexes.len() >= INDEXES_MAX {
            state.indexes.pop_front();
        }
        state.indexes.push_back((place, index));
    }

    /// Removes a file that no checkpoint lists, and returns its size. A pinned file is removed
    /// later, and 0 is returned.
    pub(crate) fn remove(&self, number: u64) -> Result<u64, DiskFailure> {
        let (path, bytes) = {
            let mut state = self.lock();
            if state.is_pinned(number) {
                state.doomed.insert(number);
                // The file stays in `known`, so that checkpoints continue to list it as retired.
                if let Some(known) = state.known.get_mut(&number) {
                    known.closed = true;
                }
                return Ok(0);
            }
            state.doomed.remove(&number);
            state.open.retain(|(open, _)| *open != number);
            state.indexes.retain(|((file, _), _)| *file != number);
            state.damaged.remove(&number);
            let Some(known) = state.known.remove(&number) else {
                // Another thread has removed it.
                return Ok(0);
            };
            let path = self.path(number);
            self.sources().remove(&number);
            (path, known.bytes)
        };
        self.cache.forget_segment(number);
        let removed = self.dir.disk().remove(&path);
        removed.map_err(failed(Action::Remove, &path))?;
        self.lock().has_removed = true;
        self.dir.links().removed(&self.dir, &path);
        Ok(bytes)
    }
}

impl FilesState {
    pub(crate) fn is_pinned(&self, number: u64) -> bool {
        self.holds > 0 || self.pins.contains_key(&number)
    }

    /// Keeps these segments from being removed.
    pub(crate) fn pin(&mut self, numbers: &[u64]) {
        for number in numbers {
            *self.pins.entry(*number).or_default() += 1;
        }
    }

    /// Undoes `pin`. Returns the segments that have to be removed now.
    pub(crate) fn unpin(&mut self, numbers: &[u64]) -> Vec<u64> {
        let mut doomed = Vec::new();
        for number in numbers {
            let Some(pins) = self.pins.get_mut(number) else {
                continue;
            };
            *pins -= 1;
            if *pins == 0 {
                self.pins.remove(number);
                doomed.extend(self.doomed.take(number));
            }
        }
        doomed
    }

    /// Ends one of the `holds`. Returns the segments that may have to be removed now.
    pub(crate) fn end_hold(&mut self) -> Vec<u64> {
        self.holds -= 1;
        let unpinned = |number: &&u64| !self.pins.contains_key(number);
        self.doomed.iter().filter(unpinned).copied().collect()
    }

    /// Number and size of the newest segment of `owner`, or of the newest shared one, if it can
    /// still grow. The linked segments, which are in `sources`, do not count.
    pub(crate) fn growing(
        &self,
        owner: Option<LogId>,
        sources: &BTreeMap<u64, u64>,
        untouched: impl Fn(u64) -> bool,
    ) -> Option<(u64, u64)> {
        let mut youngest = self.known.iter().rev();
        let (number, known) = youngest
            .find(|(number, known)| known.owner == owner && !sources.contains_key(number))?;
        let grows = !known.closed && known.bytes < SEGMENT_BYTES_MAX && untouched(*number);
        grows.then_some((*number, known.bytes))
    }
}

/// The directory of a shard's segments.
pub(crate) fn directory(dir: &DataDir, shard: ShardId) -> PathBuf {
    dir.shard_path(shard).join("segments")
}
