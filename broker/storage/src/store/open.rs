//! Opens a store: checks the segments that a checkpoint lists, and cleans up all other files. Reads
//! no bodies, so that ten gigabytes take as long as one.
//!
//! Three kinds of unlisted segments are removed:
//!
//! - Those with a number from the manifest's `next_segment` on. They belong to an attempt that did
//!   not become a checkpoint, whose bodies are still in the journal, or to a snapshot that was not
//!   installed.
//! - Those that the checkpoint names as retired.
//! - Those of an earlier era, whose state a snapshot has replaced.
//!
//! An unfinished copy of a linked segment is removed, too, and so is a linked segment whose copy
//! is in place. Any other file is unknown and set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, RwLock};

use millrace_types::ShardId;

use super::backup::Captures;
use super::copy::DRAFT_SUFFIX;
use super::files::{self, Files, Known};
use super::linked;
use super::log::{Log, LogState};
use super::pinned::Pinned;
use super::segment::{self, SEGMENT_BYTES_MAX, SegmentHeader};
use super::stats::Counters;
use super::{Logs, Store};
use crate::checkpoint::{ListedLog, ListedSegment, Manifest};
use crate::data_dir::DataDir;
use crate::disk::OpenMode;
use crate::error::{Action, Corruption, OpenError, failed};
use crate::journal::files::{numbers_kept, retained_path};
use crate::snapshot;

pub(super) fn open(
    dir: &DataDir,
    shard: ShardId,
    manifest: Option<&Manifest>,
) -> Result<Arc<Store>, OpenError> {
    let store = open_listed(dir, shard, manifest)?;
    sweep(&store, manifest)?;
    Ok(store)
}

/// Opens the listed segments, and leaves all other files alone.
pub(super) fn open_listed(
    dir: &DataDir,
    shard: ShardId,
    manifest: Option<&Manifest>,
) -> Result<Arc<Store>, OpenError> {
    let files = Files::new(dir, shard);
    let directory = files.directory();
    dir.disk()
        .create_dir_all(directory)
        .map_err(failed(Action::Create, directory))?;
    let (mut active, mut disk_bytes) = (BTreeMap::new(), 0);
    if let Some(manifest) = manifest {
        find_linked(dir, &files, manifest)?;
        let mut state = files.lock();
        state.next = manifest.next_segment;
        for listed in &manifest.segments {
            let is_linked = files.source(listed.number).is_some();
            if !is_linked {
                check_segment(dir, shard, listed, &files.path(listed.number))?;
            }
            let (bytes, owner) = (listed.bytes, listed.owner);
            let closed = is_linked || bytes >= SEGMENT_BYTES_MAX;
            let known = Known {
                bytes,
                owner,
                closed,
            };
            state.known.insert(listed.number, known);
            disk_bytes += bytes;
        }
        for listed in &manifest.logs {
            let log = Log::new(listed.log, state_of(listed));
            active.insert(listed.log, Arc::new(log));
        }
    }
    let logs = Logs {
        active,
        ..Logs::default()
    };
    let store = Arc::new(Store {
        dir: dir.clone(),
        shard,
        logs: RwLock::new(logs),
        epoch: AtomicU64::new(0),
        memory_bytes: AtomicU64::new(0),
        pinned: Pinned::default(),
        disk_bytes: AtomicU64::new(disk_bytes),
        state_bytes: AtomicU64::new(0),
        files,
        stats: Counters::default(),
        retired: AtomicBool::new(false),
        is_spaced: AtomicBool::new(false),
        has_discarded: AtomicBool::new(false),
        captures: Captures::default(),
    });
    for listed in manifest.iter().flat_map(|manifest| &manifest.segments) {
        store.note_listed(listed.number, listed.bytes);
    }
    Ok(store)
}

/// Notes which of the listed segments are linked, and checks that their journal files exist. Reads
/// only names, because there may be very many; the scrubber verifies the content.
fn find_linked(dir: &DataDir, files: &Files, manifest: &Manifest) -> Result<(), OpenError> {
    let directory = files.directory();
    let names = dir.disk().list(directory);
    let names = names.map_err(failed(Action::List, directory))?;
    let links = names.iter().filter_map(|name| linked::parse_name(name));
    let is_copied = |number: u64| names.binary_search(&segment::name(number)).is_ok();
    let links: BTreeMap<u64, u64> = links.filter(|(number, _)| !is_copied(*number)).collect();
    if links.is_empty() {
        return Ok(());
    }
    let kept = numbers_kept(dir)?;
    for listed in &manifest.segments {
        match links.get(&listed.number) {
            Some(source) if !kept.contains(source) => {
                let (path, at, kind) = (retained_path(dir, *source), 0, Corruption::Missing);
                return Err(OpenError::Corrupt { path, at, kind });
            }
            source => files.set_source(listed.number, source.copied()),
        }
    }
    Ok(())
}

