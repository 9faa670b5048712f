//! Puts the files of the journal in order and finds its end.
//!
//! Tells a torn tail from damage by the sequence numbers. Only the last batch of the journal may be
//! incomplete. Every other batch must be present and whole, because a batch is written only after
//! the one before was synced. If two consecutive files have the same sequence number, a later start
//! wrote a torn tail or a seal again in its new file; the copy with more valid records counts. A
//! file without batches was never written to, or has lost all of them. The first batch behind it
//! tells which, because it names the file that was written to before its own.
//!
//! Recovery reads from the disk, not from the page cache: a batch whose sync failed may exist in
//! the page cache only. It would count here and be lost when the machine fails.
//!
//! Every batch is read once and not kept; `replay` reads it again. Memory usage grows with the
//! number of shards and files, not of records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use millrace_types::{STREAMS_LEVEL, ShardId};

use super::files;
use super::fold::Fold;
use super::format::{FILE_HEADER_BYTES, aligned};
use super::inventory::Inventory;
use super::live::{Live, LiveFile};
use super::replay::Replay;
use super::scan::{Scan, ScannedBatch};
use super::{Damage, JournalOptions, JournalRecord, Recovery, ShardRecovery, TornTail};
use crate::checkpoint;
use crate::data_dir::DataDir;
use crate::disk::{Disk, OpenMode};
use crate::error::{Action, Corruption, DiskFailure, OpenError, failed};

/// What the writer needs to continue the journal.
pub(crate) struct ResumePoint {
    /// Files that hold records, oldest first.
    pub(crate) live: Live,
    listing: files::Listing,
    /// Files without batches.
    unused: Vec<Scan>,
    /// The list of the files that hold records.
    pub(crate) inventory: Inventory,
    /// Higher than any file number used so far.
    pub(crate) number_next: u64,
    /// Sequence number of the next batch.
    pub(crate) sequence_next: u64,
    /// Number of the file with the last batch; 0 if there is none.
    pub(crate) previous: u64,
    /// The valid records of the torn tail. They have to be the next batch.
    pub(crate) rewrite: Vec<JournalRecord>,
}

/// Reads the journal of a data directory, and changes no file. Damage is part of the result, not
/// an error.
pub(crate) fn recover(
    dir: &DataDir,
    options: JournalOptions,
) -> Result<(Recovery, ResumePoint, Replay), OpenError> {
    let listing = files::Listing::read(dir, options)?;
    let inventory = Inventory::read(dir, &numbers_in_use(&listing))?;
    if listing.journals.is_empty() {
        check_first_start(dir)?;
    }
    let mut scans = Vec::new();
    for path in &listing.journals {
        if !millrace_types::mutant!(CacheTrusted) {
            read_from_disk(&**dir.disk(), path)?;
        }
        scans.push(Scan::open(&**dir.disk(), path)?);
    }
    let numbers = scans.iter().map(|scan| number_of(scan).saturating_add(1));
    let number_next = numbers.max().unwrap_or(1).max(listing.number_next);
    let (mut kept, empty) = in_order(scans);
    let newest = kept.iter().map(number_of).max().unwrap_or(0);

    let last_used = kept.iter().rfind(|scan| scan.first.is_some());
    let previous = last_used.map_or(0, number_of);
    // Earlier files are synced already, because a batch is written after the sync of the one
    // before.
    last_used.map_or(Ok(()), Scan::sync)?;

    let mut pass = RecoveryPass::new(&kept);
    for (file, scan) in kept.iter_mut().enumerate() {
        pass.read_file(file, scan)?;
    }
    let tail = pass.finish(&mut kept);
    if let Some((scan, at)) = empty
        .iter()
        .rev()
        .find_map(|scan| Some((scan, scan.begun?)))
    {
        let (path, bytes) = (scan.path.clone(), 0);
        pass.torn.get_or_insert(TornTail { path, at, bytes });
    }
    // If batches are missing, an older file that seems empty may have held them: it is kept.
    let is_unused = |scan: &Scan| pass.pins.is_empty() || number_of(scan) > newest;
    let unused: Vec<Scan> = empty.into_iter().filter(is_unused).collect();
    for (file, shard) in std::mem::take(&mut pass.pins) {
        pass.live.pin(file, shard);
    }
    let found = ResumePoint {
        live: pass.live,
        listing,
        unused,
        inventory,
        number_next,
        sequence_next: tail.sequence_next,
        previous,
        rewrite: tail.rewrite,
    };
    let shards = pass.shards.iter().map(|(shard, fold)| {
        let (damage, installed) = (fold.damage.clone(), fold.installed);
        (*shard, ShardRecovery { damage, installed })
    });
    let recovery = Recovery {
        shards: shards.collect(),
        torn: pass.torn,
    };
    Ok((
        recovery,
        found,
        Replay::new(kept, pass.ignored, pass.bad, pass.shards),
    ))
}

