//! The routine that writes the journal: it takes the queued records, writes them as one batch,
//! syncs the batch and acknowledges it.
//!
//! This is group commit without a timer. A batch holds everything that was queued while the
//! previous batch was written and synced. An idle journal therefore writes a single record at once,
//! and batches grow with the duration of a sync, up to `batch_records_max` and `batch_bytes_max`.
//! Writing, syncing and acknowledging are separate steps: the times of two steps tell how long a
//! sync took, and a simulation can crash between them.
//!
//! The routine seals the last batch after one second without writes and at a clean stop. A seal is
//! a batch without records; it shows that the batch before it was synced.
//!
//! A batch that does not fit into the current file waits for the next file, and later batches wait
//! behind it. Releases are still processed, because they make room on a full disk. A copy-on-write
//! file system can run out of room even within a preallocated file. The batch waits in this case,
//! too, and is then written again, byte for byte. No other failed write is retried, and no failed
//! sync, whatever its reason: the journal acknowledges nothing more and calls `on_failure`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use millrace_types::ShardId;

use super::appended::SMALL_BYTES_MAX;
use super::handle::SharedJournal;
use super::inbox::{Batch, Done, Taken};
use super::supply::RETRY_EVERY;
use super::writer::{BatchRoom, JournalWriter};
use super::{JournalRecord, RecordKind};
use crate::error::{Action, DiskFailure, OnFailure, failed};
use crate::routine::{Next, Routine};
use crate::signal::Signal;

/// Time without writes after which the last batch is sealed. An idle journal seals only once, so
/// this costs next to nothing.
const SEAL_AFTER: Duration = Duration::from_secs(1);
/// Steps from a queued batch to an idle routine: write, sync, acknowledge, find nothing.
const STEPS_OF_A_BATCH: usize = 4;

/// The routine of the journal's thread. Callers of an append may take steps, too (`appended.rs`).
pub(crate) struct CommitRoutine {
    pub(crate) committer: Arc<Mutex<Committer>>,
    pub(crate) signal: Arc<Signal>,
}

pub(crate) struct Committer {
    writer: JournalWriter,
    shared: Arc<SharedJournal>,
    phase: CommitPhase,
    seal: Seal,
    /// Hard states that keep old files in use. The next batch repeats them.
    carry: Vec<JournalRecord>,
    /// Hard states were repeated since the last release, so files may have become free.
    carried: bool,
    /// The disk was full when the last batch was written.
    is_refused: bool,
    /// `None` once it was called or the routine ended in order. Further steps do nothing then.
    on_failure: Option<OnFailure>,
}

#[derive(Default)]
enum CommitPhase {
    #[default]
    Idle,
    /// The batch waits for a file with room for it, and is tried again at this time, if there is
    /// one.
    Held(Batch, Option<Instant>),
    /// The disk was full and took at most a part of the batch, which is written again at this time.
    /// `None` means at once.
    Refused(Batch, Option<Instant>),
    Written(Answer),
    Syncing(Answer, Instant),
}

/// Whether a seal follows the last batch.
#[derive(Clone, Copy)]
enum Seal {
    Wanted,
    /// The seal is written at this time, unless a batch is written before.
    Due(Instant),
    Done,
}

/// The callbacks of a written batch, and its size for the statistics.
struct Answer {
    dones: Vec<Done>,
    records: u64,
    bytes: u64,
}

impl Committer {
    pub(crate) fn new(
        mut writer: JournalWriter,
        shared: Arc<SharedJournal>,
        on_failure: OnFailure,
    ) -> Self {
        let first = Batch {
            records: std::mem::take(&mut writer.rewrite),
            dones: Vec::new(),
        };
        let phase = if first.records.is_empty() {
            CommitPhase::Idle
        } else if writer.has_file() {
            CommitPhase::Refused(first, None)
        } else {
            CommitPhase::Held(first, None)
        };
        Self {
            writer,
            shared,
            phase,
            seal: Seal::Wanted,
            carry: Vec::new(),
            carried: false,
            is_refused: false,
            on_failure: Some(on_failure),
        }
    }

