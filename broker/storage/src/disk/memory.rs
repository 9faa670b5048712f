//! A disk in memory that loses unsynced data in a crash, as a real one does.
//!
//! It knows of each file and directory what is durable, and which changes came after. A crash keeps
//! any part of the unsynced changes that a real disk might keep: sectors of a file as they were at
//! different times (`memory/content.rs`), and some changes of a directory (`memory/names.rs`). It
//! happens when `crash` is called, or at a planned operation. After a failed sync, the data that
//! should have been written is only in the system's memory, as on Linux: reads return it until the
//! pages are dropped, and no later sync writes it.
//!
//! After a crash, clones of the disk and files that were opened before it return errors, as if
//! their process had ended. Code that survives the crash must not continue on a disk that has lost
//! data.
//!
//! Deterministic: the same calls and seeds lead to the same bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Disk, DiskFile, Lock, OpenMode};

pub(crate) mod chance;
mod content;
mod names;

use chance::Chance;
use content::Content;
use names::{Directory, NameChange};

/// Size of a sector. A crash keeps or loses each sector of an unsynced write as a whole.
const SECTOR_BYTES: usize = 512;

/// How much of the unsynced changes survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Everything, as when only the process is killed.
    KeepAll,
    /// Nothing that was not synced.
    DropAll,
    /// A part, chosen by this seed.
    Random(u64),
}

/// Added to the creation times of copied files, so that they differ from those of all other files.
/// Creation times count operations of the disk, which are fewer than this.
const COPY_LATER: u64 = 1 << 40;

/// The disk. Clones share its data. A clone is what one process has of it, until the next crash.
#[derive(Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<MemoryState>>,
    /// Number of crashes before the clone was made. `None` for the first disk, which works after
    /// every crash.
    life: Option<u64>,
}

impl Clone for MemoryDisk {
    fn clone(&self) -> Self {
        self.of_life(self.state().life)
    }
}

type Inode = Arc<Mutex<Content>>;

#[derive(Default)]
struct MemoryState {
    directories: BTreeMap<PathBuf, Directory>,
    locked: BTreeSet<PathBuf>,
    /// Number of crashes. Files that were opened before the last one return errors.
    life: u64,
    /// Upper bound of all files together; `None` if there is none.
    capacity_bytes: Option<u64>,
    /// Overwriting the content of a file takes new room.
    copies_on_write: bool,
    operations: u64,
    /// Number of times that the files of this disk were copied with `copy_files`.
    copies: u64,
    /// The operation at which the disk crashes, and how.
    crash_at: Option<(u64, Crash)>,
}

impl MemoryDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the size of all files together. Writes beyond it fail.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity_bytes = bytes;
    }

    /// From now on a full disk also refuses to overwrite the content of files. Copy-on-write file
    /// systems and snapshots of thin volumes do this, because they write to a new place before they
    /// free the old one.
    pub fn copy_on_write(&self) {
        self.state().copies_on_write = true;
    }

    /// Loses all unsynced changes, or a part of them, and every lock.
    pub fn crash(&self, crash: Crash) {
        self.state().crash(crash);
    }

    /// Plans a crash at an operation, after this many others have succeeded. The operation fails
    /// for its caller. Whether it happened, and how much of it, is as open as for all unsynced
    /// changes.
    pub fn crash_after(&self, operations: u64, crash: Crash) {
        let mut state = self.state();
        state.crash_at = Some((state.operations + operations, crash));
    }

    /// Number of operations so far that change something: creating, writing, cutting, syncing,
    /// renaming and removing.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Number of crashes so far.
    #[must_use]
    pub fn crashes(&self) -> u64 {
        self.state().life
    }

    /// Changes a byte of a file without any trace, as a bad disk would.
    ///
    /// # Errors
    /// If there is no such file or byte.
    pub fn corrupt(&self, path: &Path, at: usize, mask: u8) -> io::Result<()> {
        let inode = self.state().find(path)?;
        let mut content = lock(&inode);
        let byte = content.now.get_mut(at);
        *byte.ok_or(io::ErrorKind::UnexpectedEof)? ^= mask;
        Ok(())
    }

    /// The current content of a file.
    ///
    /// # Errors
    /// If there is no such file.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inode = self.state().find(path)?;
        Ok(lock(&inode).now.clone())
    }

    /// A copy of the disk like a snapshot of its volume. Everything on it is durable, and nothing
    /// is locked.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        self.copy(0)
    }

    /// A copy of the disk like one made by copying each file: the files have new creation times.
    #[must_use]
    pub fn copy_files(&self) -> Self {
        self.copy(1)
    }

    fn copy(&self, later: u64) -> Self {
        let state = self.state();
        let mut copy = MemoryState {
            capacity_bytes: state.capacity_bytes,
            operations: state.operations,
            copies: state.copies + later,
            ..MemoryState::default()
        };
        for (path, directory) in state.directories.iter().filter(|(_, d)| !d.is_gone) {
            let copied = directory.now.iter().map(|(name, inode)| {
                let content = lock(inode);
                let created = content.created + later * COPY_LATER;
                let content = Content::durable(content.now.clone(), created);
                (name.clone(), Arc::new(Mutex::new(content)))
            });
            let directory = Directory::durable(copied.collect());
            copy.directories.insert(path.clone(), directory);
        }
        let state = Arc::new(Mutex::new(copy));
        Self { state, life: None }
    }

    fn state(&self) -> MutexGuard<'_, MemoryState> {
        lock(&self.state)
    }

    fn of_life(&self, life: u64) -> Self {
        let (state, life) = (Arc::clone(&self.state), Some(life));
        Self { state, life }
    }

    /// The state, for operations of a process. Fails after the crash that ended the process.
    fn alive(&self) -> io::Result<MutexGuard<'_, MemoryState>> {
        let state = self.state();
        match self.life {
            Some(life) if life != state.life => Err(io::Error::other("cloned before the crash")),
            _ => Ok(state),
        }
    }

    /// Does an operation on names, and crashes if that is planned.
    fn change<T>(&self, work: impl FnOnce(&mut MemoryState) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.alive()?;
        let done = work(&mut state)?;
        state.count()?;
        Ok(done)
    }
}