fn numbers_in_use(listing: &files::Listing) -> BTreeSet<u64> {
    let paths = listing.journals.iter();
    paths.filter_map(|path| files::number_of(path)).collect()
}

/// Fails if the identity or a checkpoint shows that there has been a journal. Only a restore writes
/// checkpoints without one.
fn check_first_start(dir: &DataDir) -> Result<(), OpenError> {
    let is_used = |shard: &ShardId| dir.replica(*shard).is_some() && dir.may_vote(*shard);
    let mut used = DataDir::shards().filter(is_used);
    let has_checkpoint =
        |it| dir.restored_from().is_none() && checkpoint::newest(dir, it).is_some();
    if used.any(|it| dir.has_run_at(STREAMS_LEVEL) || has_checkpoint(it)) {
        return Err(OpenError::Incomplete {
            path: dir.path().into(),
            missing: dir.journal_path().join("*.journal"),
            others: 0,
        });
    }
    Ok(())
}

impl ResumePoint {
    /// Removes the files that nothing needs, and returns those that can be reused.
    pub(crate) fn clean_up(
        &mut self,
        dir: &DataDir,
        options: JournalOptions,
        unopened: &[ShardId],
    ) -> Result<Vec<PathBuf>, DiskFailure> {
        let (disk, directory) = (dir.disk(), dir.journal_path());
        let created = disk.create_dir_all(&directory);
        created.map_err(failed(Action::Create, &directory))?;
        for path in &self.listing.leftovers {
            disk.remove(path).map_err(failed(Action::Remove, path))?;
        }
        self.inventory.begin(&numbers_in_use(&self.listing))?;
        let retained = &self.listing.retained;
        dir.links().load(dir, options, retained, unopened)?;
        let unused = std::mem::take(&mut self.unused);
        let numbers = unused.iter().filter_map(|it| files::number_of(&it.path));
        self.inventory.remove(&numbers.collect::<Vec<_>>())?;
        let mut spares = std::mem::take(&mut self.listing.spares);
        for scan in unused {
            spares.extend(files::retire(dir, &scan.path, scan.bytes, options)?);
        }
        Ok(spares)
    }
}

/// Syncs a file and drops it from the page cache, so that reads return what is on the disk.
fn read_from_disk(disk: &dyn Disk, path: &Path) -> Result<(), DiskFailure> {
    let file = disk.open(path, OpenMode::Read);
    let file = file.map_err(failed(Action::Open, path))?;
    match file.sync_data().map_err(failed(Action::Sync, path)) {
        // Data that did not reach the disk was never acknowledged. It is dropped with the cached
        // pages.
        Err(failure) if failure.is_full() => {
            tracing::warn!(%failure, "the disk was full when the journal's last batch was written");
        }
        synced => synced?,
    }
    file.drop_cached().map_err(failed(Action::Read, path))
}

/// Separates the files that hold batches, or should, from the others. The former are ordered by
/// their first batch, because a file that was made for a large record is used before the one that
/// was prepared earlier. A file with an unreadable header yields no batches and comes first.
fn in_order(scans: Vec<Scan>) -> (Vec<Scan>, Vec<Scan>) {
    let followed: BTreeSet<u64> = scans.iter().map(|scan| scan.previous).collect();
    let is_kept = |scan: &Scan| {
        scan.header.is_err() || scan.first.is_some() || followed.contains(&number_of(scan))
    };
    let (mut kept, empty): (Vec<_>, Vec<_>) = scans.into_iter().partition(is_kept);
    kept.sort_by_key(|scan| (scan.first, number_of(scan)));
    (kept, empty)
}

