//! One checkpoint, step by step. Writes bodies to segments, then the checkpoint file. When that is
//! in place, it frees memory, calls `done`, and removes the files that are no longer needed.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::{CheckpointDone, Job, Snapshot};
use crate::checkpoint::{self, Covered, Manifest};
use crate::envelope::Replacement;
use crate::error::{Action, DiskFailure};
use crate::store::Store;
use crate::store::spill::{Cut, Effort, Spill};

/// A checkpoint that is being written.
pub(super) struct Attempt {
    store: Arc<Store>,
    cut: Cut,
    covered: Covered,
    effort: Effort,
    snapshot: Snapshot,
    /// `None` once it was called.
    done: Option<CheckpointDone>,
    stage: AttemptStage,
}

enum AttemptStage {
    Bodies(Box<Spill>),
    /// This stage and the next two take long if there are very many logs, so each is a step of its
    /// own.
    List(Box<Spill>),
    Encode(Box<Spill>, Manifest),
    Begin(Box<Spill>, Manifest, Bytes),
    File(Box<Spill>, Replacement),
    /// Removes segments first, then older checkpoints.
    Remove(Vec<u64>),
    /// The attempt has finished or failed.
    Nothing,
}

pub(super) enum Progress {
    More,
    Finished,
}

/// Why an attempt failed.
pub(super) enum Failed {
    /// This file did not fit on the disk. Nothing has changed.
    Full(PathBuf),
    /// It is unknown what is on the disk, so the node has to stop.
    Stop(DiskFailure),
}

impl Attempt {
    pub(super) fn new(job: Job, effort: Effort) -> Self {
        let Job {
            store,
            cut,
            covered,
            snapshot,
            done,
        } = job;
        let spill = Box::new(store.begin_spill(cut, &covered, effort));
        Self {
            store,
            cut,
            covered,
            effort,
            snapshot,
            done: Some(done),
            stage: AttemptStage::Bodies(spill),
        }
    }

    pub(super) fn effort(&self) -> Effort {
        self.effort
    }

    /// Returns the request, to try it again; `None` if `done` was called.
    pub(super) fn into_job(self) -> Option<Job> {
        Some(Job {
            store: self.store,
            cut: self.cut,
            covered: self.covered,
            snapshot: self.snapshot,
            done: self.done?,
        })
    }

    /// Does the next step. An error ends the attempt.
    pub(super) fn step(&mut self) -> Result<Progress, Failed> {
        match std::mem::replace(&mut self.stage, AttemptStage::Nothing) {
            AttemptStage::Bodies(mut spill) => {
                match self.store.spill_step(&mut spill) {
                    Err(failure) => return Err(self.give_up(*spill, failure)),
                    Ok(false) => self.stage = AttemptStage::Bodies(spill),
                    Ok(true) => self.stage = AttemptStage::List(spill),
                }
                Ok(Progress::More)
            }
            AttemptStage::List(mut spill) => {
                let manifest = self.store.manifest(&mut spill);
                self.stage = AttemptStage::Encode(spill, manifest);
                Ok(Progress::More)
            }
            AttemptStage::Encode(spill, manifest) => {
                let snapshot = self.encode();
                self.stage = AttemptStage::Begin(spill, manifest, snapshot);
                Ok(Progress::More)
            }
            AttemptStage::Begin(spill, manifest, snapshot) => {
                let (dir, shard) = (&self.store.dir, self.store.shard);
                let covered = self.covered.clone();
                let file = checkpoint::begin(dir, shard, covered, manifest, snapshot);
                self.stage = AttemptStage::File(spill, file);
                Ok(Progress::More)
            }
            AttemptStage::File(spill, mut file) => {
                match file.step(&**self.store.dir.disk()) {
                    Err(failure) => return Err(self.give_up(*spill, failure)),
                    Ok(false) => self.stage = AttemptStage::File(spill, file),
                    Ok(true) => {
                        let retired = self.store.publish(*spill);
                        self.store.checkpointed(file.written());
                        self.stage = AttemptStage::Remove(retired);
                        if let Some(done) = self.done.take() {
                            done(Ok(self.covered.index));
                        }
                    }
                }
                Ok(Progress::More)
            }
            AttemptStage::Remove(mut retired) => {
                if let Some(segment) = retired.pop() {
                    self.store.remove_segment(segment).map_err(Failed::Stop)?;
                    self.stage = AttemptStage::Remove(retired);
                    return Ok(Progress::More);
                }
                let (dir, shard) = (&self.store.dir, self.store.shard);
                checkpoint::remove_older(dir, shard, self.covered.index).map_err(Failed::Stop)?;
                Ok(Progress::Finished)
            }
            AttemptStage::Nothing => Ok(Progress::Finished),
        }
    }

    fn encode(&mut self) -> Bytes {
        let snapshot = match std::mem::replace(&mut self.snapshot, Snapshot::Encoded(Bytes::new()))
        {
            Snapshot::ToEncode(encode) => encode(),
            Snapshot::Encoded(snapshot) => snapshot,
        };
        // Kept for another attempt, if the disk is full.
        self.snapshot = Snapshot::Encoded(snapshot.clone());
        snapshot
    }

    fn give_up(&self, spill: Spill, failure: DiskFailure) -> Failed {
        // A sync that failed because the disk is full is a failed sync nevertheless. If it was the
        // sync of the directory, the new checkpoint may be in force.
        if failure.is_full() && failure.action != Action::Sync {
            self.store.abandon(spill);
            Failed::Full(failure.path)
        } else {
            Failed::Stop(failure)
        }
    }
}
