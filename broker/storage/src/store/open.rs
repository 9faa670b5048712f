//! Opens a store: checks the segments that a checkpoint lists, and cleans up all other files. Reads
//! no bodies, so that ten gigabytes take as long as one.
//!
//! Three kinds of unlisted segments are removed:
//!
//! - Those with a number from the manifest's `next_segment` on. They belong to an attempt that did
//!   not become a checkpoint, whose bodies are still in the journal, or to a snapshot that was not
//!   installed. Finished segments of a snapshot stay, so that the next one can keep them.
//! - Those that the checkpoint names as retired.
//! - Those of an earlier era, whose state a snapshot has replaced.
//!
//! An unfinished copy of a linked segment is removed, too, and so is a linked segment whose copy
//! is in place. Any other file is unknown and set aside.
//!
//! A shard without a checkpoint keeps its segments, and skips their numbers: a crash during the
//! first checkpoint looks like a copy whose checkpoint has not arrived yet. If the journal has the
//! shard's bodies, the next checkpoint retires these segments.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, RwLock};

use millrace_types::{LogIndex, ShardId, Term};

use super::backup::Captures;
use super::copy::DRAFT_SUFFIX;
use super::files::{self, Files, Known};
use super::linked;
use super::log::{Log, LogState};
use super::pinned::Pinned;
use super::segment::{self, SEGMENT_BYTES_MAX, SegmentHeader};
use super::stats::Counters;
use super::usage::Measurements;
use super::{Logs, Store};
use crate::checkpoint::{self, Checkpoint, ListedLog, ListedSegment, Manifest};
use crate::data_dir::DataDir;
use crate::disk::OpenMode;
use crate::error::{Action, Corruption, OpenError, failed};
use crate::journal::files::{numbers_kept, retained_path};
use crate::snapshot::{self, FinishedSegment};

/// A shard without a checkpoint numbers its segments by its term, which each start of a single node
/// raises. So segments that arrive late do not replace new ones.
const SEGMENTS_PER_TERM: u64 = 1 << 20;
/// Keeps these numbers in the first half of the first era.
const TERMS_MAX: u64 = 1 << 11;

/// The changes of files that opening a shard has put off. Its store must not write before them.
#[must_use]
pub struct Cleanup {
    store: Arc<Store>,
    checkpoint: Option<(LogIndex, Manifest)>,
    tails: Tails,
}

/// The segments that are longer than their valid data, each with the size of that data.
type Tails = Vec<(PathBuf, u64)>;

/// The segments of a shard without a checkpoint, each with its journal file if it is linked.
type Unlisted = Vec<(u64, Option<u64>)>;

impl Store {
    /// Like `open`, but changes no file.
    ///
    /// # Errors
    /// As `open`.
    pub fn open_unchanged(
        dir: &DataDir,
        shard: ShardId,
        checkpoint: Option<Checkpoint>,
    ) -> Result<(Arc<Self>, Cleanup), OpenError> {
        let checkpoint = checkpoint.map(|it| (it.covered.index, it.manifest));
        let manifest = checkpoint.as_ref().map(|(_, manifest)| manifest);
        let (store, tails) = open_listed(dir, shard, manifest, None)?;
        let cleanup = Cleanup {
            store: Arc::clone(&store),
            checkpoint,
            tails,
        };
        Ok((store, cleanup))
    }
}

impl Cleanup {
    /// Removes what a crash has left of checkpoints and segments. Call it only when the journal
    /// has shown that the checkpoint is the latest. `term` is the shard's last one in the journal.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn run(self, term: Term, journal_has_bodies: bool) -> Result<(), OpenError> {
        let (index, manifest) = self.checkpoint.unzip();
        if manifest.is_none() {
            self.store.files.lock().next = term.get() % TERMS_MAX * SEGMENTS_PER_TERM;
        }
        checkpoint::clean_up(&self.store.dir, self.store.shard, index)?;
        let unlisted = sweep(&self.store, manifest.as_ref(), &self.tails)?;
        if journal_has_bodies {
            let files = &self.store.files;
            for (number, source) in unlisted {
                files.set_source(number, source);
                files.lock().known.insert(number, Known::ABANDONED);
            }
        }
        Ok(())
    }
}

pub(super) fn open(
    dir: &DataDir,
    shard: ShardId,
    manifest: Option<&Manifest>,
) -> Result<Arc<Store>, OpenError> {
    let (store, tails) = open_listed(dir, shard, manifest, None)?;
    sweep(&store, manifest, &tails)?;
    Ok(store)
}

