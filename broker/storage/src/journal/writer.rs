//! The end of the journal: the current file and the place of the next batch.
//!
//! If the disk has no room for a file at the start, the node starts without one. Reading the
//! journal and writing checkpoints do not need it, and a checkpoint may make the room.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::format::{BATCH_ALIGN, BatchPlace, Encoded, FILE_HEADER_BYTES, aligned, frame_bytes};
use super::live::{Live, LiveFile};
use super::recovery::ResumePoint;
use super::supply::{RETRY_EVERY, Supply};
use super::{JournalOptions, JournalRecord};
use crate::data_dir::DataDir;
use crate::disk::DiskFile;
use crate::error::{Action, DiskFailure, OpenError, failed};
use crate::links::BodyPlace;

/// A journal file that is ready for batches.
pub(crate) struct ActiveFile {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) path: PathBuf,
    pub(crate) number: u64,
    pub(crate) nonce: u64,
    pub(crate) file_bytes: u64,
    /// Offset of the next batch.
    pub(crate) at: u64,
    /// Number of batches in the file.
    pub(crate) ordinal: u32,
}

/// Whether a batch fits into the current file.
pub(crate) enum BatchRoom {
    Made,
    /// The batch has to wait until another file is ready, or until this time, if there is one.
    Awaited(Option<Instant>),
}

/// Writes batches to the journal's files.
pub(crate) struct JournalWriter {
    pub(crate) options: JournalOptions,
    pub(crate) dir: DataDir,
    pub(crate) supply: Arc<Supply>,
    /// `None` if there has been no room for a file since the start.
    active: Option<ActiveFile>,
    /// Number of the file with the batch before the current file's first one.
    previous: u64,
    sequence_next: u64,
    /// Number of the last whole batch that was found at the start; 0 if there was none.
    pub(crate) recovered: u64,
    /// Shared with `JournalHandle`, which reads statistics and the places of entries.
    pub(crate) live: Arc<Mutex<Live>>,
    /// The valid records of the torn tail, if the disk had no room for them at the start. They have
    /// to be the next batch.
    pub(crate) rewrite: Vec<JournalRecord>,
}

impl JournalWriter {
    pub(crate) fn new(
        dir: DataDir,
        options: JournalOptions,
        found: ResumePoint,
        spares: Vec<PathBuf>,
    ) -> Result<Self, OpenError> {
        let number_next = found.number_next;
        let supply = Supply::new(dir.clone(), options, spares, found.inventory, number_next);
        let rewrite_bytes: u64 = found.rewrite.iter().map(frame_bytes).sum();
        let active = first_file(&dir, &supply, file_bytes_min(rewrite_bytes))?;
        let mut live = found.live;
        match &active {
            Some(active) => live.push(LiveFile::new(active.path.clone(), active.file_bytes)),
            None => live.end(),
        }
        if let Some(active) = &active {
            dir.links().begin_file(active.number, active.file_bytes);
        }
        let (previous, sequence_next) = (found.previous, found.sequence_next);
        let live = Arc::new(Mutex::new(live));
        let mut writer = Self {
            options,
            dir,
            supply,
            active,
            previous,
            sequence_next,
            recovered: sequence_next.saturating_sub(1),
            live,
            rewrite: found.rewrite,
        };
        if writer.active.is_some() {
            writer.write_again()?;
        }
        Ok(writer)
    }

    pub(crate) const fn has_file(&self) -> bool {
        self.active.is_some()
    }

    /// Number of the last batch that was written; 0 if there is none.
    pub(crate) const fn last(&self) -> u64 {
        self.sequence_next.saturating_sub(1)
    }

    /// Writes the valid records of the torn tail again. On a full disk they stay in `rewrite`.
    fn write_again(&mut self) -> Result<(), DiskFailure> {
        let records = std::mem::take(&mut self.rewrite);
        if records.is_empty() {
            return Ok(());
        }
        match self.write(&records) {
            Err(failure) if failure.is_full() => {
                self.rewrite = records;
                Ok(())
            }
            written => {
                written?;
                self.sync()
            }
        }
    }

    /// Whether a batch with frames of this size, and a seal behind it, fit into the current file.
    pub(crate) fn has_room(&self, frames_bytes: u64) -> bool {
        let needed = batch_bytes_max(frames_bytes) + BATCH_ALIGN;
        let has_room = |active: &ActiveFile| active.at + needed <= active.file_bytes;
        self.active.as_ref().is_some_and(has_room)
    }

