//! Keeps the next journal file ready before it is needed. Filling a file with zeros takes as long
//! as hundreds of syncs, and a full disk must be noticed before a record depends on the file.
//!
//! Decides when a file is prepared or taken out of use. If a file of the usual size does not fit on
//! the disk, a small one is prepared: settlements and checkpoints, which make room, need little. If
//! that does not fit either, the routine tries again every second and whenever an old file is
//! released. `JournalHandle::room` reports this, and the journal goes on. Any other failure is
//! returned to the journal when it needs the file. A failed sync stops the journal at once, because
//! it is unknown what else that sync should have made durable. A panic of the routine stops the
//! journal, too.

use std::iter;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::JournalOptions;
use super::files::{number_of, prepare, retire};
use super::handle::NextFile;
use super::inventory::Inventory;
use super::writer::ActiveFile;
use crate::data_dir::DataDir;
use crate::error::{Action, DiskFailure, failed};
use crate::routine::{Next, Routine};
use crate::signal::Signal;

/// Size of the file that is prepared on a nearly full disk: enough for some thousand settlements.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// Time between two attempts while the disk is full.
pub(crate) const RETRY_EVERY: Duration = Duration::from_secs(1);

/// The next journal file, and the files that wait to be reused.
pub(crate) struct Supply {
    dir: DataDir,
    options: JournalOptions,
    state: Mutex<SupplyState>,
    /// Locked while the list is written, and never together with `state`.
    inventory: Mutex<Inventory>,
    /// Wakes the routine that prepares files.
    signal: Signal,
    /// Wakes the routine that writes the journal.
    journal: Arc<Signal>,
}

struct SupplyState {
    next: Prepared,
    /// Released files that still have to be recycled, with their sizes in bytes.
    retired: Vec<(PathBuf, u64)>,
    /// Files whose recycling failed. They are tried again before files that were released later.
    held_up: Vec<(PathBuf, u64)>,
    spares: Vec<PathBuf>,
    number_next: u64,
    /// What a new file of the usual size has to leave for checkpoints.
    free_bytes_min: u64,
    stopping: bool,
    /// The disk was full when the last batch was written.
    is_refused: bool,
    /// The failure that has to stop the journal.
    broken: Option<DiskFailure>,
}

enum Prepared {
    Wanted,
    Ready(ActiveFile),
    /// The last attempt to prepare the next file failed; the routine that prepares files tries
    /// again.
    Failed(DiskFailure),
}

