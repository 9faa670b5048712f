//! A file of zeros that keeps room for one checkpoint.
//!
//! A full disk gets room again when messages are settled and a checkpoint is written, which needs
//! room itself. The reserve is removed if a checkpoint does not fit. It is made again once there is
//! enough room for messages, too; with less, it would fill the disk again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::data_dir::DataDir;
use crate::disk::{DiskFile, OpenMode, SYNC_EVERY_BYTES, write_zeros};
use crate::error::{Action, DiskFailure, failed};

/// Time between two checks whether the reserve can be made again.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Size of the reserve, and when it is made.
#[derive(Clone, Copy, Debug)]
pub struct ReserveOptions {
    /// The most that a checkpoint writes, bodies and snapshot together. With 0, the reserve of an
    /// earlier run is removed.
    pub bytes: u64,
    /// Bytes that must stay free besides the reserve. With less, publishes are refused, which the
    /// reserve must not cause.
    pub free_bytes_min: u64,
}

/// The reserve file.
pub(super) struct Reserve {
    dir: DataDir,
    path: PathBuf,
    bytes: u64,
    /// The file is made only if this much is free.
    free_bytes_min: u64,
    state: ReserveState,
}

enum ReserveState {
    /// It has not been checked whether there is a file.
    Unknown,
    /// There is no file. The next attempt to make it is due at this time, or at once.
    Absent(Option<Instant>),
    Filling(Arc<dyn DiskFile>, u64),
    Kept,
}

/// What the reserve needs next.
pub(super) enum Pending {
    /// The next step of making the file is due now.
    Step,
    /// At this time, check whether the disk has room for the file again.
    Look(Instant),
    Nothing,
}

impl Reserve {
    /// Does not touch the disk yet.
    pub(super) fn new(dir: &DataDir, options: ReserveOptions) -> Self {
        let ReserveOptions {
            bytes,
            free_bytes_min,
        } = options;
        Self {
            dir: dir.clone(),
            path: dir.reserve_path(),
            bytes,
            // Twice the size of the reserve: once it is made, as much room must be left for
            // messages, or for what other programs write in the meantime.
            free_bytes_min: bytes.saturating_mul(2).saturating_add(free_bytes_min),
            state: ReserveState::Unknown,
        }
    }

    /// Removes the file. False if there was none.
    pub(super) fn release(&mut self) -> Result<bool, DiskFailure> {
        let state = std::mem::replace(&mut self.state, ReserveState::Absent(None));
        let there = match state {
            ReserveState::Absent(not_before) => {
                self.state = ReserveState::Absent(not_before);
                false
            }
            ReserveState::Unknown => self.found()?.is_some(),
            ReserveState::Filling(..) | ReserveState::Kept => true,
        };
        if there {
            self.remove()?;
            tracing::warn!(
                bytes = self.bytes,
                "the disk is full; the reserve is used to free space"
            );
        }
        Ok(there)
    }

    /// The space that `release` gives.
    pub(super) const fn kept_bytes(&self) -> u64 {
        match self.state {
            ReserveState::Kept => self.bytes,
            ReserveState::Unknown | ReserveState::Absent(_) | ReserveState::Filling(..) => 0,
        }
    }

    pub(super) fn pending(&self, now: Instant) -> Pending {
        match &self.state {
            ReserveState::Kept => Pending::Nothing,
            ReserveState::Absent(Some(at)) if *at > now => Pending::Look(*at),
            ReserveState::Absent(_) if self.bytes == 0 => Pending::Nothing,
            ReserveState::Unknown | ReserveState::Absent(_) | ReserveState::Filling(..) => {
                Pending::Step
            }
        }
    }

    /// Does one step of what is pending.
    pub(super) fn step(&mut self, now: Instant) -> Result<(), DiskFailure> {
        let result = match &self.state {
            ReserveState::Kept => return Ok(()),
            ReserveState::Unknown => self.look_first(now),
            ReserveState::Absent(_) => self.begin(now),
            ReserveState::Filling(file, at) => {
                let (file, at) = (Arc::clone(file), *at);
                self.fill(&*file, at)
            }
        };
        match result {
            // Something else took the room in the meantime.
            Err(failure) if failure.is_full() && failure.action != Action::Sync => {
                self.state = ReserveState::Absent(Some(now + LOOK_EVERY));
                self.remove()
            }
            result => result,
        }
    }

    fn found(&self) -> Result<Option<u64>, DiskFailure> {
        match self.dir.disk().open(&self.path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => {
                let file = opened.map_err(failed(Action::Open, &self.path))?;
                let bytes = file.bytes().map_err(failed(Action::Read, &self.path))?;
                Ok(Some(bytes))
            }
        }
    }

    fn look_first(&mut self, now: Instant) -> Result<(), DiskFailure> {
        match self.found()? {
            Some(bytes) if bytes == self.bytes && bytes > 0 => self.state = ReserveState::Kept,
            Some(_) => {
                // The file has another size or is unfinished.
                self.remove()?;
                self.state = ReserveState::Absent(Some(now));
            }
            None => self.state = ReserveState::Absent(Some(now)),
        }
        Ok(())
    }

    fn begin(&mut self, now: Instant) -> Result<(), DiskFailure> {
        let free = self.dir.free_bytes()?;
        if self.bytes == 0 || free < self.free_bytes_min {
            self.state = ReserveState::Absent(Some(now + LOOK_EVERY));
            return Ok(());
        }
        let file = self.dir.disk().open(&self.path, OpenMode::CreateNew);
        let file = file.map_err(failed(Action::Create, &self.path))?;
        self.state = ReserveState::Filling(file, 0);
        Ok(())
    }

    fn fill(&mut self, file: &dyn DiskFile, at: u64) -> Result<(), DiskFailure> {
        let end = self.bytes.min(at + SYNC_EVERY_BYTES);
        write_zeros(file, at..end).map_err(failed(Action::Write, &self.path))?;
        file.sync_data().map_err(failed(Action::Sync, &self.path))?;
        if end < self.bytes {
            if let ReserveState::Filling(_, at) = &mut self.state {
                *at = end;
            }
            return Ok(());
        }
        self.sync_dir()?;
        self.state = ReserveState::Kept;
        Ok(())
    }

    fn remove(&self) -> Result<(), DiskFailure> {
        match self.dir.disk().remove(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            removed => removed.map_err(failed(Action::Remove, &self.path))?,
        }
        self.sync_dir()
    }

    fn sync_dir(&self) -> Result<(), DiskFailure> {
        let directory: &Path = self.dir.path();
        let synced = self.dir.disk().sync_dir(directory);
        synced.map_err(failed(Action::Sync, directory))
    }
}
