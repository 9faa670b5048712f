//! Names, creates and reuses the files of the journal.
//!
//! `NUMBER.journal` is in use and has a valid header, `NUMBER.spare` waits to be reused,
//! `NUMBER.retained` has bodies of linked segments, and `NUMBER.new` is being filled with zeros.
//! `journal/supply.rs` decides when a file is prepared or taken out of use.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{FILE_HEADER_BYTES, JournalHeader};
use super::{JournalOptions, writer::ActiveFile};
use crate::data_dir::DataDir;
use crate::disk::{DiskFile, OpenMode, SYNC_EVERY_BYTES};
use crate::envelope;
use crate::error::{Action, DiskFailure, OpenError, failed};

const JOURNAL: &str = "journal";
const SPARE: &str = "spare";
const RETAINED: &str = "retained";
const NEW: &str = "new";

/// The files in the journal's directory.
pub(crate) struct Listing {
    /// Files that are in use or were prepared for it.
    pub(crate) journals: Vec<PathBuf>,
    /// Files that can be reused.
    pub(crate) spares: Vec<PathBuf>,
    /// Numbers of the files that are kept for linked segments.
    pub(crate) retained: Vec<u64>,
    /// Unfinished files, and spare files of another size.
    pub(crate) leftovers: Vec<PathBuf>,
    /// Higher than the number in any file name.
    pub(crate) number_next: u64,
}

impl Listing {
    /// Lists the directory, which may be missing.
    pub(crate) fn read(dir: &DataDir, options: JournalOptions) -> Result<Self, OpenError> {
        let directory = dir.journal_path();
        let names = dir.names(&directory)?.unwrap_or_default();
        let mut listing = Self {
            journals: Vec::new(),
            spares: Vec::new(),
            retained: Vec::new(),
            leftovers: Vec::new(),
            number_next: 1,
        };
        for name in names {
            let path = directory.join(&name);
            let Some((number, extension)) = parse(&name) else {
                continue;
            };
            listing.number_next = listing.number_next.max(number.saturating_add(1));
            match extension {
                JOURNAL => listing.journals.push(path),
                RETAINED => listing.retained.push(number),
                SPARE if is_reusable(dir, &path, options)? => listing.spares.push(path),
                _ => listing.leftovers.push(path),
            }
        }
        Ok(listing)
    }
}

fn parse(name: &str) -> Option<(u64, &str)> {
    let (number, extension) = name.split_once('.')?;
    let known = [JOURNAL, SPARE, RETAINED, NEW].contains(&extension);
    let number = u64::from_str_radix(number, 16).ok()?;
    known.then_some((number, extension))
}

fn is_reusable(dir: &DataDir, path: &Path, options: JournalOptions) -> Result<bool, DiskFailure> {
    let file = dir
        .disk()
        .open(path, OpenMode::Read)
        .map_err(failed(Action::Open, path))?;
    Ok(file.bytes().map_err(failed(Action::Read, path))? == options.file_bytes)
}

/// Path of the file with this number while it is in use.
pub(crate) fn path_of(dir: &DataDir, number: u64) -> PathBuf {
    named(dir, number, JOURNAL)
}

/// The number in the name of a file that is in use.
pub(crate) fn number_of(path: &Path) -> Option<u64> {
    let (number, extension) = parse(path.file_name()?.to_str()?)?;
    (extension == JOURNAL).then_some(number)
}

/// Path of the file with this number once the journal is done with it, if it is linked.
pub(crate) fn retained_path(dir: &DataDir, number: u64) -> PathBuf {
    named(dir, number, RETAINED)
}

/// Opens a file that is in use or retained, for reading. It may be renamed at any time, but only
/// from the first name to the second.
pub(crate) fn open_linked(dir: &DataDir, number: u64) -> Result<Arc<dyn DiskFile>, DiskFailure> {
    let open = |path: PathBuf| {
        let file = dir.disk().open(&path, OpenMode::Read);
        file.map_err(failed(Action::Open, &path))
    };
    match open(path_of(dir, number)) {
        Err(failure) if failure.source.kind() == io::ErrorKind::NotFound => {
            open(retained_path(dir, number))
        }
        opened => opened,
    }
}

/// Numbers of the files that are in use or retained. The journal must not be running.
pub(crate) fn numbers_kept(dir: &DataDir) -> Result<BTreeSet<u64>, DiskFailure> {
    let names = dir.names(&dir.journal_path())?.unwrap_or_default();
    let files = names.iter().filter_map(|name| parse(name));
    let kept = files.filter(|(_, extension)| [JOURNAL, RETAINED].contains(extension));
    Ok(kept.map(|(number, _)| number).collect())
}

fn named(dir: &DataDir, number: u64, extension: &str) -> PathBuf {
    dir.journal_path()
        .join(format!("{number:016x}.{extension}"))
}

