//! The disk of a simulated node, in layers: a file system in memory, silent faults, reported
//! faults, and a counter that ends the process inside the n-th operation.
//!
//! The file system in memory decides what survives a crash. This module knows nothing of the
//! content of files.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_storage::{
    Crash, Disk, DiskFile, Fault, FaultyDisk, Lock, MemoryDisk, OpenMode, Operation, inspect,
};

use crate::random::Random;

/// The part of a disk that survives the processes of a node.
pub(crate) struct Medium {
    memory: MemoryDisk,
    operations: Arc<AtomicU64>,
    /// Number of operations that failed because of a planned fault.
    failed: AtomicU64,
    /// Number of operations that failed because of a planned fault, except for a full disk.
    broken: AtomicU64,
    /// Number of journal files that were retained for linked segments.
    retained: AtomicU64,
    /// The first failure of this process after which the node must not acknowledge anything.
    fatal: Mutex<Option<String>>,
    /// Number of the operation inside which the process ends, and whether that operation is still
    /// carried out.
    ends_at: Mutex<Option<(u64, bool)>>,
    ended: AtomicBool,
    /// Silent faults that were not yet processed.
    damaged: Mutex<Vec<SilentFault>>,
    /// Files with a sync that was reported, but not carried out.
    lies: Mutex<BTreeSet<PathBuf>>,
}

/// Percentage of bit flips that hit the header of a file.
const HEADER_PERCENT: u64 = 15;
/// Approximate length of a header.
const HEADER_BYTES: usize = 40;

/// A bit in a file.
pub(crate) struct BitPosition {
    /// Path of the file.
    pub path: PathBuf,
    /// Offset of the byte.
    pub at: usize,
    /// Mask with the bit set.
    pub mask: u8,
}

/// A silent fault that has happened.
#[derive(Clone, Debug)]
pub(crate) enum SilentFault {
    /// A read returned wrong data.
    Read(PathBuf),
    /// A write was lost or changed: the file, the offset, and the data that should have been
    /// written.
    Write(PathBuf, u64, Vec<u8>),
    /// A sync was not carried out.
    Sync(PathBuf),
}

/// Number of written bytes that are kept for each silent fault: enough for the header of a batch.
const WRITE_BYTES_KEPT: usize = 2 << 10;

impl Medium {
    /// Creates an empty disk.
    #[must_use]
    pub(crate) fn new() -> Arc<Self> {
        Self::of(MemoryDisk::new())
    }

    fn of(memory: MemoryDisk) -> Arc<Self> {
        Arc::new(Self {
            memory,
            operations: Arc::default(),
            failed: AtomicU64::new(0),
            broken: AtomicU64::new(0),
            retained: AtomicU64::new(0),
            fatal: Mutex::default(),
            ends_at: Mutex::default(),
            ended: AtomicBool::new(false),
            damaged: Mutex::default(),
            lies: Mutex::default(),
        })
    }

    /// A copy of the disk as it is now, with everything that was written, synced or not.
    #[must_use]
    pub(crate) fn copy(&self) -> Arc<Self> {
        Self::of(self.memory.duplicate())
    }

