//! Frees retained journal files of which little is linked: it copies their segments, one at a time,
//! and the file is removed with the last link.

use std::time::{Duration, Instant};

use super::reserve::Reserve;
use crate::data_dir::DataDir;
use crate::error::DiskFailure;
use crate::routine::Next;
use crate::store::copy::{CopyError, SegmentCopy};

/// Time between two searches for a thin file.
const LOOK_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Unlinker {
    dir: DataDir,
    /// With less free space, publishes are refused.
    free_bytes_min: u64,
    /// The copy that is being written, and the number of its journal file.
    under_way: Option<(SegmentCopy, u64)>,
    look_at: Option<Instant>,
}

impl Unlinker {
    pub(super) fn new(dir: &DataDir, free_bytes_min: u64) -> Self {
        Self {
            dir: dir.clone(),
            free_bytes_min,
            under_way: None,
            look_at: None,
        }
    }

    /// Does one step of a copy, or begins one. Takes the space of the reserve if a copy fits only
    /// with it.
    pub(super) fn step(
        &mut self,
        reserve: &mut Reserve,
        now: Instant,
    ) -> Result<Next, DiskFailure> {
        let Some((mut copy, file)) = self.under_way.take() else {
            return self.look(reserve, now);
        };
        match copy.step() {
            Ok(true) => {}
            Ok(false) => self.under_way = Some((copy, file)),
            Err(error) => {
                copy.abandon();
                self.postpone(file, error, now)?;
            }
        }
        Ok(Next::Now)
    }

    /// Gives up the copy that is being written, for the sake of its space. False if there is none.
    pub(super) fn abandon(&mut self) -> bool {
        let under_way = self.under_way.take();
        under_way.map(|(copy, _)| copy.abandon()).is_some()
    }

    fn look(&mut self, reserve: &mut Reserve, now: Instant) -> Result<Next, DiskFailure> {
        let links = self.dir.links();
        if self.look_at.is_some_and(|at| now < at) {
            return Ok(Next::Wait(self.look_at));
        }
        self.look_at = links.has_any().then(|| now + LOOK_EVERY);
        let free = self.look_at.and_then(|_| self.dir.free_bytes().ok());
        let thin =
            free.and_then(|free| links.thinnest(free.saturating_sub(self.free_bytes_min), now));
        let Some((free, thin)) = free.zip(thin) else {
            return Ok(Next::Wait(self.look_at));
        };
        if free < thin.linked_bytes {
            if free + reserve.kept_bytes() < thin.linked_bytes {
                return Ok(Next::Wait(self.look_at));
            }
            reserve.release()?;
        }
        self.look_at = None;
        let store = thin.segment.store.upgrade();
        let begin = |store| SegmentCopy::begin(store, thin.segment.number);
        match store.map_or(Ok(None), begin) {
            Ok(Some(copy)) => self.under_way = Some((copy, thin.number)),
            // The segment is about to be removed.
            Ok(None) => links.postpone(thin.number, now),
            Err(error) => self.postpone(thin.number, error, now)?,
        }
        Ok(Next::Now)
    }

    fn postpone(&self, file: u64, error: CopyError, now: Instant) -> Result<(), DiskFailure> {
        match error {
            CopyError::Stop(failure) => Err(failure),
            CopyError::Postponed(error) => {
                tracing::warn!(%error, "a linked segment is not copied; its journal file stays");
                self.dir.links().postpone(file, now);
                Ok(())
            }
        }
    }
}