impl MemoryState {
    /// Counts an operation, and crashes if that is planned.
    fn count(&mut self) -> io::Result<()> {
        let due = self
            .crash_at
            .take_if(|(operation, _)| *operation <= self.operations);
        self.operations += 1;
        let Some((_, crash)) = due else {
            return Ok(());
        };
        self.crash(crash);
        Err(io::Error::other("the crash"))
    }

    fn crash(&mut self, crash: Crash) {
        let mut chance = Chance::new(match crash {
            Crash::Random(seed) => seed,
            Crash::KeepAll | Crash::DropAll => 0,
        });
        self.life += 1;
        self.crash_at = None;
        self.locked.clear();
        self.directories.retain(|_, directory| {
            directory.is_gone = directory.is_gone
                && match crash {
                    Crash::KeepAll => true,
                    Crash::DropAll => false,
                    Crash::Random(_) => chance.below(2) == 0,
                };
            !directory.is_gone
        });
        let mut kept: Vec<Inode> = Vec::new();
        for directory in self.directories.values_mut() {
            directory.crash(crash, &mut chance);
            kept.extend(directory.durable.values().cloned());
        }
        for inode in kept {
            // A file with two names is visited twice; the second time nothing is unsynced.
            lock(&inode).crash(crash, &mut chance);
        }
    }

    fn directory(&mut self, path: &Path) -> io::Result<&mut Directory> {
        let directory = self.directories.get_mut(path);
        let directory = directory.filter(|directory| !directory.is_gone);
        Ok(directory.ok_or(io::ErrorKind::NotFound)?)
    }

    fn find(&self, path: &Path) -> io::Result<Inode> {
        let (parent, name) = split(path)?;
        let directory = self
            .directories
            .get(parent)
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(directory
            .now
            .get(&name)
            .cloned()
            .ok_or(io::ErrorKind::NotFound)?)
    }

    fn has_child(&self, path: &Path) -> bool {
        self.directories
            .iter()
            .any(|(child, directory)| !directory.is_gone && child.parent() == Some(path))
    }

    fn used_bytes(&self) -> u64 {
        let files = self
            .directories
            .values()
            .flat_map(|directory| directory.now.values());
        files.map(|inode| lock(inode).now.len() as u64).sum()
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let (inode, life) = if mode == OpenMode::CreateNew {
            self.change(|state| {
                if state.find(path).is_ok() {
                    return Err(io::ErrorKind::AlreadyExists.into());
                }
                let (parent, name) = split(path)?;
                // The number of operations grows with each file that is created.
                let created = state.copies * COPY_LATER + state.operations;
                let inode = Arc::new(Mutex::new(Content::durable(Vec::new(), created)));
                let link = NameChange::Link(name, Arc::clone(&inode));
                state.directory(parent)?.change(link);
                Ok((inode, state.life))
            })?
        } else {
            let state = self.alive()?;
            (state.find(path)?, state.life)
        };
        Ok(Arc::new(MemoryFile {
            disk: self.of_life(life),
            inode,
            life,
            writable: mode != OpenMode::Read,
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.alive()?;
        for path in path.ancestors() {
            let directory = state.directories.entry(path.into()).or_default();
            if directory.is_gone {
                *directory = Directory::default();
            }
        }
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.alive()?;
        state.directory(path)?;
        // Counted before the sync is done: a crash during a sync leaves as much as one before it.
        state.count()?;
        state.directory(path)?.sync();
        state
            .directories
            .retain(|child, directory| !directory.is_gone || child.parent() != Some(path));
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut state = self.alive()?;
        let mut names: Vec<String> = state.directory(path)?.now.keys().cloned().collect();
        let children = state
            .directories
            .iter()
            .filter(|(child, directory)| !directory.is_gone && child.parent() == Some(path));
        names.extend(children.filter_map(|(child, _)| Some(split(child).ok()?.1)));
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|state| {
            let inode = state.find(from)?;
            let ((from_parent, from), (to_parent, to)) = (split(from)?, split(to)?);
            if (from_parent, &from) == (to_parent, &to) {
                return Ok(());
            }
            if from_parent == to_parent {
                let rename = NameChange::Rename(from, to, inode);
                state.directory(from_parent)?.change(rename);
            } else {
                state
                    .directory(to_parent)?
                    .change(NameChange::Link(to, inode));
                state
                    .directory(from_parent)?
                    .change(NameChange::Unlink(from));
            }
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            state.find(path)?;
            let (parent, name) = split(path)?;
            state.directory(parent)?.change(NameChange::Unlink(name));
            Ok(())
        })
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            let has_child = state.has_child(path);
            let directory = state.directory(path)?;
            if has_child || !directory.now.is_empty() {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            directory.is_gone = true;
            Ok(())
        })
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        let state = self.alive()?;
        let capacity = state.capacity_bytes.unwrap_or(1 << 40);
        Ok(capacity.saturating_sub(state.used_bytes()))
    }

    fn capacity_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.alive()?.capacity_bytes.unwrap_or(1 << 40))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let mut state = self.alive()?;
        if state.find(path).is_err() {
            let (parent, name) = split(path)?;
            let link = NameChange::Link(name, Inode::default());
            state.directory(parent)?.change(link);
        }
        if !state.locked.insert(path.into()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (disk, life) = (self.of_life(state.life), state.life);
        Ok(Box::new(MemoryLock {
            disk,
            path: path.into(),
            life,
        }))
    }
}