    /// The counter of operations.
    #[must_use]
    pub(crate) fn operations(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.operations)
    }

    /// Number of operations that failed because of a planned fault.
    #[must_use]
    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Number of operations that failed for another reason than a full disk.
    #[must_use]
    pub(crate) fn broken(&self) -> u64 {
        self.broken.load(Ordering::Relaxed)
    }

    /// Number of journal files that were retained for linked segments.
    #[must_use]
    pub(crate) fn retained(&self) -> u64 {
        self.retained.load(Ordering::Relaxed)
    }

    /// The first failed write or sync of this process, except on a full disk.
    #[must_use]
    pub(crate) fn fatal(&self) -> Option<String> {
        lock(&self.fatal).clone()
    }

    /// Cancels a planned end inside an operation.
    pub(crate) fn stay(&self) {
        *self.ends() = None;
    }

    /// Plans the end of the process inside the operation after this many.
    pub(crate) fn end_after(&self, operations: u64, carried_out: bool) {
        let at = self.operations.load(Ordering::Relaxed) + operations;
        *self.ends() = Some((at, carried_out));
    }

    /// Whether the process has ended inside an operation.
    #[must_use]
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Applies a crash: some data that was not synced is lost. Returns whether data was lost that
    /// the disk had reported as synced.
    pub(crate) fn crash(&self, crash: Crash) -> bool {
        *self.ends() = None;
        self.memory.crash(crash);
        self.ended.store(false, Ordering::Relaxed);
        let lied = !std::mem::take(&mut *lock(&self.lies)).is_empty();
        lied && crash != Crash::KeepAll
    }

    /// Takes the silent faults that have happened since the last call.
    pub(crate) fn take_silent_faults(&self) -> Vec<SilentFault> {
        std::mem::take(&mut lock(&self.damaged))
    }

    /// The readable batches in a journal directory.
    #[must_use]
    pub(crate) fn batches(&self, directory: &Path) -> Vec<inspect::FoundBatch> {
        inspect::journal_batches(&self.memory, directory)
    }

    /// Whether the current checkpoint in a shard's directory is intact, or there is none.
    #[must_use]
    pub(crate) fn is_checkpoint_sound(&self, directory: &Path) -> bool {
        let names = self.memory.list(directory).unwrap_or_default();
        let is_complete = |name: &&String| name.starts_with("checkpoint-") && !name.contains('.');
        let newest = names.iter().rfind(is_complete);
        newest.is_none_or(|name| inspect::is_checkpoint(&self.memory, &directory.join(name)))
    }

    /// Prepares the disk for the next process.
    pub(crate) fn begin(&self) {
        *lock(&self.fatal) = None;
    }

    /// Switches to copy on write: a full disk then also refuses to overwrite existing data.
    pub(crate) fn copy_on_write(&self) {
        self.memory.copy_on_write();
    }

    /// Sets the size of the disk.
    pub(crate) fn set_capacity(&self, bytes: Option<u64>) {
        self.memory.set_capacity(bytes);
    }

    /// Number of bytes in use.
    #[must_use]
    pub(crate) fn used_bytes(&self) -> u64 {
        self.memory.set_capacity(Some(u64::MAX));
        let free = self.memory.free_bytes(Path::new("/")).unwrap_or(u64::MAX);
        self.memory.set_capacity(None);
        u64::MAX - free
    }

    /// Chooses a random bit in a file whose path contains `part`.
    pub(crate) fn position(&self, random: &mut Random, part: &str) -> Option<BitPosition> {
        let mut files = Vec::new();
        self.collect(Path::new("/"), &mut files);
        files.retain(|path| path.to_string_lossy().contains(part));
        if files.is_empty() {
            return None;
        }
        let path = random.pick(&files).clone();
        let content = self.memory.content(&path).ok()?;
        let used = content.iter().rposition(|byte| *byte != 0)? + 1;
        // Headers are a small part of a file, but essential. Without a preference, they would
        // rarely be hit.
        let part = if random.percent(HEADER_PERCENT) {
            used.min(HEADER_BYTES)
        } else {
            used
        };
        let at = random.below(part);
        let mask = 1 << random.below(8);
        Some(BitPosition { path, at, mask })
    }

    /// Flips a bit.
    pub(crate) fn flip(&self, position: &BitPosition) {
        let BitPosition { path, at, mask } = position;
        // Cannot fail: the bit was found a moment ago.
        self.memory.corrupt(path, *at, *mask).ok();
    }

    /// All files with their content.
    pub(crate) fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let mut paths = Vec::new();
        self.collect(Path::new("/"), &mut paths);
        let read = |path: PathBuf| self.memory.content(&path).ok().map(|it| (path, it));
        paths.into_iter().filter_map(read).collect()
    }

    pub(crate) fn remove(&self, path: &Path) {
        self.memory
            .remove(path)
            .expect("the file was found a moment ago");
    }

    /// Copies a missing file from another disk, durably.
    pub(crate) fn bring_back(&self, path: &Path, from: &Self) {
        let copy = || {
            let file = self.memory.open(path, OpenMode::CreateNew)?;
            file.write_all_at(&[IoSlice::new(&from.memory.content(path)?)], 0)?;
            file.sync_data()?;
            self.memory.sync_dir(path.parent().unwrap_or(path))
        };
        copy().expect("the file is missing, and the disk has room");
    }

    fn collect(&self, directory: &Path, files: &mut Vec<PathBuf>) {
        for name in self.memory.list(directory).unwrap_or_default() {
            let path = directory.join(name);
            if self.memory.content(&path).is_ok() {
                files.push(path);
            } else {
                self.collect(&path, files);
            }
        }
    }

    fn ends(&self) -> MutexGuard<'_, Option<(u64, bool)>> {
        lock(&self.ends_at)
    }
}

/// The disk as one process uses it.
#[derive(Clone)]
pub(crate) struct SimDisk {
    medium: Arc<Medium>,
    /// The layer with the silent faults.
    silent: FaultyDisk,
    faulty: FaultyDisk,
}

impl SimDisk {
    /// Opens the disk for a new process.
    #[must_use]
    pub(crate) fn new(medium: &Arc<Medium>) -> Self {
        let silent = FaultyDisk::new(Arc::new(medium.memory.clone()));
        Self {
            medium: Arc::clone(medium),
            faulty: FaultyDisk::new(Arc::new(silent.clone())),
            silent,
        }
    }

    /// Plans a silent fault in one operation.
    pub(crate) fn plan_silent_fault(
        &self,
        operation: Operation,
        fault: Fault,
        after: u64,
        part: &str,
    ) {
        self.silent.fail(operation, fault, after, part);
    }

    /// Plans a reported fault in one operation.
    pub(crate) fn fail(&self, operation: Operation, fault: Fault, after: u64, part: &str) {
        self.faulty.fail(operation, fault, after, part);
    }

