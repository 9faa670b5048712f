//! The list of the journal's files, kept outside of their directory (`DIR/contents`).
//!
//! A journal whose first or last file is missing reads like a shorter journal, and one without any
//! file like a new one. The list tells them apart: it names every file that may hold batches.
//!
//! A file is listed after its name is durable and before the first batch is written to it, and it
//! is taken off the list before it is removed. So a crash leaves files that are not on the list,
//! and never the other way round. Brokers of version 0.1.0 do not keep the list. They leave files
//! with higher numbers than any that was listed, and then the list is not believed.
//!
//! The file has two slots, which are written in turn and in place: a full disk must not keep the
//! journal from giving files back. If even that takes room (copy-on-write), the file is empty
//! until there is some, and nothing is checked at a start with an empty one.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::files;
use crate::data_dir::DataDir;
use crate::disk::{DiskFile, OpenMode};
use crate::envelope;
use crate::error::{Action, DiskFailure, OpenError, failed};
use crate::size::in_memory;

const MAGIC: [u8; 8] = *b"MRCONTNT";
const VERSION: u32 = 1;
/// From this feature level on, the file always exists. Earlier versions removed it on a full disk.
const ALWAYS_LEVEL: u32 = 5;
/// Size of a slot: a page, so that writing one never touches the other.
const SLOT_BYTES: u64 = 4096;
const SLOT: usize = in_memory(SLOT_BYTES);
/// Size of a slot without its list of files.
const FIXED_BYTES: usize = 36;
/// Upper bound of the files in a slot. A longer list is stored without its middle part. A missing
/// file there is noticed in another way: each file names the one before it.
const FILES_MAX: usize = (SLOT - FIXED_BYTES) / 8;

/// The journal's files as `DIR/contents` has them.
pub(crate) struct Inventory {
    dir: DataDir,
    /// `None` while the disk has no room for it.
    file: Option<Arc<dyn DiskFile>>,
    listed: Listed,
}

/// The content of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Listed {
    /// Number of the change. Of two slots, the one with the higher number is valid.
    change: u64,
    /// The highest number of a file that was ever listed.
    newest: u64,
    /// Numbers of the files.
    files: BTreeSet<u64>,
}

impl Inventory {
    #[cfg(test)]
    pub(crate) fn open(dir: &DataDir, found: &BTreeSet<u64>) -> Result<Self, OpenError> {
        let mut inventory = Self::read(dir, found)?;
        inventory.begin(found)?;
        Ok(inventory)
    }

