//! The file `DIR/incarnation`: the record of the node's own starts.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::Incarnation;
use serde::{Deserialize, Serialize};

use super::Claim;
use crate::data_dir::Random;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::envelope::{self, Kind};
use crate::error::{Action, Corruption, DiskFailure, OpenError, failed};

pub(crate) const INCARNATION: Kind = Kind {
    magic: *b"MRINCARN",
    version: 1,
    payload_bytes_max: 4 << 10,
};

/// The record of this node's starts. Each change is durable before it takes effect.
pub struct OwnIncarnation {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    random: Random,
    record: Record,
}

/// Payload of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// When this file was created, in nanoseconds since 1970. `None` if the file system does not
    /// tell.
    created: Option<u64>,
    /// Id of the volume; empty if it is not configured.
    volume: String,
    /// The file was copied or is on another volume, and the other nodes have not confirmed it
    /// since.
    is_copy: bool,
    /// The last incarnation in which the node voted.
    last: Incarnation,
    /// The last batch of the journal at the end of `last`; `None` if that incarnation did not stop
    /// in order.
    ended: Option<u64>,
    /// The incarnation that the other nodes have to confirm.
    next: Option<NextStart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NextStart {
    incarnation: Incarnation,
    is_renewed: bool,
}

impl OwnIncarnation {
    /// Reads the file of a data directory. `volume` is the id of the volume that the directory is
    /// on; empty if it is not known. The file is missing in new directories, and in those
    /// of version 0.1.0.
    ///
    /// # Errors
    /// If the file is damaged or of a later version, or a disk operation fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        volume: &str,
        random: Random,
    ) -> Result<Self, OpenError> {
        let path = directory.join("incarnation");
        let mut record = match envelope::read(&*disk, &path, INCARNATION)? {
            None => Record::default(),
            Some((_, payload)) => {
                let record: Result<Record, _> = postcard::from_bytes(&payload);
                record.map_err(|_| OpenError::Corrupt {
                    path: path.clone(),
                    at: envelope::HEADER_BYTES as u64,
                    kind: Corruption::Content,
                })?
            }
        };
        if let Some(created) = record.created {
            let file = disk.open(&path, OpenMode::Read);
            let file = file.map_err(failed(Action::Open, &path))?;
            let found = file.created().map_err(failed(Action::Read, &path))?;
            record.is_copy |= found.is_some_and(|found| found != created);
        }
        let mut own = Self {
            disk,
            path,
            random,
            record,
        };
        own.set_volume(volume);
        Ok(own)
    }

    /// Sets the id of the volume that the directory is on, if it is known only after the start. To
    /// be called before `doubt`. An empty id changes nothing.
    pub fn set_volume(&mut self, volume: &str) {
        if volume.is_empty() {
            return;
        }
        let record = &mut self.record;
        record.is_copy |= !record.volume.is_empty() && volume != record.volume;
        volume.clone_into(&mut record.volume);
    }

    /// The last incarnation in which the node voted.
    #[must_use]
    pub const fn last(&self) -> Incarnation {
        self.record.last
    }

    /// True if another id of the volume would be a reason for `doubt`.
    #[must_use]
    pub fn depends_on_volume(&self, synced: u64) -> bool {
        !self.record.volume.is_empty() && self.record.ended != Some(synced)
    }

    /// Reason to assume that the directory lacks data that the node had synced.
    /// `synced` is the last batch of its journal. `None` if there is no reason.
    #[must_use]
    pub fn doubt(&self, synced: u64) -> Option<&'static str> {
        let record = &self.record;
        let is_whole = record.ended == Some(synced);
        let is_renewed = record.next.is_some_and(|next| next.is_renewed);
        (record.is_copy && !is_whole && !is_renewed).then_some(
            "the data directory is a copy that was made while the node ran, or after it was killed",
        )
    }

    /// The claim to a new incarnation, for the other nodes. An unanswered claim is repeated as it
    /// was.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn claim(&mut self, synced: u64) -> Result<Claim, DiskFailure> {
        let next = match self.record.next {
            Some(next) => next,
            None => self.ask_for(self.record.last.number, false)?,
        };
        Ok(self.claim_of(next, synced))
    }

    /// The claim of a node that has given up its replicas. It is for the incarnation after `known`,
    /// the highest number that any other node knows.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn renew(&mut self, known: u64, synced: u64) -> Result<Claim, DiskFailure> {
        let asked = self.record.next.map_or(0, |next| next.incarnation.number);
        let before = known.max(asked).max(self.record.last.number);
        let next = self.ask_for(before, true)?;
        Ok(self.claim_of(next, synced))
    }

    /// Begins the claimed incarnation, which the other nodes have confirmed.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin(&mut self) -> Result<Incarnation, DiskFailure> {
        let next = self.record.next.map(|next| next.incarnation);
        let last = next.unwrap_or(self.record.last);
        self.write(Record {
            last,
            next: None,
            ended: None,
            is_copy: false,
            ..self.record.clone()
        })?;
        Ok(last)
    }

    /// Records the clean end of the incarnation. `synced` is the last batch of the journal.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn end(&mut self, synced: u64) -> Result<(), DiskFailure> {
        if self.record.next.is_some() {
            // The other nodes have not confirmed this incarnation, so it has not begun.
            return Ok(());
        }
        let ended = Some(synced);
        self.write(Record {
            ended,
            ..self.record.clone()
        })
    }

    fn ask_for(&mut self, before: u64, is_renewed: bool) -> Result<NextStart, DiskFailure> {
        let token = (self.random)().map_err(failed(Action::Random, &self.path))?;
        let number = before.saturating_add(1);
        let next = NextStart {
            incarnation: Incarnation { number, token },
            is_renewed,
        };
        self.write(Record {
            next: Some(next),
            ..self.record.clone()
        })?;
        Ok(next)
    }

    fn claim_of(&self, next: NextStart, synced: u64) -> Claim {
        Claim {
            next: next.incarnation,
            last: self.record.last,
            synced,
            is_renewed: next.is_renewed,
        }
    }

    /// Replaces the file. The new one contains the time of its own creation, so it is written here
    /// and not by `envelope::replace`.
    fn write(&mut self, mut record: Record) -> Result<(), DiskFailure> {
        let (disk, path) = (&*self.disk, &self.path);
        let draft = path.with_extension(envelope::TEMPORARY);
        let file = envelope::create(disk, &draft)?;
        record.created = file.created().map_err(failed(Action::Read, &draft))?;
        let written = fill(&*file, &draft, &record).and_then(|()| {
            let renamed = disk.rename(&draft, path);
            renamed.map_err(failed(Action::Rename, &draft))
        });
        if let Err(failure) = written {
            // Best effort: the next attempt removes the draft, too.
            drop(disk.remove(&draft));
            return Err(failure);
        }
        let directory = path.parent().unwrap_or(path);
        let synced = disk.sync_dir(directory);
        synced.map_err(failed(Action::Sync, directory))?;
        self.record = record;
        Ok(())
    }
}

fn fill(file: &dyn DiskFile, path: &Path, record: &Record) -> Result<(), DiskFailure> {
    let payload = postcard::to_vec(record).expect("a record has no content that fails");
    let payload = Bytes::from(payload);
    let header = envelope::header(INCARNATION, std::slice::from_ref(&payload));
    let slices = [IoSlice::new(&header), IoSlice::new(&payload)];
    let written = file.write_all_at(&slices, 0);
    written.map_err(failed(Action::Write, path))?;
    file.sync_data().map_err(failed(Action::Sync, path))
}
