//! Writes checkpoints for all shards of a node, one at a time, as a routine of small steps.
//!
//! `done(Ok)` is called when the checkpoint and every body it lists are durable. From then on the
//! journal may drop the entries that it includes. Files that the checkpoint has made superfluous
//! are removed after that. On a full disk, a checkpoint is tried again with the room of the reserve
//! and without rewriting anything. If that fails, the previous checkpoint stays in force. Any other
//! failure ends the routine for good, and is reported once. The checkpointer does not decide when a
//! checkpoint is due. Between checkpoints it keeps the reserve, and frees retained journal files.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use millrace_types::LogIndex;

use crate::checkpoint::Covered;
use crate::data_dir::DataDir;
use crate::error::{CheckpointError, DiskFailure, OnFailure};
use crate::routine::{Next, Routine};
use crate::signal::Signal;
use crate::store::spill::{Cut, Effort};
use crate::store::{Pressure, Store};

mod attempt;
mod reserve;
mod unlinker;

use attempt::{Attempt, Failed, Progress};
use reserve::{Pending, Reserve};
use unlinker::Unlinker;

pub use reserve::ReserveOptions;

/// Called with the index up to which the checkpoint reaches, or with the reason why there is none.
pub type CheckpointDone = Box<dyn FnOnce(Result<LogIndex, CheckpointError>) + Send>;

/// Encodes the engine's snapshot. The checkpointer calls it, so that no worker has to wait.
pub type EncodeSnapshot = Box<dyn FnOnce() -> Bytes + Send>;

/// The routine that writes checkpoints.
pub struct Checkpointer {
    shared: Arc<SharedQueue>,
    under_way: Option<Attempt>,
    upkeep: Option<(Reserve, Unlinker)>,
    /// Called if the disk fails for another reason than being full.
    on_failure: Option<OnFailure>,
}

/// A handle of a checkpointer. Clones refer to the same one. It stops when the last one is dropped.
#[derive(Clone)]
pub struct CheckpointerHandle(Arc<Connection>);

struct Connection {
    shared: Arc<SharedQueue>,
}

#[derive(Default)]
struct SharedQueue {
    inbox: Mutex<JobQueue>,
    signal: Signal,
}

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<(Job, Pressure)>,
    phase: QueuePhase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum QueuePhase {
    #[default]
    Open,
    /// Queued checkpoints are still written, new ones are refused.
    Closing,
    /// The routine has ended or failed.
    Closed,
}

/// A checkpoint that was requested.
struct Job {
    store: Arc<Store>,
    cut: Cut,
    covered: Covered,
    snapshot: Snapshot,
    done: CheckpointDone,
}

enum Snapshot {
    ToEncode(EncodeSnapshot),
    Encoded(Bytes),
}

impl Checkpointer {
    /// Returns the checkpointer for all shards of a node, and its handle. The caller has to run the
    /// routine.
    #[must_use]
    pub fn new(on_failure: Box<dyn FnOnce(DiskFailure) + Send>) -> (Self, CheckpointerHandle) {
        let shared = Arc::<SharedQueue>::default();
        let handle = CheckpointerHandle(Arc::new(Connection {
            shared: Arc::clone(&shared),
        }));
        let routine = Self {
            shared,
            under_way: None,
            upkeep: None,
            on_failure: Some(on_failure),
        };
        (routine, handle)
    }

    /// Keeps room on the disk for checkpoints that would not fit otherwise, and frees the retained
    /// journal files of which little is linked.
    #[must_use]
    pub fn with_directory(mut self, dir: &DataDir, options: ReserveOptions) -> Self {
        let unlinker = Unlinker::new(dir, options.free_bytes_min);
        self.upkeep = Some((Reserve::new(dir, options), unlinker));
        self
    }

    /// Takes the space of the reserve if the shard can give up a segment only with it.
    fn begin(&mut self, job: Job, pressure: Pressure) -> Next {
        if let Some((reserve, _)) = self.upkeep.as_mut().filter(|_| pressure.is_short)
            && let Some(lacking) = job.store.lacking_bytes()
            && lacking < reserve.kept_bytes()
            && let Err(failure) = reserve.release()
        {
            return self.fail(failure, Some(job));
        }
        self.under_way = Some(Attempt::new(job, Effort::Full(pressure)));
        Next::Now
    }

    /// Does one step of the current checkpoint.
    fn advance(&mut self, mut attempt: Attempt) -> Next {
        let path = match attempt.step() {
            Ok(Progress::More) => {
                self.under_way = Some(attempt);
                return Next::Now;
            }
            Ok(Progress::Finished) => return Next::Now,
            Err(Failed::Full(path)) => path,
            Err(Failed::Stop(failure)) => return self.fail(failure, attempt.into_job()),
        };
        let release = |(reserve, unlinker): &mut (Reserve, Unlinker)| match unlinker.abandon() {
            true => Ok(true),
            false => reserve.release(),
        };
        let released = match self.upkeep.as_mut().map(release) {
            Some(Ok(released)) => released,
            Some(Err(failure)) => return self.fail(failure, attempt.into_job()),
            None => false,
        };
        let again = released || matches!(attempt.effort(), Effort::Full(_));
        if let Some(job) = attempt.into_job() {
            if again {
                self.under_way = Some(Attempt::new(job, Effort::Least));
            } else {
                (job.done)(Err(CheckpointError::Full { path }));
            }
        }
        Next::Now
    }