    /// Runs an operation, unless the process ends at it.
    fn run<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let number = self.medium.operations.fetch_add(1, Ordering::Relaxed);
        if self.medium.has_ended() {
            return Err(io::Error::other("the process has ended"));
        }
        let ends = *self.medium.ends();
        match ends {
            Some((at, carried_out)) if at <= number => {
                self.medium.ended.store(true, Ordering::Relaxed);
                if carried_out {
                    // The process ends here, so the result is irrelevant.
                    operation().ok();
                }
                Err(io::Error::other("the process ends here"))
            }
            _ => operation().inspect_err(|error| {
                // A file that is too short is damaged, but the disk that reports this works.
                let expected = [
                    io::ErrorKind::NotFound,
                    io::ErrorKind::AlreadyExists,
                    io::ErrorKind::UnexpectedEof,
                ];
                if !expected.contains(&error.kind()) {
                    self.medium.failed.fetch_add(1, Ordering::Relaxed);
                    let is_full = error.kind() == io::ErrorKind::StorageFull;
                    self.medium
                        .broken
                        .fetch_add(u64::from(!is_full), Ordering::Relaxed);
                }
            }),
        }
    }

    /// Runs an operation that may have a silent fault, and records the fault.
    fn watched<T>(
        &self,
        operation: impl FnOnce() -> io::Result<T>,
        damaged: impl FnOnce() -> SilentFault,
    ) -> io::Result<T> {
        let before = self.silent.faults();
        let done = operation();
        // Record the fault even if the operation also failed: a part of it may have been carried
        // out.
        if self.silent.faults() > before {
            lock(&self.medium.damaged).push(damaged());
        }
        done
    }

    /// Runs a sync, which may be ignored silently. A real sync also covers earlier ignored ones.
    fn synced(&self, path: &Path, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let before = self.silent.faults();
        sync()?;
        if self.silent.faults() > before {
            lock(&self.medium.damaged).push(SilentFault::Sync(path.into()));
            lock(&self.medium.lies).insert(path.into());
        } else {
            lock(&self.medium.lies).remove(path);
        }
        Ok(())
    }

    /// Runs an operation after whose failure the node must not acknowledge anything.
    fn run_fatal<T>(
        &self,
        path: &Path,
        operation: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.run(operation).inspect_err(|error| {
            // A file that is not in use yet is simply created again.
            let in_use = path
                .extension()
                .is_none_or(|name| name != "new" && name != "spare");
            if in_use && error.kind() != io::ErrorKind::StorageFull {
                let what = || format!("{}: {error}", path.display());
                lock(&self.medium.fatal).get_or_insert_with(what);
            }
        })
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.run(|| self.faulty.open(path, mode))?;
        let disk = self.clone();
        let path = path.to_path_buf();
        Ok(Arc::new(SimFile { disk, path, inner }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.run(|| self.faulty.create_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.run_fatal(path, || self.synced(path, || self.faulty.sync_dir(path)))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.run(|| self.faulty.list(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run(|| self.faulty.rename(from, to))?;
        let is_retained = to.extension().is_some_and(|name| name == "retained");
        (self.medium.retained).fetch_add(u64::from(is_retained), Ordering::Relaxed);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.run(|| self.faulty.remove(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.run(|| self.faulty.remove_dir(path))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.run(|| self.faulty.free_bytes(path))
    }

    fn capacity_bytes(&self, path: &Path) -> io::Result<u64> {
        self.run(|| self.faulty.capacity_bytes(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.run(|| self.faulty.lock(path))
    }
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    inner: Arc<dyn DiskFile>,
}

impl DiskFile for SimFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.run(|| {
            let read = || self.inner.read_exact_at(buffer, offset);
            let damaged = || SilentFault::Read(self.path.clone());
            self.disk.watched(read, damaged)
        })
    }

    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let operation = || {
            let write = || self.inner.write_at(buffers, offset);
            let damaged = || {
                let bytes = buffers.iter().flat_map(|slice| slice.iter().copied());
                let start = bytes.take(WRITE_BYTES_KEPT).collect();
                SilentFault::Write(self.path.clone(), offset, start)
            };
            self.disk.watched(write, damaged)
        };
        // The list of the journal's files keeps its former version, and is written again.
        match self.path.ends_with("contents") {
            true => self.disk.run(operation),
            false => self.disk.run_fatal(&self.path, operation),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.run_fatal(&self.path, || {
            self.disk.synced(&self.path, || self.inner.sync_data())
        })
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.disk.run(|| self.inner.drop_cached())
    }

    fn bytes(&self) -> io::Result<u64> {
        self.disk.run(|| self.inner.bytes())
    }

    fn created(&self) -> io::Result<Option<u64>> {
        self.disk.run(|| self.inner.created())
    }

    fn set_bytes(&self, bytes: u64) -> io::Result<()> {
        self.disk.run(|| self.inner.set_bytes(bytes))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