    /// Takes the steps of one batch on the caller's thread, unless a batch is under way or the file
    /// is nearly full. Returns whether the routine can sleep on: nothing is left to do but the
    /// seal, for which it wakes up anyway.
    pub(crate) fn write_here(&mut self, clock: fn() -> Instant) -> bool {
        if !matches!(self.phase, CommitPhase::Idle) || !self.writer.has_room(SMALL_BYTES_MAX) {
            return false;
        }
        let wakes_for_seal = matches!(self.seal, Seal::Due(_));
        for _ in 0..STEPS_OF_A_BATCH {
            match self.step(clock()) {
                Next::Now => {}
                Next::Wait(_) => return wakes_for_seal && matches!(self.phase, CommitPhase::Idle),
                Next::Ended => break,
            }
        }
        false
    }

    fn step(&mut self, now: Instant) -> Next {
        if self.on_failure.is_none() {
            return Next::Ended;
        }
        let next = match self.go_on(now) {
            Ok(next) => next,
            Err(failure) => {
                self.stop();
                if let Some(on_failure) = self.on_failure.take() {
                    on_failure(failure);
                }
                Next::Ended
            }
        };
        if next == Next::Ended {
            self.on_failure = None;
            self.stop();
        }
        next
    }

    fn go_on(&mut self, now: Instant) -> Result<Next, DiskFailure> {
        let supply = Arc::clone(&self.writer.supply);
        supply.check()?;
        // Until the batch is synced, the records that it replaces must stay on the disk.
        if !matches!(
            self.phase,
            CommitPhase::Written(_) | CommitPhase::Syncing(..)
        ) {
            self.release();
        }
        match std::mem::take(&mut self.phase) {
            CommitPhase::Idle => match self.shared.inbox.take() {
                Taken::Batch(batch) => self.write(batch, now),
                Taken::Nothing if !self.carry.is_empty() => self.write(Batch::default(), now),
                Taken::Nothing => self.idle(now),
                Taken::Drained => {
                    self.writer.seal()?;
                    Ok(Next::Ended)
                }
            },
            // A retry costs disk operations, so it is not made before its time. A journal that
            // drains retries at once, because it has to end.
            CommitPhase::Held(batch, Some(at)) if at > now && self.shared.inbox.is_open() => {
                self.phase = CommitPhase::Held(batch, Some(at));
                Ok(Next::Wait(Some(at)))
            }
            CommitPhase::Held(batch, _) => self.write(batch, now),
            CommitPhase::Refused(batch, Some(at)) if at > now && self.shared.inbox.is_open() => {
                self.phase = CommitPhase::Refused(batch, Some(at));
                Ok(Next::Wait(Some(at)))
            }
            CommitPhase::Refused(batch, _) => self.put(batch, now),
            CommitPhase::Written(answer) => {
                self.writer.sync()?;
                self.shared.set_synced(self.writer.last());
                self.phase = CommitPhase::Syncing(answer, now);
                Ok(Next::Now)
            }
            CommitPhase::Syncing(answer, since) => {
                let took = now.saturating_duration_since(since);
                self.shared.count(answer.records, answer.bytes, took);
                answer.dones.into_iter().for_each(|done| done());
                Ok(Next::Now)
            }
        }
    }

    fn release(&mut self) {
        let (restarted, released) = self.shared.inbox.take_released();
        self.writer.live().restart(&restarted);
        if released.is_empty() && !std::mem::take(&mut self.carried) {
            return;
        }
        let mut live = self.writer.live();
        let free = live.release(released);
        self.carry = live.carry();
        drop(live);
        for file in free {
            self.writer.supply.retire(file.path, file.bytes);
        }
    }