    /// Maintains the reserve while there is no checkpoint to write.
    fn idle(&mut self, now: Instant) -> Next {
        let Some((reserve, _)) = &mut self.upkeep else {
            return Next::Wait(None);
        };
        match reserve.pending(now) {
            Pending::Nothing => Next::Wait(None),
            Pending::Look(at) => Next::Wait(Some(at)),
            Pending::Step => match reserve.step(now) {
                Ok(()) => Next::Now,
                Err(failure) => self.fail(failure, None),
            },
        }
    }

    fn fail(&mut self, failure: DiskFailure, job: Option<Job>) -> Next {
        // Queued checkpoints fail, too, and later ones are refused.
        let waiting = {
            let mut inbox = self.shared.lock();
            inbox.phase = QueuePhase::Closed;
            std::mem::take(&mut inbox.jobs)
        };
        let waiting = waiting.into_iter().map(|(job, _)| job);
        for job in job.into_iter().chain(waiting) {
            (job.done)(Err(CheckpointError::Stopped));
        }
        if let Some(on_failure) = self.on_failure.take() {
            on_failure(failure);
        }
        Next::Ended
    }
}

impl Routine for Checkpointer {
    fn step(&mut self, now: Instant) -> Next {
        if let Some(attempt) = self.under_way.take() {
            return self.advance(attempt);
        }
        // One step before each checkpoint, too, so that a busy node also frees files.
        let is_open = self.shared.lock().phase == QueuePhase::Open;
        let upkeep = self.upkeep.as_mut().filter(|_| is_open);
        let unlinking = match upkeep.map(|(reserve, unlinker)| unlinker.step(reserve, now)) {
            Some(Ok(next)) => next,
            Some(Err(failure)) => return self.fail(failure, None),
            None => Next::Wait(None),
        };
        let mut inbox = self.shared.lock();
        match (inbox.jobs.pop_front(), inbox.phase) {
            (Some((job, pressure)), _) => {
                drop(inbox);
                self.begin(job, pressure)
            }
            (None, QueuePhase::Open) => {
                drop(inbox);
                match (self.idle(now), unlinking) {
                    (Next::Wait(one), Next::Wait(other)) => {
                        Next::Wait(one.into_iter().chain(other).min())
                    }
                    (Next::Wait(_), next) | (next, _) => next,
                }
            }
            (None, QueuePhase::Closing | QueuePhase::Closed) => {
                inbox.phase = QueuePhase::Closed;
                Next::Ended
            }
        }
    }

    fn wait(&mut self, deadline: Option<Instant>) {
        self.shared.signal.wait(deadline);
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        self.shared.lock().phase = QueuePhase::Closed;
    }
}

impl CheckpointerHandle {
    /// Requests a checkpoint of a shard as it is now. The worker that owns the shard calls this,
    /// with the snapshot of everything applied up to `covered`, before it appends anything else to
    /// the store. The checkpointer calls `done`; if it has stopped, this method does. A shard can
    /// have only one checkpoint in progress.
    pub fn checkpoint(
        &self,
        store: &Arc<Store>,
        covered: Covered,
        snapshot: EncodeSnapshot,
        done: CheckpointDone,
    ) {
        self.checkpoint_under(Pressure::default(), store, covered, snapshot, done);
    }

    /// As `checkpoint`, and frees as much space as `pressure` calls for. `covered` may be that of
    /// the last checkpoint, whose file is then replaced.
    pub fn checkpoint_under(
        &self,
        pressure: Pressure,
        store: &Arc<Store>,
        covered: Covered,
        snapshot: EncodeSnapshot,
        done: CheckpointDone,
    ) {
        let job = Job {
            store: Arc::clone(store),
            cut: store.cut(),
            covered,
            snapshot: Snapshot::ToEncode(snapshot),
            done,
        };
        let shared = &self.0.shared;
        let mut inbox = shared.lock();
        if inbox.phase == QueuePhase::Open {
            inbox.jobs.push_back((job, pressure));
            drop(inbox);
            shared.signal.ring();
        } else {
            drop(inbox);
            (job.done)(Err(CheckpointError::Stopped));
        }
    }

    /// Lets the routine end when the queued checkpoints are written. Returns at once.
    pub fn stop(&self) {
        self.0.shared.stop();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

impl SharedQueue {
    fn stop(&self) {
        let mut inbox = self.lock();
        if inbox.phase == QueuePhase::Open {
            inbox.phase = QueuePhase::Closing;
        }
        drop(inbox);
        self.signal.ring();
    }

    fn lock(&self) -> MutexGuard<'_, JobQueue> {
        lock(&self.inbox)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