fn number_of(scan: &Scan) -> u64 {
    scan.header.as_ref().map_or(0, |header| header.number)
}

/// How the writer has to continue behind the last valid record.
struct Tail {
    sequence_next: u64,
    rewrite: Vec<JournalRecord>,
}

/// The state of the pass over all files, in order.
struct RecoveryPass {
    shards: BTreeMap<ShardId, Fold>,
    live: Live,
    /// Damaged files, each with a shard that never releases it, so that the file is kept for a
    /// repair.
    pins: Vec<(usize, ShardId)>,
    /// Copies of batches that do not count, by index of the file and offset.
    ignored: BTreeSet<(usize, u64)>,
    /// Batches with a bad frame, by index of the file and offset.
    bad: BTreeSet<(usize, u64)>,
    /// Files that were written to and in which no batch is found, by file number.
    emptied: BTreeMap<u64, FilePosition>,
    last: Option<Last>,
    torn: Option<TornTail>,
}

/// Index and path of a file, and an offset in it.
type FilePosition = (usize, std::path::PathBuf, u64);

/// The last batch that was read.
struct Last {
    file: usize,
    path: std::path::PathBuf,
    batch: ScannedBatch,
}

impl RecoveryPass {
    fn new(kept: &[Scan]) -> Self {
        let emptied = kept.iter().enumerate();
        let emptied = emptied.filter(|(_, scan)| scan.header.is_ok() && scan.first.is_none());
        let place = |(file, scan): (usize, &Scan)| {
            let place = (file, scan.path.clone(), FILE_HEADER_BYTES);
            (number_of(scan), place)
        };
        Self {
            emptied: emptied.map(place).collect(),
            shards: DataDir::shards().map(|id| (id, Fold::default())).collect(),
            live: Live::default(),
            pins: Vec::new(),
            ignored: BTreeSet::new(),
            bad: BTreeSet::new(),
            last: None,
            torn: None,
        }
    }

    fn read_file(&mut self, file: usize, scan: &mut Scan) -> Result<(), OpenError> {
        self.live.push(LiveFile::new(scan.path.clone(), scan.bytes));
        if let Err(kind) = scan.header.clone() {
            self.damage_all(file, scan.path.clone(), 0, kind);
        }
        while let Some(batch) = scan.next()? {
            self.read_batch(file, scan, batch);
        }
        Ok(())
    }

    fn read_batch(&mut self, file: usize, scan: &Scan, batch: ScannedBatch) {
        let sequence = batch.header.place.sequence;
        if batch.bad.is_some() {
            self.bad.insert((file, batch.at));
        }
        let holes = self.holes(file, scan, &batch);
        match self.last.take() {
            // Everything before this batch has been released, except what is known to be lost.
            None => {
                let ordinal = batch.header.place.ordinal;
                let first = sequence.saturating_sub(u64::from(ordinal));
                let is_emptied = holes.iter().any(|(hole, ..)| *hole != file);
                let first = first.saturating_sub(u64::from(is_emptied));
                // Batch 1 may have been torn in the emptied file and written again in this one.
                if ordinal > 0 || first > 0 {
                    self.damage_at(holes, &missing(first, sequence));
                }
            }
            Some(last) if sequence > last.batch.header.place.sequence => {
                self.has_successor(last, sequence, holes);
            }
            Some(last) => {
                let is_copy = sequence == last.batch.header.place.sequence;
                if !is_copy {
                    // The writer never does this: the files contradict each other.
                    let path = scan.path.clone();
                    self.damage_all(file, path, batch.at, Corruption::Content);
                }
                if !is_copy || batch.records.len() < last.batch.records.len() {
                    self.ignored.insert((file, batch.at));
                    self.last = Some(last);
                    return;
                }
                self.ignored.insert((last.file, last.batch.at));
            }
        }
        self.live.note(&batch.records, batch.at);
        let path = scan.path.clone();
        self.last = Some(Last { file, path, batch });
    }