    /// Goes on in the next file if these records do not fit into the current one.
    pub(crate) fn make_room(
        &mut self,
        records: &[JournalRecord],
        now: Instant,
    ) -> Result<BatchRoom, DiskFailure> {
        let frames_bytes = records.iter().map(frame_bytes).sum();
        if self.has_room(frames_bytes) {
            return Ok(BatchRoom::Made);
        }
        let bytes_min = file_bytes_min(frames_bytes);
        // Larger than the usual file, or than the next one, which is small if the disk was nearly
        // full.
        let is_large = bytes_min > self.options.file_bytes || self.supply.is_too_small(bytes_min);
        let next = if is_large {
            match self.supply.make(bytes_min) {
                Ok(file) => Some(file),
                Err(failure) if self.supply.may_wait(&failure) => None,
                Err(failure) => return Err(failure),
            }
        } else {
            self.supply.take(bytes_min)?
        };
        let Some(next) = next else {
            // The supply signals when its file is ready. A larger file has to be tried again here.
            return Ok(BatchRoom::Awaited(is_large.then(|| now + RETRY_EVERY)));
        };
        if let Some(active) = self.active.take_if(|active| active.ordinal > 0) {
            self.previous = active.number;
        }
        let file = LiveFile::new(next.path.clone(), next.file_bytes);
        self.dir.links().begin_file(next.number, next.file_bytes);
        self.active = Some(next);
        self.live().push(file);
        Ok(BatchRoom::Made)
    }

    /// Writes a batch that fits into the file, and returns its size in bytes. A failure because of
    /// a full disk changes nothing: no part of the batch was synced, so the same batch may be
    /// written again in the same place.
    pub(crate) fn write(&mut self, records: &[JournalRecord]) -> Result<u64, DiskFailure> {
        let active = self.active.as_mut().expect("the batch was given room");
        let batch = Encoded::new(place(active, self.previous, self.sequence_next), records);
        let bytes = aligned(batch.header.batch_bytes());
        assert!(
            active.at + bytes <= active.file_bytes,
            "the batch was given room"
        );
        active
            .file
            .write_all_at(&batch.slices(records), active.at)
            .map_err(failed(Action::Write, &active.path))?;
        let (at, links) = (active.at, self.dir.links());
        let bodies = batch.bodies(records);
        for (within, record) in bodies.filter(|(_, record)| links.is_large(record.body.len())) {
            let place = BodyPlace {
                file: active.number,
                at: at + within,
                bytes: record.body.len() as u64,
                sequence: self.sequence_next,
                term: record.term,
            };
            links.wrote(record.shard, record.index, place);
        }
        active.at += bytes;
        active.ordinal += 1;
        self.sequence_next += 1;
        self.live().note(records, at);
        Ok(bytes)
    }

    /// Writes and syncs a seal. It shows that the last batch was synced, so that later damage to
    /// that batch does not pass for a torn write. The next batch overwrites the seal and takes its
    /// number. On a full disk there is no seal.
    pub(crate) fn seal(&mut self) -> Result<(), DiskFailure> {
        let Some(active) = &self.active else {
            return Ok(());
        };
        let seal = Encoded::new(place(active, self.previous, self.sequence_next), &[]);
        let written = active.file.write_all_at(&seal.slices(&[]), active.at);
        match written.map_err(failed(Action::Write, &active.path)) {
            Err(failure) if failure.is_full() => Ok(()),
            written => written.and_then(|()| self.sync()),
        }
    }

    /// Syncs the current file.
    pub(crate) fn sync(&self) -> Result<(), DiskFailure> {
        if millrace_types::mutant!(AckBeforeSync) {
            return Ok(());
        }
        let Some(active) = &self.active else {
            return Ok(());
        };
        let synced = active.file.sync_data();
        synced.map_err(failed(Action::Sync, &active.path))?;
        self.dir.links().set_synced(self.last());
        Ok(())
    }

    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Upper bound of the size of a batch whose frames have this size.
fn batch_bytes_max(frames_bytes: u64) -> u64 {
    aligned(super::format::BATCH_HEADER_BYTES_MAX as u64 + frames_bytes)
}

/// Size of the smallest file for a batch with frames of this size and a seal.
fn file_bytes_min(frames_bytes: u64) -> u64 {
    FILE_HEADER_BYTES + batch_bytes_max(frames_bytes) + BATCH_ALIGN
}

/// The numbers of the next batch.
fn place(active: &ActiveFile, previous: u64, sequence: u64) -> BatchPlace {
    BatchPlace {
        nonce: active.nonce,
        previous,
        sequence,
        ordinal: active.ordinal,
    }
}

/// Prepares the first file after a start. On a full disk it may take the reserve that is kept for
/// checkpoints, because a checkpoint alone ends no lease. `None` if there is no room even then.
fn first_file(
    dir: &DataDir,
    supply: &Supply,
    bytes_min: u64,
) -> Result<Option<ActiveFile>, DiskFailure> {
    let failure = match supply.make_any(bytes_min) {
        Err(failure) if supply.may_wait(&failure) => failure,
        made => return made.map(Some),
    };
    let reserve = dir.reserve_path();
    if dir.disk().remove(&reserve).is_ok() {
        let synced = dir.disk().sync_dir(dir.path());
        synced.map_err(failed(Action::Sync, dir.path()))?;
        match supply.make_any(bytes_min) {
            Err(failure) if supply.may_wait(&failure) => {}
            made => return made.map(Some),
        }
    }
    let cause = &failure.source;
    tracing::error!(%failure, %cause, "the disk has no room for the journal: the node waits for \
        room, and until then takes no message and settles none");
    Ok(None)
}