    /// Compares the list with the files that were found. Writes nothing.
    ///
    /// # Errors
    /// If a file is missing, or a disk operation fails.
    pub(crate) fn read(dir: &DataDir, found: &BTreeSet<u64>) -> Result<Self, OpenError> {
        let path = dir.contents_path();
        let (file, listed) = match dir.disk().open(&path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if dir.has_run_at(ALWAYS_LEVEL) && !found.is_empty() {
                    return Err(OpenError::Incomplete {
                        path: dir.path().into(),
                        missing: path,
                        others: 0,
                    });
                }
                (None, None)
            }
            opened => {
                let file = opened.map_err(failed(Action::Open, &path))?;
                let read = || read(&*file).map_err(failed(Action::Read, &path));
                let mut listed = read()?;
                let misses = |listed: &Listed| listed.check(dir, found).is_err();
                if listed.as_ref().is_some_and(misses) {
                    // A misdirected read may have returned the older slot.
                    listed = read()?;
                }
                (listed.is_some().then_some(file), listed)
            }
        };
        if let Some(listed) = &listed {
            listed.check(dir, found)?;
        }
        let (dir, listed) = (dir.clone(), listed.unwrap_or_default());
        Ok(Self { dir, file, listed })
    }

    /// Lists the files that were found. Durable when it returns.
    pub(crate) fn begin(&mut self, found: &BTreeSet<u64>) -> Result<(), DiskFailure> {
        let next = Listed {
            files: found.clone(),
            ..Listed::default()
        };
        // The process that created a file may have been killed before its name was durable.
        let journal = self.dir.journal_path();
        let synced = self.dir.disk().sync_dir(&journal);
        synced.map_err(failed(Action::Sync, &journal))?;
        self.write(next)
    }

    /// Lists a file that is about to be written to. Durable when it returns.
    pub(crate) fn add(&mut self, number: u64) -> Result<(), DiskFailure> {
        let mut next = self.listed.clone();
        next.files.insert(number);
        self.write(next)
    }

    /// Removes files from the list, before they are deleted. Durable when it returns.
    pub(crate) fn remove(&mut self, numbers: &[u64]) -> Result<(), DiskFailure> {
        let mut next = self.listed.clone();
        next.files.retain(|number| !numbers.contains(number));
        if next.files == self.listed.files {
            return Ok(());
        }
        self.write(next)
    }

    /// Replaces the list. After a failure the former one still counts, and the next change is
    /// written to the same slot.
    fn write(&mut self, mut next: Listed) -> Result<(), DiskFailure> {
        let newest = next.files.last().copied().unwrap_or_default();
        next.newest = self.listed.newest.max(newest);
        next.change = self.listed.change + 1;
        match self.file.clone() {
            Some(file) => self.overwrite(&*file, &next)?,
            None => self.create(&next)?,
        }
        self.listed = next;
        Ok(())
    }

    fn overwrite(&mut self, file: &dyn DiskFile, next: &Listed) -> Result<(), DiskFailure> {
        let path = self.dir.contents_path();
        let slot = next.encode();
        let at = next.change % 2 * SLOT_BYTES;
        let written = file.write_all_at(&[IoSlice::new(&slot)], at);
        let written = written.map_err(failed(Action::Write, &path));
        match written.and_then(|()| file.sync_data().map_err(failed(Action::Sync, &path))) {
            Err(failure) if failure.is_full() => self.give_up(),
            // If the disk has lost the write, the older slot lists files that will be deleted.
            Ok(()) if !is_there(file, &slot, at) => self.give_up(),
            written => written,
        }
    }

    /// Creates the file with the list. If the disk is full, the next change of the list tries
    /// again.
    fn create(&mut self, next: &Listed) -> Result<(), DiskFailure> {
        let (disk, path) = (self.dir.disk(), self.dir.contents_path());
        let draft = path.with_extension("new");
        let slots = [next.encode(), next.encode()].concat();
        let created = || {
            let file = envelope::create(&**disk, &draft)?;
            let written = file.write_all_at(&[IoSlice::new(&slots)], 0);
            written.map_err(failed(Action::Write, &draft))?;
            file.sync_data().map_err(failed(Action::Sync, &draft))?;
            Ok(file)
        };
        let file = match created() {
            Err(failure) if DiskFailure::is_full(&failure) => {
                // Best effort: the next attempt removes the draft, too.
                drop(disk.remove(&draft));
                return self.clear_unless_full();
            }
            created => created?,
        };
        let renamed = disk.rename(&draft, &path);
        renamed.map_err(failed(Action::Rename, &draft))?;
        self.sync_root()?;
        self.file = Some(file);
        Ok(())
    }

    /// Empties the list. An outdated one would still have files that are about to be deleted.
    fn give_up(&mut self) -> Result<(), DiskFailure> {
        match clear(&self.dir) {
            Err(failure) if failure.is_full() => {
                let path = self.dir.contents_path();
                let removed = self.dir.disk().remove(&path);
                removed.map_err(failed(Action::Remove, &path))?;
                self.file = None;
                self.sync_root()?;
                // The removal may have made room.
                self.clear_unless_full()
            }
            cleared => cleared.map(|()| self.file = None),
        }
    }

    fn clear_unless_full(&self) -> Result<(), DiskFailure> {
        match clear(&self.dir) {
            Err(failure) if failure.is_full() => Ok(()),
            cleared => cleared,
        }
    }

    fn sync_root(&self) -> Result<(), DiskFailure> {
        let root = self.dir.path();
        let synced = self.dir.disk().sync_dir(root);
        synced.map_err(failed(Action::Sync, root))
    }
}