    /// The places where batches may be missing before this one. Only the first batch found in a
    /// file can have any: in the previous file, if that has lost all of its batches, and in its own
    /// file.
    fn holes(&mut self, file: usize, scan: &Scan, batch: &ScannedBatch) -> Vec<FilePosition> {
        if self.last.as_ref().is_some_and(|last| last.file == file) {
            return Vec::new();
        }
        let place = batch.header.place;
        let mut holes: Vec<FilePosition> =
            self.emptied.remove(&place.previous).into_iter().collect();
        if place.ordinal > 0 {
            holes.push((file, scan.path.clone(), FILE_HEADER_BYTES));
        }
        holes
    }

    /// Checks a batch that is not the last one: it must be whole, and the next one must follow it.
    /// Otherwise batches are missing at `holes` or, if there are none, behind this batch.
    fn has_successor(&mut self, last: Last, next: u64, mut holes: Vec<FilePosition>) {
        self.fold(&last);
        let Last { file, path, batch } = last;
        let (sequence, end) = (batch.header.place.sequence, aligned(batch.end()));
        if let Some((at, kind)) = batch.bad {
            if millrace_types::mutant!(DamageSpreads) {
                self.damage_all(file, path.clone(), at, kind.clone());
            }
            for shard in batch.header.shards {
                self.pins.push((file, shard));
                let (path, kind) = (path.clone(), kind.clone());
                let fold = self.shards.entry(shard).or_default();
                fold.damage.get_or_insert(Damage { path, at, kind });
            }
        }
        // The next batch overwrites a seal and takes its number. If the seal is still there, that
        // batch is missing.
        let is_seal = batch.header.records == 0;
        let due = if is_seal { sequence } else { sequence + 1 };
        if due < next {
            if holes.is_empty() {
                let at = if is_seal { batch.at } else { end };
                holes.push((file, path, at));
            }
            self.damage_at(holes, &missing(due, next));
        }
    }

    /// Adds the records of a batch of which no better copy can follow.
    fn fold(&mut self, last: &Last) {
        for record in &last.batch.records {
            let fold = self.shards.entry(record.shard).or_default();
            fold.add(record, &last.path, last.batch.at);
        }
    }

    fn damage_at(&mut self, places: Vec<FilePosition>, kind: &Corruption) {
        for (file, path, at) in places {
            self.damage_all(file, path, at, kind.clone());
        }
    }

    fn damage_all(&mut self, file: usize, path: std::path::PathBuf, at: u64, kind: Corruption) {
        for fold in self.shards.values_mut() {
            let (path, kind) = (path.clone(), kind.clone());
            fold.damage.get_or_insert(Damage { path, at, kind });
        }
        self.pins.push((file, ShardId::METADATA));
    }

    /// Decides whether the last batch is whole or torn.
    fn finish(&mut self, scans: &mut [Scan]) -> Tail {
        if let Some((scan, at)) = scans.last().and_then(|scan| Some((scan, scan.begun?))) {
            let (path, bytes) = (scan.path.clone(), 0);
            self.torn = Some(TornTail { path, at, bytes });
        }
        let Some(last) = self.last.take() else {
            let (sequence_next, rewrite) = (1, Vec::new());
            return Tail {
                sequence_next,
                rewrite,
            };
        };
        self.fold(&last);
        let Last { file, path, batch } = last;
        let sequence = batch.header.place.sequence;
        let Some((at, _)) = batch.bad else {
            // The next batch overwrites the seal and takes its number.
            let is_seal = batch.records.is_empty();
            if millrace_types::mutant!(TailCutTooFar) {
                self.ignored.insert((file, batch.at));
            }
            return Tail {
                sequence_next: if is_seal { sequence } else { sequence + 1 },
                rewrite: Vec::new(),
            };
        };
        let bytes = batch.end() - at;
        self.torn = Some(TornTail { path, at, bytes });
        Tail {
            sequence_next: sequence,
            rewrite: batch.records,
        }
    }
}

const fn missing(first: u64, next: u64) -> Corruption {
    let last = next.saturating_sub(1);
    Corruption::BatchesMissing { first, last }
}