/// Opens the listed segments, and changes no file. Those of an earlier era are kept from the store
/// that this one is to replace, if there is one, which has checked them.
pub(super) fn open_listed(
    dir: &DataDir,
    shard: ShardId,
    manifest: Option<&Manifest>,
    replaced: Option<&Store>,
) -> Result<(Arc<Store>, Tails), OpenError> {
    let (mut files, mut tails) = (Files::new(dir, shard), Tails::new());
    let (mut active, mut disk_bytes) = (BTreeMap::new(), 0);
    if let Some(manifest) = manifest {
        match replaced {
            Some(replaced) => files.sources = Arc::clone(&replaced.files.sources),
            None => find_linked(dir, &files, manifest)?,
        }
        let mut state = files.lock();
        state.next = manifest.next_segment;
        for listed in &manifest.segments {
            let is_linked = files.source(listed.number).is_some();
            let path = files.path(listed.number);
            let is_kept = listed.number < snapshot::era_of(manifest.next_segment);
            let is_checked = is_linked || (is_kept && replaced.is_some());
            if !is_checked && check_segment(dir, shard, listed, &path)? > listed.bytes {
                tails.push((path, listed.bytes));
            }
            let (bytes, owner) = (listed.bytes, listed.owner);
            // The replaced store may have appended to a kept segment, and may still read that.
            let closed = is_linked || is_kept || bytes >= SEGMENT_BYTES_MAX;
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
        leftover: Mutex::default(),
        measurements: Measurements::default(),
        captures: Captures::default(),
        given: Mutex::default(),
    });
    let in_force = manifest.filter(|_| replaced.is_none());
    for listed in in_force.iter().flat_map(|manifest| &manifest.segments) {
        store.note_listed(listed.number, listed.bytes);
    }
    store.resume_reclaim();
    Ok((store, tails))
}

/// Notes which of the listed segments are linked, and checks that their journal files exist. Reads
/// only names, because there may be very many; the scrubber verifies the content.
fn find_linked(dir: &DataDir, files: &Files, manifest: &Manifest) -> Result<(), OpenError> {
    let names = dir.names(files.directory())?.unwrap_or_default();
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

/// Checks that a segment exists, is the right one and is long enough. Returns its size.
fn check_segment(
    dir: &DataDir,
    shard: ShardId,
    listed: &ListedSegment,
    path: &Path,
) -> Result<u64, OpenError> {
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
    Ok(found)
}

/// Cuts the tails, and removes or sets aside the files that are not listed.
fn sweep(store: &Store, manifest: Option<&Manifest>, tails: &Tails) -> Result<Unlisted, OpenError> {
    let (dir, shard) = (&store.dir, store.shard);
    let (disk, path) = (dir.disk(), files::directory(dir, shard));
    disk.create_dir_all(&path)
        .map_err(failed(Action::Create, &path))?;
    for (path, bytes) in tails {
        let file = disk.open(path, OpenMode::Write);
        let file = file.map_err(failed(Action::Open, path))?;
        file.set_bytes(*bytes)
            .map_err(failed(Action::Resize, path))?;
    }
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
    let may_be_listed =
        |number: &u64| manifest.is_none() && snapshot::era_of(number.saturating_add(1)) == 0;
    let staged = snapshot::staged_from(manifest.map_or(0, |manifest| manifest.next_segment));
    let has_arrived = |number: u64| {
        importing && number >= staged && FinishedSegment::read(dir, shard, number).is_some()
    };
    let mut unlisted = Unlisted::new();
    for name in disk.list(&path).map_err(failed(Action::List, &path))? {
        let link = linked::parse_name(&name);
        let number = segment::parse_name(&name).or(link.map(|(number, _)| number));
        let file = path.join(&name);
        let of_listed = number.filter(|number| listed.contains(number));
        if of_listed.is_some_and(|number| store.files.path(number) == file) {
            continue;
        }
        if number.is_some_and(has_arrived) {
            store.files.lock().has_import = true;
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
            store.files.lock().has_removed = true;
            dir.links().removed(dir, &file);
        } else if let Some(number) = number.filter(may_be_listed) {
            let mut state = store.files.lock();
            state.next = state.next.max(number + 1);
            unlisted.push((number, link.map(|(_, source)| source)));
        } else {
            set_aside(dir, shard, &file, &name)?;
        }
    }
    if importing {
        // The file that marks an import must not disappear before the segments of the import.
        disk.sync_dir(&path).map_err(failed(Action::Sync, &path))?;
    }
    if !store.has_import() {
        snapshot::clean(dir, shard)?;
    }
    Ok(unlisted)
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
