//! Replaces a linked segment by an ordinary one with the same content, step by step. No checkpoint
//! changes, so this also works for a shard that has no new entries.
//!
//! The copy gets its name only when it is complete, verified and synced. If a crash leaves both
//! files, the copy counts.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use super::blocks::unread;
use super::linked::LinkedSegment;
use super::{Pin, Store};
use crate::disk::{DiskFile, SYNC_EVERY_BYTES};
use crate::envelope;
use crate::error::{Action, Corruption, DiskFailure, ReadError, failed};
use crate::size::in_memory;

/// End of the name of a copy that is not complete.
pub(super) const DRAFT_SUFFIX: &str = ".seg.new";

/// A copy that is being written.
pub(crate) struct SegmentCopy {
    store: Arc<Store>,
    _pin: Pin,
    number: u64,
    from: LinkedSegment,
    link_path: PathBuf,
    to: Arc<dyn DiskFile>,
    draft_path: PathBuf,
    at: u64,
    /// Checksum of the bytes before `at`.
    crc: u32,
    buffer: Vec<u8>,
}

/// Why a copy has ended early.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// The linked segment stays in use, and a later attempt may succeed.
    Postponed(ReadError),
    /// It is unknown what is on the disk, so the node has to stop.
    Stop(DiskFailure),
}

impl From<DiskFailure> for CopyError {
    fn from(failure: DiskFailure) -> Self {
        // Files disappear when the replica is given up.
        let is_gone = failure.source.kind() == io::ErrorKind::NotFound;
        match is_gone || (failure.is_full() && failure.action != Action::Sync) {
            true => Self::Postponed(failure.into()),
            false => Self::Stop(failure),
        }
    }
}

impl SegmentCopy {
    /// `None` if the store has no linked segment with this number any more.
    pub(crate) fn begin(store: Arc<Store>, number: u64) -> Result<Option<Self>, CopyError> {
        let pin = store.pin_these(vec![number]);
        let Some(source) = store.files.source(number) else {
            return Ok(None);
        };
        let link_path = store.files.link_path(number, source);
        let names = store.dir.links().lock_names();
        let from = LinkedSegment::open(&store.dir, &link_path, source);
        let from = from.map_err(CopyError::Postponed)?;
        let name = format!("{number:016}{DRAFT_SUFFIX}");
        let draft_path = store.files.directory().join(name);
        let to = envelope::create(&**store.dir.disk(), &draft_path)?;
        drop(names);
        Ok(Some(Self {
            store,
            _pin: pin,
            number,
            from,
            link_path,
            to,
            draft_path,
            at: 0,
            crc: 0,
            buffer: Vec::new(),
        }))
    }

    /// Copies and syncs a piece, or puts the copy in place and returns true. After an error the
    /// caller has to call `abandon`.
    pub(crate) fn step(&mut self) -> Result<bool, CopyError> {
        let bytes = SYNC_EVERY_BYTES.min(self.from.table.bytes - self.at);
        if bytes == 0 {
            return self.finish().map(|()| true);
        }
        self.buffer.resize(in_memory(bytes), 0);
        let read = self.from.read_exact_at(&mut self.buffer, self.at);
        read.map_err(|error| CopyError::Postponed(unread(error, &self.link_path, self.at)))?;
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer);
        let written = self.to.write_all_at(&[IoSlice::new(&self.buffer)], self.at);
        written.map_err(failed(Action::Write, &self.draft_path))?;
        let synced = self.to.sync_data();
        synced.map_err(failed(Action::Sync, &self.draft_path))?;
        self.at += bytes;
        Ok(false)
    }

    fn finish(&self) -> Result<(), CopyError> {
        if self.crc != self.from.table.crc {
            let (path, at, kind) = (self.link_path.clone(), 0, Corruption::Checksum);
            return Err(CopyError::Postponed(ReadError::Corrupt { path, at, kind }));
        }
        let Store { dir, files, .. } = &*self.store;
        let (disk, directory) = (dir.disk(), files.directory());
        let _names = dir.links().lock_names();
        disk.rename(&self.draft_path, &files.plain_path(self.number))
            .map_err(failed(Action::Rename, &self.draft_path))?;
        disk.sync_dir(directory)
            .map_err(failed(Action::Sync, directory))?;
        files.set_source(self.number, None);
        disk.remove(&self.link_path)
            .map_err(failed(Action::Remove, &self.link_path))?;
        dir.links().removed(dir, &self.link_path);
        Ok(())
    }

    /// Gives back the space that the copy has taken.
    pub(crate) fn abandon(self) {
        let _names = self.store.dir.links().lock_names();
        // Best effort: the next start removes the file, too.
        drop(self.store.dir.disk().remove(&self.draft_path));
    }
}
