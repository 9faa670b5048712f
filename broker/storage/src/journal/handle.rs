//! The interface of a running journal for the rest of the broker.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use millrace_types::{LogIndex, ShardId};

use super::appended::Appended;
use super::committer::{CommitRoutine, Committer};
use super::inbox::Inbox;
use super::live::Live;
use super::lookup::{self, Wanted};
use super::supply::{Preparer, Supply};
use super::writer::JournalWriter;
use super::{JournalRecord, SyncTimes};
use crate::data_dir::DataDir;
use crate::error::{AppendError, DiskFailure, OnFailure};
use crate::routine::Starter;
use crate::signal::Signal;
use crate::times::{Times, TimesSeen};

/// The assumed duration of a sync until the disk has made a few.
const FIRST_SYNC_NANOS: u64 = 1_000_000;

/// A handle of a running journal. Clones refer to the same journal.
#[derive(Clone)]
pub struct JournalHandle(Arc<SharedJournal>);

pub(crate) struct SharedJournal {
    pub(crate) inbox: Inbox,
    /// Without the figures that `live`, `syncs` and `inbox` provide.
    stats: Mutex<JournalStats>,
    syncs: Times,
    /// Moving average of the syncs, in which the last one has the weight of an eighth.
    usual_sync_nanos: AtomicU64,
    /// Owned by the routine.
    committer: OnceLock<Weak<Mutex<Committer>>>,
    /// Number of the last batch that was synced.
    synced: AtomicU64,
    /// Number of the last batch that was synced when the journal was opened.
    recovered: u64,
    live: Arc<Mutex<Live>>,
    dir: DataDir,
    supply: Arc<Supply>,
    pub(crate) signal: Arc<Signal>,
}

/// Counters since the start, and current figures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// Number of syncs of batches.
    pub fsyncs: u64,
    /// Number of batches written.
    pub batches: u64,
    /// Number of records in these batches.
    pub records: u64,
    /// Size of these batches, headers and padding included.
    pub bytes: u64,
    /// Durations of the syncs.
    pub sync: SyncTimes,
    /// Durations of the syncs as a histogram.
    pub syncs: TimesSeen,
    /// Bytes by shard that no checkpoint covers. A checkpoint of the shard releases them.
    pub live_bytes: BTreeMap<ShardId, u64>,
    /// Shards that keep the oldest file from being reused. Empty if there is only one file.
    pub pinned_by: Vec<ShardId>,
    /// Number of files in use.
    pub files: usize,
    /// Size of the files in use.
    pub file_bytes: u64,
    /// Bytes that wait to be written.
    pub queued_bytes: u64,
}

/// Room for further records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Free bytes on the disk. The files that the journal has prepared do not count as free.
    pub free_bytes: u64,
    /// State of the file after the current one.
    pub next_file: NextFile,
}

/// State of the file in which the journal continues when the current one is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextFile {
    /// The file is prepared.
    Ready,
    /// The file is being prepared.
    Preparing,
    /// The disk refused the file or the last batch, most likely because it is full. Publishes
    /// should be refused now: when the current file is full, the journal waits for room, and
    /// everything else waits for the journal.
    Refused,
}

pub(crate) fn start(
    writer: JournalWriter,
    on_failure: OnFailure,
    run: &mut Starter<'_>,
) -> io::Result<JournalHandle> {
    let supply = Arc::clone(&writer.supply);
    let signal = supply.journal_signal();
    let shared = Arc::new(SharedJournal {
        inbox: Inbox::new(writer.options, Arc::clone(&signal)),
        stats: Mutex::default(),
        syncs: Times::default(),
        usual_sync_nanos: AtomicU64::new(FIRST_SYNC_NANOS),
        committer: OnceLock::new(),
        synced: AtomicU64::new(writer.last()),
        recovered: writer.recovered,
        live: Arc::clone(&writer.live),
        dir: writer.dir.clone(),
        supply: Arc::clone(&supply),
        signal: Arc::clone(&signal),
    });
    let preparer = Box::new(Preparer::new(Arc::clone(&supply)));
    let committer = Committer::new(writer, Arc::clone(&shared), on_failure);
    let committer = Arc::new(Mutex::new(committer));
    shared.committer.get_or_init(|| Arc::downgrade(&committer));
    let committer = Box::new(CommitRoutine { committer, signal });
    // If the second routine does not start, it is dropped, which ends the first one.
    run("journal-files", preparer)?;
    run("journal", committer)?;
    Ok(JournalHandle(shared))
}