fn state_of(listed: &ListedLog) -> LogState {
    let mut state = LogState {
        end: listed.end,
        runs: listed.runs.clone(),
        ..LogState::default()
    };
    let first = listed.runs.first().map_or(listed.end, |run| run.first);
    state.discarded.insert(0..first);
    for &(start, end) in &listed.discarded {
        state.discarded.insert(start..end);
    }
    state
}

/// Checks that a segment exists, is the right one and is long enough. Cuts what follows its valid
/// data.
fn check_segment(
    dir: &DataDir,
    shard: ShardId,
    listed: &ListedSegment,
    path: &Path,
) -> Result<(), OpenError> {
    let corrupt = |at, kind| OpenError::Corrupt {
        path: path.into(),
        at,
        kind,
    };
    let file = match dir.disk().open(path, OpenMode::Write) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(corrupt(0, Corruption::Missing));
        }
        opened => opened.map_err(failed(Action::Open, path))?,
    };
    let (expected, found) = (
        listed.bytes,
        file.bytes().map_err(failed(Action::Read, path))?,
    );
    if found < expected {
        return Err(corrupt(found, Corruption::Short { expected, found }));
    }
    let number = listed.number;
    SegmentHeader { shard, number }.check(&*file, path)?;
    if found > expected {
        file.set_bytes(expected)
            .map_err(failed(Action::Resize, path))?;
    }
    Ok(())
}

/// Removes or sets aside every file that is not listed.
fn sweep(store: &Store, manifest: Option<&Manifest>) -> Result<(), OpenError> {
    let (dir, shard) = (&store.dir, store.shard);
    let (disk, path) = (dir.disk(), files::directory(dir, shard));
    let segments = manifest.iter().flat_map(|manifest| &manifest.segments);
    let listed: BTreeSet<u64> = segments.map(|segment| segment.number).collect();
    let importing = snapshot::is_importing(dir, shard)?;
    let ours_to_remove = |number: u64| match manifest {
        Some(manifest) => {
            number >= manifest.next_segment
                || number < snapshot::era_of(manifest.next_segment)
                || manifest.retired.contains(&number)
        }
        None => importing && number >= snapshot::staged_from(0),
    };
    for name in disk.list(&path).map_err(failed(Action::List, &path))? {
        let link = linked::parse_name(&name);
        let number = segment::parse_name(&name).or(link.map(|(number, _)| number));
        let file = path.join(&name);
        let of_listed = number.filter(|number| listed.contains(number));
        if of_listed.is_some_and(|number| store.files.path(number) == file) {
            continue;
        }
        if of_listed.is_some() {
            // The process that copied the segment may have been killed before the name was durable.
            disk.sync_dir(&path).map_err(failed(Action::Sync, &path))?;
        }
        if of_listed.is_some() || number.is_some_and(ours_to_remove) || name.ends_with(DRAFT_SUFFIX)
        {
            tracing::info!(path = %file.display(), "removed a segment no checkpoint needs");
            disk.remove(&file).map_err(failed(Action::Remove, &file))?;
            dir.links().removed(dir, &file);
        } else {
            set_aside(dir, shard, &file, &name)?;
        }
    }
    if importing {
        // The file that marks an import must not disappear before the segments of the import.
        disk.sync_dir(&path).map_err(failed(Action::Sync, &path))?;
    }
    snapshot::clean(dir, shard)?;
    Ok(())
}

fn set_aside(dir: &DataDir, shard: ShardId, path: &Path, name: &str) -> Result<(), OpenError> {
    let (disk, aside) = (dir.disk(), dir.aside_path());
    disk.create_dir_all(&aside)
        .map_err(failed(Action::Create, &aside))?;
    let taken = disk.list(&aside).map_err(failed(Action::List, &aside))?;
    let mut number = 0_u64;
    let target = loop {
        let target = format!("{shard}-{name}.{number}");
        if taken.binary_search(&target).is_err() {
            break aside.join(target);
        }
        number += 1;
    };
    tracing::warn!(
        path = %path.display(),
        target = %target.display(),
        "set a segment aside that no checkpoint knows"
    );
    disk.rename(path, &target)
        .map_err(failed(Action::Rename, path))?;
    disk.sync_dir(&aside)
        .map_err(failed(Action::Sync, &aside))?;
    Ok(())
}