struct MemoryLock {
    disk: MemoryDisk,
    path: PathBuf,
    life: u64,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.life == self.life {
            state.locked.remove(&self.path);
        }
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    inode: Inode,
    life: u64,
    writable: bool,
}

impl MemoryFile {
    /// The disk stays locked during an operation on a file, so that a crash happens between
    /// operations.
    fn state(&self) -> io::Result<MutexGuard<'_, MemoryState>> {
        let state = self.disk.state();
        if state.life == self.life {
            Ok(state)
        } else {
            Err(io::Error::other("opened before the crash"))
        }
    }

    /// The state, for operations that change the file.
    fn writable(&self) -> io::Result<MutexGuard<'_, MemoryState>> {
        let state = self.state()?;
        if !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(state)
    }

    /// Upper bound of the file's length, with the room that is left.
    fn length_max(&self, state: &MemoryState) -> usize {
        let Some(capacity) = state.capacity_bytes else {
            return usize::MAX;
        };
        let length = lock(&self.inode).now.len();
        let free = capacity.saturating_sub(state.used_bytes());
        length.saturating_add(usize::try_from(free).unwrap_or(usize::MAX))
    }
}

impl DiskFile for MemoryFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _state = self.state()?;
        let content = lock(&self.inode);
        let offset = index(offset)?;
        let end = offset.saturating_add(buffer.len());
        let bytes = content
            .now
            .get(offset..end)
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let mut bytes = Vec::with_capacity(buffers.iter().map(|slice| slice.len()).sum());
        buffers
            .iter()
            .for_each(|slice| bytes.extend_from_slice(slice));
        let at = index(offset)?;
        let mut state = self.writable()?;
        let end = at.saturating_add(bytes.len());
        if bytes.is_empty() {
            return Ok(0);
        }
        let is_full = || {
            state
                .capacity_bytes
                .is_some_and(|max| state.used_bytes() >= max)
        };
        if state.copies_on_write && is_full() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if end > lock(&self.inode).now.len() {
            // A full disk takes what fits. The next write reports the reason.
            let fits = self.length_max(&state).min(end).saturating_sub(at);
            if fits == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            bytes.truncate(fits);
        }
        let written = bytes.len();
        lock(&self.inode).write(at, bytes);
        state.count()?;
        Ok(written)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state()?;
        // Counted before the sync is done: a crash during a sync leaves as much as one before it.
        state.count()?;
        lock(&self.inode).sync();
        Ok(())
    }

    fn drop_cached(&self) -> io::Result<()> {
        let _state = self.state()?;
        lock(&self.inode).drop_cached();
        Ok(())
    }

    fn fail_sync(&self) {
        // After a crash the file has no unsynced changes that could fail.
        if self.state().is_ok() {
            lock(&self.inode).fail_sync();
        }
    }

    fn bytes(&self) -> io::Result<u64> {
        let _state = self.state()?;
        Ok(lock(&self.inode).now.len() as u64)
    }

    fn created(&self) -> io::Result<Option<u64>> {
        let _state = self.state()?;
        Ok(Some(lock(&self.inode).created))
    }

    fn set_bytes(&self, bytes: u64) -> io::Result<()> {
        let length = index(bytes)?;
        let mut state = self.writable()?;
        if length > lock(&self.inode).now.len() && length > self.length_max(&state) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        lock(&self.inode).set_length(length);
        state.count()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn index(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput.into())
}

fn split(path: &Path) -> io::Result<(&Path, String)> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok((parent, name.to_string_lossy().into_owned())),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

#[cfg(test)]
mod tests;