impl JournalHandle {
    /// Appends records. Records of one shard must be in index order over all calls. The journal's
    /// routine calls `done` when all of them are durable, after the `done` of every earlier call;
    /// after a failure it never does. `done` must neither block nor append. This method never
    /// blocks and accepts any amount, so the caller has to ask `has_room` first. The routine
    /// learns of the records when the result is dropped.
    ///
    /// # Errors
    /// If the journal has stopped or a record is too large. Nothing of the call is written then.
    pub fn append(
        &self,
        records: Vec<JournalRecord>,
        done: Box<dyn FnOnce() + Send>,
    ) -> Result<Appended, AppendError> {
        let queued_bytes = self.0.inbox.push(records, done)?;
        Ok(Appended::new(Arc::clone(&self.0), queued_bytes))
    }

    /// True if fewer than `queued_bytes_max` bytes wait to be written. Also true if the journal has
    /// stopped, which `append` reports.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.0.inbox.has_room()
    }

    /// Calls `wake` once, when `has_room` is true: at once if it is true now, otherwise from the
    /// journal's routine. `wake` must neither block nor append.
    pub fn when_room(&self, wake: Box<dyn FnOnce() + Send>) {
        self.0.inbox.when_room(wake);
    }

    /// Says that a durable checkpoint covers the shard's entries up to and including `upto`, so
    /// that the journal can reuse their files.
    pub fn release(&self, shard: ShardId, upto: LogIndex) {
        self.0.inbox.release(shard, upto);
    }

    /// Reads entries that were written earlier. They begin with the first index wanted and have no
    /// gap. Returns fewer, or none, if the others are no longer in the journal. Blocks while it
    /// reads the disk.
    ///
    /// # Errors
    /// If a read fails.
    pub fn entries(&self, wanted: &Wanted) -> Result<Vec<JournalRecord>, DiskFailure> {
        let live = self.0.live.lock().unwrap_or_else(PoisonError::into_inner);
        let (course, paths) = live.course(wanted.shard, wanted.indexes.start);
        drop(live);
        lookup::read(&**self.0.dir.disk(), wanted, &course, &paths)
    }

    /// Says that a new replica of the shard begins, for which the releases of the previous replica
    /// do not apply. Must be called before the first record of the new replica is appended.
    pub fn restart(&self, shard: ShardId) {
        self.0.inbox.restart(shard);
    }

    /// Counters since the start, and current figures.
    #[must_use]
    pub fn stats(&self) -> JournalStats {
        let mut stats = self
            .0
            .stats
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        stats.syncs = self.0.syncs.seen();
        stats.queued_bytes = self.0.inbox.queued_bytes();
        self.0
            .live
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .describe(&mut stats);
        stats
    }

    /// Number of the last batch that was synced. It never goes down, also over restarts, unless the
    /// disk has lost something.
    #[must_use]
    pub fn synced(&self) -> u64 {
        self.0.synced.load(Ordering::Acquire)
    }

    /// The time that recent syncs took on average.
    #[must_use]
    pub fn usual_sync(&self) -> Duration {
        self.0.usual_sync()
    }

    /// Number of the last batch that was on the disk when the journal was opened.
    #[must_use]
    pub fn recovered(&self) -> u64 {
        self.0.recovered
    }

    /// Free room on the disk, and the state of the next file.
    ///
    /// # Errors
    /// If the system does not tell the free room.
    pub fn room(&self) -> Result<Room, DiskFailure> {
        Ok(Room {
            free_bytes: self.0.dir.free_bytes()?,
            next_file: self.0.supply.next_file(),
        })
    }

    /// Makes new files small if one of the usual size would leave fewer free bytes than this.
    pub fn leave_free(&self, bytes: u64) {
        self.0.supply.leave_free(bytes);
    }

    /// Refuses further appends and lets the routines end when everything queued is written and
    /// acknowledged. Returns at once; the caller has to wait for the routines itself. Records that
    /// do not fit on a full disk are dropped, and their `done` is never called.
    pub fn drain(&self) {
        self.0.inbox.drain();
    }
}

impl SharedJournal {
    pub(crate) fn set_synced(&self, batch: u64) {
        self.synced.store(batch, Ordering::Release);
    }

    /// `None` when the routine has ended.
    pub(crate) fn committer(&self) -> Option<Arc<Mutex<Committer>>> {
        self.committer.get()?.upgrade()
    }

    pub(crate) fn usual_sync(&self) -> Duration {
        Duration::from_nanos(self.usual_sync_nanos.load(Ordering::Relaxed))
    }

    pub(crate) fn count(&self, records: u64, bytes: u64, sync: Duration) {
        let usual = (self.usual_sync() * 7 + sync) / 8;
        let nanos = u64::try_from(usual.as_nanos()).unwrap_or(u64::MAX);
        self.usual_sync_nanos.store(nanos, Ordering::Relaxed);
        self.syncs.add(sync);
        let mut stats = self.stats.lock().unwrap_or_else(PoisonError::into_inner);
        stats.fsyncs += 1;
        stats.batches += 1;
        stats.records += records;
        stats.bytes += bytes;
        stats.sync.last = sync;
        stats.sync.total += sync;
        stats.sync.longest = stats.sync.longest.max(sync);
    }
}