    /// Seals the last batch if nothing was written for `SEAL_AFTER`.
    fn idle(&mut self, now: Instant) -> Result<Next, DiskFailure> {
        let due = match self.seal {
            Seal::Done => return Ok(Next::Wait(None)),
            Seal::Wanted => now + SEAL_AFTER,
            Seal::Due(at) => at,
        };
        if due > now {
            self.seal = Seal::Due(due);
            return Ok(Next::Wait(Some(due)));
        }
        self.writer.seal()?;
        self.seal = Seal::Done;
        Ok(Next::Wait(None))
    }

    fn write(&mut self, mut batch: Batch, now: Instant) -> Result<Next, DiskFailure> {
        // The repeated hard states come first, because the batch may hold a newer one.
        let mut carry = std::mem::take(&mut self.carry);
        self.carried |= !carry.is_empty();
        // A batch that waited for room comes here again. The hard states that it already has are
        // not older than the repeated ones.
        carry.retain(|old| !has_hard_state(&batch, old.shard));
        batch.records.splice(..0, carry);
        if batch.records.is_empty() {
            batch.dones.into_iter().for_each(|done| done());
            return Ok(Next::Now);
        }
        match self.writer.make_room(&batch.records, now)? {
            BatchRoom::Made => {}
            // A journal that drains does not wait: no checkpoint will make room any more.
            BatchRoom::Awaited(_) if !self.shared.inbox.is_open() => return Ok(Next::Ended),
            BatchRoom::Awaited(deadline) => {
                self.phase = CommitPhase::Held(batch, deadline);
                return Ok(Next::Wait(deadline));
            }
        }
        self.put(batch, now)
    }

    /// Writes a batch that fits into the file. On a full disk the batch is kept and tried again.
    fn put(&mut self, batch: Batch, now: Instant) -> Result<Next, DiskFailure> {
        let written = self.writer.write(&batch.records);
        let refusal = written.as_ref().err().filter(|failure| failure.is_full());
        let is_refused = refusal.is_some();
        if is_refused != self.is_refused {
            self.is_refused = is_refused;
            self.writer.supply.set_refused(is_refused);
            match refusal {
                Some(failure) => {
                    let cause = &failure.source;
                    tracing::error!(%failure, %cause, "the disk is full: the journal waits");
                }
                None => tracing::info!("the disk has room for the journal again"),
            }
        }
        let bytes = match written {
            Err(_) if is_refused && !self.shared.inbox.is_open() => return Ok(Next::Ended),
            Err(_) if is_refused => {
                let retry_at = Some(now + RETRY_EVERY);
                self.phase = CommitPhase::Refused(batch, retry_at);
                return Ok(Next::Wait(retry_at));
            }
            written => written?,
        };
        // Drop the hard states that were found while this batch waited, because it may have newer
        // ones. `carried` starts another search.
        self.carried |= !std::mem::take(&mut self.carry).is_empty();
        self.seal = Seal::Wanted;
        let (dones, records) = (batch.dones, batch.records.len() as u64);
        self.phase = CommitPhase::Written(Answer {
            dones,
            records,
            bytes,
        });
        Ok(Next::Now)
    }

    fn stop(&self) {
        self.shared.inbox.stop();
        self.writer.supply.stop();
    }
}

fn has_hard_state(batch: &Batch, shard: ShardId) -> bool {
    let mut records = batch.records.iter();
    records.any(|record| record.kind == RecordKind::HardState && record.shard == shard)
}

impl Routine for CommitRoutine {
    fn step(&mut self, now: Instant) -> Next {
        // After a panic in a caller's step, this one panics too, which reports the failure.
        let committer = self.committer.lock();
        committer.expect("no step has panicked").step(now)
    }

    fn wait(&mut self, deadline: Option<Instant>) {
        self.signal.wait(deadline);
    }
}

impl Drop for Committer {
    /// Also runs when a callback panics, so that no thread waits for a routine that has ended.
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking()
            && let Some(on_failure) = self.on_failure.take()
        {
            let source = std::io::Error::other("the journal's routine panicked");
            on_failure(failed(Action::Write, &self.writer.dir.journal_path())(
                source,
            ));
        }
    }
}
