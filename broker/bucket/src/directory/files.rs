//! The blocking file operations of a directory that is a bucket. Several processes may use it at
//! once, and each may be killed at any point.
//!
//! An object is written below [`PARTIAL`], synced, and renamed. As in S3, a directory exists only
//! while it has objects.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use millrace_backup::ListedObject;

/// The directory of the files that are being written.
const PARTIAL: &str = ".partial";
/// Names that are never listed. Only root may read the second, which a volume has at its top.
const UNLISTED: [&str; 2] = [PARTIAL, "lost+found"];
/// A partial file that has not changed for so long is of a writer that was killed. If its writer
/// does live, that write fails.
const ABANDONED_AFTER: Duration = Duration::from_mins(15);
/// How often a write creates its directory, which a delete removes if it finds it empty.
const RENAMES_MAX: usize = 16;

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

pub(super) fn write(root: &Path, key: &str, parts: &[Bytes]) -> io::Result<()> {
    let is_new = !root.exists();
    create_directories(&root.join(PARTIAL))?;
    if is_new && let Some(parent) = root.parent() {
        sync_directory(parent)?;
    }
    remove_abandoned(root);
    let name = format!("{:016x}", RandomState::new().hash_one(key));
    let partial = root.join(PARTIAL).join(name);
    let mut options = OpenOptions::new();
    // Backups have the messages in plain, so other users get no rights.
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o660)
        .open(&partial)?;
    let target = root.join(key);
    let written = (parts.iter().try_for_each(|part| file.write_all(part)))
        .and_then(|()| file.sync_all())
        .and_then(|()| rename(&partial, &target));
    if written.is_err() {
        fs::remove_file(&partial).ok();
    }
    written?;
    // Also those that were there: whoever created them may not have synced their names yet.
    let mut parents = target
        .ancestors()
        .skip(1)
        .take_while(|it| it.starts_with(root));
    parents.try_for_each(sync_directory)
}

pub(super) fn read(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    // Asked first, since opening a pipe would block.
    if !path.metadata()?.is_file() {
        return Err(ErrorKind::NotFound.into());
    }
    let mut file = File::open(path)?;
    let length = range
        .end
        .min(file.metadata()?.len())
        .saturating_sub(range.start);
    let mut content = Vec::new();
    if length > 0 {
        content.try_reserve_exact(usize::try_from(length).unwrap_or(usize::MAX))?;
        file.seek(SeekFrom::Start(range.start))?;
        file.take(length).read_to_end(&mut content)?;
    }
    Ok(content.into())
}

pub(super) fn list(root: &Path, directory: &str) -> io::Result<Vec<ListedObject>> {
    let mut objects = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for (name, found) in entries(&root.join(&directory))? {
            let key = match directory.as_str() {
                "" => name,
                directory => format!("{directory}/{name}"),
            };
            if found.is_dir() {
                pending.push(key);
            } else {
                let bytes = found.len();
                objects.push(ListedObject { key, bytes });
            }
        }
    }
    objects.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    Ok(objects)
}

pub(super) fn directories(root: &Path, directory: &str) -> io::Result<Vec<String>> {
    let directory = root.join(directory);
    let mut names = Vec::new();
    for (name, found) in entries(&directory)? {
        if found.is_dir() && has_object(&directory.join(&name))? {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// The removal is synced, since pruning relies on the order of its deletes.
pub(super) fn delete(root: &Path, key: &str) -> io::Result<()> {
    remove_abandoned(root);
    let path = root.join(key);
    unless_absent(fs::remove_file(&path))?;
    for parent in path
        .ancestors()
        .skip(1)
        .take_while(|it| it.starts_with(root))
    {
        let is_gone = parent != root && unless_absent(fs::remove_dir(parent)).is_ok();
        if !is_gone && unless_absent(sync_directory(parent))?.is_some() {
            break;
        }
    }
    Ok(())
}

fn rename(partial: &Path, target: &Path) -> io::Result<()> {
    let attempt = || {
        target.parent().map_or(Ok(()), create_directories)?;
        fs::rename(partial, target)
    };
    for _ in 1..RENAMES_MAX {
        match attempt() {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {}
            result => return result,
        }
    }
    attempt()
}

fn create_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o770).create(path)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        // Some network file systems have no such call. Their servers store names at once.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidInput | ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// Failures are ignored: the next write or delete tries again.
fn remove_abandoned(root: &Path) {
    let partial = root.join(PARTIAL);
    for (name, found) in entries(&partial).unwrap_or_default() {
        let age = found.modified().ok().and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age > ABANDONED_AFTER) {
            fs::remove_file(partial.join(name)).ok();
        }
    }
}

fn has_object(directory: &Path) -> io::Result<bool> {
    for (name, found) in entries(directory)? {
        if found.is_file() || has_object(&directory.join(name))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The files and directories in a directory, without those that are deleted meanwhile. Links are
/// followed, as a read does: pruning must see every manifest. The kernel ends a loop of links.
fn entries(directory: &Path) -> io::Result<Vec<(String, Metadata)>> {
    let mut entries = Vec::new();
    for entry in unless_absent(fs::read_dir(directory))?
        .into_iter()
        .flatten()
    {
        let Some(entry) = unless_absent(entry)? else {
            break;
        };
        if let Ok(name) = entry.file_name().into_string()
            && !UNLISTED.contains(&name.as_str())
            && let Some(found) = unless_absent(entry.path().metadata())?
            && (found.is_file() || found.is_dir())
        {
            entries.push((name, found));
        }
    }
    Ok(entries)
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_absent(&error) => Ok(None),
        result => result.map(Some),
    }
}