impl Listed {
    /// Fails if a listed file was not found.
    fn check(&self, dir: &DataDir, found: &BTreeSet<u64>) -> Result<(), OpenError> {
        if found.last().is_some_and(|last| *last > self.newest) {
            // Written by a version that does not keep the list, or prepared just before a crash.
            return Ok(());
        }
        let missing: Vec<PathBuf> = self
            .files
            .difference(found)
            .map(|number| files::path_of(dir, *number))
            .collect();
        let Some((first, others)) = missing.split_first() else {
            return Ok(());
        };
        Err(OpenError::Incomplete {
            path: dir.path().into(),
            missing: first.clone(),
            others: others.len(),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let left_out = self.files.len().saturating_sub(FILES_MAX);
        let half = FILES_MAX / 2;
        let is_kept = |place: &usize| left_out == 0 || *place < half || *place >= half + left_out;
        let kept = self.files.iter().enumerate();
        let kept: Vec<u64> = kept
            .filter(|(place, _)| is_kept(place))
            .map(|(_, number)| *number)
            .collect();
        let mut slot = Vec::with_capacity(SLOT);
        slot.put_slice(&MAGIC);
        slot.put_u32_le(0);
        slot.put_u32_le(VERSION);
        slot.put_u64_le(self.change);
        slot.put_u64_le(self.newest);
        slot.put_u32_le(u32::try_from(kept.len()).expect("at most FILES_MAX"));
        kept.iter().for_each(|number| slot.put_u64_le(*number));
        slot.resize(SLOT, 0);
        let crc = crc32c::crc32c(&slot[12..]);
        slot[8..12].copy_from_slice(&crc.to_le_bytes());
        slot
    }

    /// `None` if the slot is torn, damaged or of a later version.
    fn decode(slot: &[u8]) -> Option<Self> {
        let mut rest = slot.strip_prefix(&MAGIC)?;
        if crc32c::crc32c(slot.get(12..)?) != rest.get_u32_le() || rest.get_u32_le() != VERSION {
            return None;
        }
        let (change, newest) = (rest.get_u64_le(), rest.get_u64_le());
        let count = usize::try_from(rest.get_u32_le()).ok()?;
        let numbers = (count <= FILES_MAX).then_some(0..count)?;
        Some(Self {
            change,
            newest,
            files: numbers.map(|_| rest.get_u64_le()).collect(),
        })
    }
}

/// Leaves an empty file, with which no journal file is missed. Durable when it returns.
pub(crate) fn clear(dir: &DataDir) -> Result<(), DiskFailure> {
    let (disk, path) = (dir.disk(), dir.contents_path());
    let draft = path.with_extension("new");
    envelope::create(&**disk, &draft)?;
    disk.rename(&draft, &path)
        .map_err(failed(Action::Rename, &draft))?;
    disk.sync_dir(dir.path())
        .map_err(failed(Action::Sync, dir.path()))
}

/// Whether the disk returns what was written.
fn is_there(file: &dyn DiskFile, slot: &[u8], at: u64) -> bool {
    let mut found = vec![0; SLOT];
    let read = file.drop_cached();
    let read = read.and_then(|()| file.read_exact_at(&mut found, at));
    read.is_ok() && found == slot
}

/// The slot that counts; `None` if neither can be read. If only one can be read, the other may
/// have taken files off the list. Then only the last file counts, which no single change removes.
fn read(file: &dyn DiskFile) -> io::Result<Option<Listed>> {
    let mut slots = Vec::new();
    for at in [0, SLOT_BYTES] {
        let mut slot = vec![0; SLOT];
        match file.read_exact_at(&mut slot, at) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            read => {
                read?;
                slots.extend(Listed::decode(&slot));
            }
        }
    }
    let is_whole = slots.len() == 2;
    let Some(mut latest) = slots.into_iter().max_by_key(|listed| listed.change) else {
        tracing::warn!("the list of the journal's files cannot be read: no file will be missed");
        return Ok(None);
    };
    if !is_whole {
        tracing::warn!("half of the list of the journal's files cannot be read");
        latest.files = latest.files.last().copied().into_iter().collect();
    }
    Ok(Some(latest))
}