impl Supply {
    pub(crate) fn new(
        dir: DataDir,
        options: JournalOptions,
        spares: Vec<PathBuf>,
        inventory: Inventory,
        number_next: u64,
    ) -> Arc<Self> {
        let state = SupplyState {
            next: Prepared::Wanted,
            retired: Vec::new(),
            held_up: Vec::new(),
            spares,
            number_next,
            free_bytes_min: 0,
            stopping: false,
            is_refused: false,
            broken: None,
        };
        Arc::new(Self {
            dir,
            options,
            state: Mutex::new(state),
            inventory: Mutex::new(inventory),
            signal: Signal::default(),
            journal: Arc::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, SupplyState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn inventory(&self) -> MutexGuard<'_, Inventory> {
        let inventory = self.inventory.lock();
        inventory.unwrap_or_else(PoisonError::into_inner)
    }

    /// The signal that wakes the routine that writes the journal.
    pub(crate) fn journal_signal(&self) -> Arc<Signal> {
        Arc::clone(&self.journal)
    }

    /// Takes the next file if it has at least `bytes_min` bytes. `None` if it is smaller, is still
    /// being prepared, or does not fit on the disk.
    pub(crate) fn take(&self, bytes_min: u64) -> Result<Option<ActiveFile>, DiskFailure> {
        let mut state = self.lock();
        match std::mem::replace(&mut state.next, Prepared::Wanted) {
            Prepared::Ready(file) if file.file_bytes >= bytes_min => {
                drop(state);
                self.signal.ring();
                Ok(Some(file))
            }
            Prepared::Failed(failure) if !failure.is_full() => Err(failure),
            waiting => {
                state.next = waiting;
                Ok(None)
            }
        }
    }

    /// True if the next file is ready but has fewer than `bytes_min` bytes.
    pub(crate) fn is_too_small(&self, bytes_min: u64) -> bool {
        matches!(&self.lock().next, Prepared::Ready(file) if file.file_bytes < bytes_min)
    }

    /// Prepares a file on the calling thread. If the usual size does not fit on the disk, the file
    /// is smaller, but has at least `bytes_min` bytes.
    pub(crate) fn make_any(&self, bytes_min: u64) -> Result<ActiveFile, DiskFailure> {
        let usual = self.options.file_bytes.max(bytes_min);
        let small = SMALL_FILE_BYTES.max(bytes_min);
        if small < usual && self.would_crowd_out_checkpoints(usual) {
            return self.make(small);
        }
        match self.make(usual) {
            Err(failure) if small < usual && self.may_wait(&failure) => {
                let made = self.make(small);
                // The error names the file of the usual size, not the small one.
                made.map_err(|again| {
                    if self.may_wait(&again) {
                        failure
                    } else {
                        again
                    }
                })
            }
            made => made,
        }
    }

    pub(crate) fn leave_free(&self, bytes: u64) {
        self.lock().free_bytes_min = bytes;
    }

    fn would_crowd_out_checkpoints(&self, file_bytes: u64) -> bool {
        let left = self
            .dir
            .free_bytes()
            .ok()
            .and_then(|it| it.checked_sub(file_bytes));
        let state = self.lock();
        state.spares.is_empty() && left.is_some_and(|it| it < state.free_bytes_min)
    }

    /// Prepares a file of this size on the calling thread.
    pub(crate) fn make(&self, file_bytes: u64) -> Result<ActiveFile, DiskFailure> {
        let (number, spare) = {
            let mut state = self.lock();
            let usual = file_bytes == self.options.file_bytes;
            let spare = if usual { state.spares.pop() } else { None };
            state.number_next += 1;
            (state.number_next - 1, spare)
        };
        let file = prepare(&self.dir, spare.as_deref(), number, file_bytes)?;
        self.inventory().add(number)?;
        Ok(file)
    }

    /// Hands in a file whose records are no longer needed.
    pub(crate) fn retire(&self, path: PathBuf, bytes: u64) {
        self.lock().retired.push((path, bytes));
        self.signal.ring();
    }

    /// Records whether the disk was full when the last batch was written.
    pub(crate) fn set_refused(&self, is_refused: bool) {
        self.lock().is_refused = is_refused;
    }

    /// State of the next file. `Refused` also if the disk has no room for writes to the current
    /// file.
    pub(crate) fn next_file(&self) -> NextFile {
        let state = self.lock();
        match &state.next {
            _ if state.is_refused => NextFile::Refused,
            Prepared::Wanted => NextFile::Preparing,
            Prepared::Ready(_) => NextFile::Ready,
            Prepared::Failed(_) => NextFile::Refused,
        }
    }

    /// Returns the failure that has to stop the journal, if there is one.
    pub(crate) fn check(&self) -> Result<(), DiskFailure> {
        self.lock().broken.take().map_or(Ok(()), Err)
    }

    fn fail(&self, failure: DiskFailure) {
        self.lock().broken.get_or_insert(failure);
        self.journal.ring();
    }

    /// True if the journal has to stop. This is the case after a failed sync, unless a new file did
    /// not fit on the disk: that file is removed, and its sync covered nothing else.
    fn is_fatal(&self, failure: &DiskFailure) -> bool {
        let is_new_file = failure.path != self.dir.journal_path();
        failure.action == Action::Sync && !(is_new_file && failure.is_full())
    }

    /// True if it is enough to wait for room and to prepare another file then.
    pub(crate) fn may_wait(&self, failure: &DiskFailure) -> bool {
        failure.is_full() && !self.is_fatal(failure)
    }

    /// Tells the routine to end.
    pub(crate) fn stop(&self) {
        self.lock().stopping = true;
        self.signal.ring();
    }

    /// Takes files out of use, oldest first. The removal of a file must be durable before the next
    /// file is removed; otherwise a crash could bring the older file back with a gap behind it. A
    /// file that cannot be recycled therefore holds up all later ones.
    fn recycle(&self, retired: Vec<(PathBuf, u64)>) {
        let held_up = std::mem::take(&mut self.lock().held_up);
        let mut waiting = held_up.into_iter().chain(retired);
        while let Some((path, bytes)) = waiting.next() {
            match self.recycle_one(&path, bytes) {
                Ok(spare) => self.lock().spares.extend(spare),
                Err(failure) if self.is_fatal(&failure) => return self.fail(failure),
                Err(failure) => {
                    tracing::warn!(%failure, "journal file is not recycled");
                    self.lock().held_up = iter::once((path, bytes)).chain(waiting).collect();
                    return;
                }
            }
        }
    }

    fn recycle_one(&self, path: &Path, bytes: u64) -> Result<Option<PathBuf>, DiskFailure> {
        let directory = self.dir.journal_path();
        self.dir
            .disk()
            .sync_dir(&directory)
            .map_err(failed(Action::Sync, &directory))?;
        let number: Vec<u64> = number_of(path).into_iter().collect();
        self.inventory().remove(&number)?;
        let kept = self.lock().spares.len() < self.options.spare_files_max;
        retire(&self.dir, path, if kept { bytes } else { 0 }, self.options)
    }
}

/// The routine that prepares and recycles files.
pub(crate) struct Preparer {
    supply: Arc<Supply>,
    /// Time of the next attempt, if the last one failed.
    retry_at: Option<Instant>,
    ended: bool,
}

impl Preparer {
    pub(crate) const fn new(supply: Arc<Supply>) -> Self {
        let (retry_at, ended) = (None, false);
        Self {
            supply,
            retry_at,
            ended,
        }
    }

    fn prepare(&mut self, now: Instant) -> Next {
        let next = match self.supply.make_any(0) {
            Ok(file) => {
                if self.retry_at.take().is_some() {
                    tracing::info!(bytes = file.file_bytes, "the journal has its next file");
                }
                Prepared::Ready(file)
            }
            Err(failure) if self.supply.is_fatal(&failure) => {
                self.supply.fail(failure);
                self.ended = true;
                return Next::Ended;
            }
            Err(failure) => {
                // Logged at the first failure only, not every second.
                if self.retry_at.is_none() {
                    let cause = &failure.source;
                    tracing::warn!(%failure, %cause, "no next journal file");
                }
                self.retry_at = Some(now + RETRY_EVERY);
                Prepared::Failed(failure)
            }
        };
        self.supply.lock().next = next;
        self.supply.journal.ring();
        Next::Now
    }
}

impl Routine for Preparer {
    fn step(&mut self, now: Instant) -> Next {
        let mut state = self.supply.lock();
        if state.stopping || self.ended {
            drop(state);
            self.ended = true;
            return Next::Ended;
        }
        if !state.retired.is_empty() {
            let retired = std::mem::take(&mut state.retired);
            drop(state);
            self.supply.recycle(retired);
            // The recycled files may have made room.
            self.retry_at = self.retry_at.map(|_| now);
            return Next::Now;
        }
        let is_due = match state.next {
            Prepared::Wanted => true,
            Prepared::Failed(_) => self.retry_at.is_none_or(|at| at <= now),
            Prepared::Ready(_) => false,
        };
        drop(state);
        if is_due {
            return self.prepare(now);
        }
        Next::Wait(self.retry_at)
    }

    fn wait(&mut self, deadline: Option<Instant>) {
        self.supply.signal.wait(deadline);
    }
}

impl Drop for Preparer {
    fn drop(&mut self) {
        if !self.ended {
            let source = std::io::Error::other("the routine that prepares files is gone");
            let path = self.supply.dir.journal_path();
            self.supply.fail(failed(Action::Create, &path)(source));
        }
    }
}