/// Takes a file out of use. Returns the path of the spare file, unless the file is linked and
/// therefore retained, or does not have the usual size and is removed.
pub(crate) fn retire(
    dir: &DataDir,
    path: &Path,
    bytes: u64,
    options: JournalOptions,
) -> Result<Option<PathBuf>, DiskFailure> {
    if let Some(number) = number_of(path)
        && dir.links().end_file(number)
    {
        dir.disk()
            .rename(path, &retained_path(dir, number))
            .map_err(failed(Action::Rename, path))?;
        dir.links().retained(dir, number);
        return Ok(None);
    }
    if bytes != options.file_bytes {
        dir.disk()
            .remove(path)
            .map_err(failed(Action::Remove, path))?;
        return Ok(None);
    }
    let spare = path.with_extension(SPARE);
    dir.disk()
        .rename(path, &spare)
        .map_err(failed(Action::Rename, path))?;
    Ok(Some(spare))
}

/// Makes a file ready for batches: reuses a spare file, or creates a new one filled with zeros.
pub(crate) fn prepare(
    dir: &DataDir,
    spare: Option<&Path>,
    number: u64,
    file_bytes: u64,
) -> Result<ActiveFile, DiskFailure> {
    let (disk, directory) = (dir.disk(), dir.journal_path());
    // The renaming of the spare file must be durable before its header is overwritten.
    disk.sync_dir(&directory)
        .map_err(failed(Action::Sync, &directory))?;
    let (raw, file) = match spare {
        Some(spare) => {
            let file = disk
                .open(spare, OpenMode::Write)
                .map_err(failed(Action::Open, spare))?;
            (spare.to_path_buf(), file)
        }
        None => create(dir, number, file_bytes)?,
    };
    let nonce = dir.random().map_err(failed(Action::Random, &raw))?;
    let header = JournalHeader {
        number,
        nonce,
        file_bytes,
    };
    if let Err(failure) = write_header(&*file, &raw, header) {
        if failure.is_full() {
            // On a copy-on-write file system each write takes new room; removing the file gives
            // some back.
            drop(disk.remove(&raw));
        }
        return Err(failure);
    }
    let path = path_of(dir, number);
    disk.rename(&raw, &path)
        .map_err(failed(Action::Rename, &raw))?;
    if !millrace_types::mutant!(DirectorySyncMissing) {
        disk.sync_dir(&directory)
            .map_err(failed(Action::Sync, &directory))?;
    }
    Ok(ActiveFile {
        file,
        path,
        number,
        nonce,
        file_bytes,
        at: FILE_HEADER_BYTES,
        ordinal: 0,
    })
}

fn write_header(
    file: &dyn DiskFile,
    path: &Path,
    header: JournalHeader,
) -> Result<(), DiskFailure> {
    file.write_all_at(&[io::IoSlice::new(&header.encode())], 0)
        .map_err(failed(Action::Write, path))?;
    file.sync_data().map_err(failed(Action::Sync, path))
}

fn create(
    dir: &DataDir,
    number: u64,
    file_bytes: u64,
) -> Result<(PathBuf, Arc<dyn DiskFile>), DiskFailure> {
    let (disk, path) = (dir.disk(), named(dir, number, NEW));
    if dir.free_bytes()? < file_bytes {
        // An attempt would take, for a while, the room that a checkpoint needs.
        return Err(failed(Action::Create, &path)(
            io::ErrorKind::StorageFull.into(),
        ));
    }
    let file = envelope::create(&**disk, &path)?;
    // A file that will be retained is used only once, so zeros would double what is written.
    let allocated = dir
        .links()
        .is_streaming()
        .then(|| file.allocate(file_bytes));
    let made = match allocated {
        Some(Ok(())) => Ok(()),
        Some(Err(error)) if error.kind() != io::ErrorKind::Unsupported => {
            Err(failed(Action::Resize, &path)(error))
        }
        Some(Err(_)) | None => fill(&*file, &path, file_bytes),
    };
    if let Err(failure) = made {
        // Gives the room back at once. The next start would remove the file, too.
        drop(disk.remove(&path));
        return Err(failure);
    }
    Ok((path, file))
}

/// Fills a file with zeros, and syncs it after every `SYNC_EVERY_BYTES`.
fn fill(file: &dyn DiskFile, path: &Path, bytes: u64) -> Result<(), DiskFailure> {
    let mut at = 0;
    while at < bytes {
        let end = bytes.min(at + SYNC_EVERY_BYTES);
        file.fill_zeros(at..end)
            .map_err(failed(Action::Write, path))?;
        file.sync_data().map_err(failed(Action::Sync, path))?;
        at = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Area, CountedDisk, Disk as _, MemoryDisk};

    #[test]
    fn a_new_file_comes_to_the_disk_in_pieces_that_nobody_waits_long_for() {
        let disk = CountedDisk::new(MemoryDisk::new());
        let directory = Path::new("/data/journal");
        disk.create_dir_all(directory).unwrap();
        let path = directory.join("1.new");
        let file = disk.open(&path, OpenMode::CreateNew).unwrap();
        let bytes = SYNC_EVERY_BYTES * 5 / 2;

        fill(&*file, &path, bytes).unwrap();

        assert_eq!(file.bytes().unwrap(), bytes);
        let seen = disk.traffic().unwrap().seen();
        let syncs = seen.iter().find(|(area, ..)| *area == Area::Journal);
        assert_eq!(syncs.map(|(_, _, syncs)| syncs.count()), Some(3));
    }
}
