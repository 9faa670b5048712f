//! The write-ahead log that all shards of a node share.
//!
//! The journal decides to which batch and file a record is written, and when a file may be reused.
//! It promises:
//!
//! - `done` callbacks run in the order of the requests, each after the sync that covers its
//!   records.
//! - Batch n+1 is written only after the sync of batch n has returned.
//! - After a failed write or sync nothing is acknowledged any more. On a full disk the journal
//!   waits for room instead.
//! - Recovery returns every acknowledged record, cuts an incomplete batch at the very end, and
//!   names the shards that are affected by any damage before it.
//!
//! It does not interpret the content of records.
//!
//! Two routines do the work: one writes batches (`journal/committer.rs`), the other prepares files
//! (`journal/supply.rs`). Neither blocks to wait for work or for room. The cost of a batch does not
//! grow with the number of shards. The caller of an append may write a small batch itself
//! (`journal/appended.rs`).
//!
//! Files (`DIR/journal/NUMBER.journal`) are filled with zeros once, have a fixed size, and are
//! reused under a new number, unless segments have linked them (`links.rs`). Each start begins a
//! new file, so that nothing is written behind bytes of which it is unknown whether they were
//! synced. A seal behind the last batch distinguishes damage to that batch from a torn write
//! (`docs/internals/storage.md`). `journal/format.rs` describes the format.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use millrace_types::{LogIndex, ReplicaId, ShardId, Term};

use crate::data_dir::DataDir;
use crate::error::{Corruption, DiskFailure, OpenError};
use crate::links::LinkOptions;
use crate::routine::Starter;

mod appended;
mod committer;
pub(crate) mod files;
mod fold;
pub(crate) mod format;
mod handle;
mod inbox;
pub(crate) mod inventory;
mod live;
mod lookup;
mod places;
mod recovery;
mod replay;
pub(crate) mod scan;
mod supply;
#[cfg(test)]
mod tests;
mod writer;

pub use appended::Appended;
pub use handle::{JournalHandle, JournalStats, NextFile, Room};
pub use lookup::Wanted;

/// Upper bound of a record's header and body in bytes. The largest batch of messages fits, with a
/// long command.
pub const JOURNAL_RECORD_BYTES_MAX: u64 = 32 << 20;
/// Lower bound of `file_bytes`: room for the file header and a few batches.
const FILE_BYTES_MIN: u64 = 16 << 10;

/// Sizes and limits. The defaults suit a broker; tests use smaller ones.
#[derive(Clone, Copy, Debug)]
pub struct JournalOptions {
    /// Size of one file in bytes. Small files keep the disk usage of an idle broker low; large
    /// files have to be replaced less often.
    pub file_bytes: u64,
    /// Upper bound of the records in one batch, which share one sync and one header buffer.
    pub batch_records_max: usize,
    /// Upper bound of the bytes in one batch. A larger record gets a batch of its own.
    pub batch_bytes_max: u64,
    /// When this many bytes wait to be written, `has_room` tells the workers to hold back.
    pub queued_bytes_max: u64,
    /// Released files that are kept for reuse. Further ones are deleted.
    pub spare_files_max: usize,
    /// Which bodies stay in the journal's files for good.
    pub links: LinkOptions,
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            batch_records_max: 16 << 10,
            batch_bytes_max: 8 << 20,
            queued_bytes_max: 64 << 20,
            spare_files_max: 2,
            links: LinkOptions::default(),
        }
    }
}

/// Decides what the fields of a `JournalRecord` mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RecordKind {
    /// An entry with a command. The header is the command, the body the client's bytes.
    Entry = 1,
    /// Raft's hard state. `term` is the current term, `index` the commit index, the header the
    /// vote.
    HardState = 2,
    /// An installed snapshot. `index` and `term` are those of the last entry it includes, the
    /// header has the shard's members at that entry. It replaces every entry before it.
    Snapshot = 3,
    /// The empty entry with which a new leader begins its term.
    Lead = 4,
    /// An entry that changes the members of the shard. The header holds the change.
    Members = 5,
}

impl RecordKind {
    /// True for the kinds that are entries of a shard's log.
    #[must_use]
    pub const fn is_entry(self) -> bool {
        matches!(self, Self::Entry | Self::Lead | Self::Members)
    }
}

/// An entry, a hard state or an installed snapshot of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRecord {
    /// The shard whose log the record belongs to.
    pub shard: ShardId,
    /// The replica that wrote the record. A node can have several replicas of a shard, one after
    /// the other.
    pub replica: ReplicaId,
    /// Decides what the other fields mean.
    pub kind: RecordKind,
    /// Raft term of the entry.
    pub term: Term,
    /// Index of the entry in the shard's log; for a snapshot, of the last entry it includes.
    pub index: LogIndex,
    /// The small part of a record. It is copied when the batch is encoded.
    pub header: Bytes,
    /// The large part, written without being copied. With the header it has at most
    /// `JOURNAL_RECORD_BYTES_MAX` bytes.
    pub body: Bytes,
}

impl JournalRecord {
    /// Size of header and body in bytes, without the frame around them.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.header.len() as u64 + self.body.len() as u64
    }
}

/// What opening the journal found out about its shards. `Journal::replay` returns the records.
#[derive(Debug)]
pub struct Recovery {
    /// Has an element for every possible shard, even if the journal has no records of it.
    pub shards: BTreeMap<ShardId, ShardRecovery>,
    /// The incomplete last batch that a crash left behind and recovery cut.
    pub torn: Option<TornTail>,
}

/// What opening the journal found out about one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardRecovery {
    /// Set if synced records are lost or damaged. The shard must not be served from its records
    /// then.
    pub damage: Option<Damage>,
    /// The last snapshot that the current replica installed. The entries it includes are not in the
    /// journal; `complete_install` puts the snapshot into force.
    pub installed: Option<Installed>,
}

/// A snapshot that a replica installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Installed {
    /// The replica that installed it.
    pub replica: ReplicaId,
    /// Index of the last entry that the snapshot includes.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
}

/// Damage before the end of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The damaged file.
    pub path: PathBuf,
    /// Offset of the first damaged byte.
    pub at: u64,
    /// What is wrong at that byte.
    pub kind: Corruption,
}

/// An incomplete last batch. Its records were never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The file with the incomplete batch.
    pub path: PathBuf,
    /// Offset at which the batch was cut.
    pub at: u64,
    /// Number of bytes that were cut; 0 if the batch header is unreadable and the length unknown.
    pub bytes: u64,
}

/// A journal that was read, and of which no file has been changed.
pub struct ReadOnlyJournal {
    dir: DataDir,
    options: JournalOptions,
    found: recovery::ResumePoint,
    replay: replay::Replay,
}

impl ReadOnlyJournal {
    /// Reads the existing files.
    ///
    /// # Errors
    /// As [`Journal::open`].
    ///
    /// # Panics
    /// As [`Journal::open`].
    pub fn open(dir: &DataDir, options: JournalOptions) -> Result<(Self, Recovery), OpenError> {
        assert!(
            options.file_bytes >= FILE_BYTES_MIN,
            "journal files are too small"
        );
        assert!(options.batch_records_max > 0, "a batch needs a record");
        let (recovery, found, replay) = recovery::recover(dir, options)?;
        let journal = Self {
            dir: dir.clone(),
            options,
            found,
            replay,
        };
        Ok((journal, recovery))
    }

    /// See [`Journal::replay`].
    ///
    /// # Errors
    /// If a read fails, or a batch does not read as it did in `open`.
    pub fn replay(&mut self, each: &mut dyn FnMut(JournalRecord)) -> Result<(), OpenError> {
        self.replay.run(each)
    }

    /// Removes what a crash has left, and prepares a file to write to. Nothing tells which retained
    /// files the `unopened` shards need, so all stay until the files of these shards are removed.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn resume(mut self, unopened: &[ShardId]) -> Result<Journal, OpenError> {
        let spares = self.found.clean_up(&self.dir, self.options, unopened)?;
        let writer = writer::JournalWriter::new(self.dir, self.options, self.found, spares)?;
        let replay = self.replay;
        Ok(Journal { writer, replay })
    }
}

/// An opened journal whose routines have not been started.
pub struct Journal {
    writer: writer::JournalWriter,
    replay: replay::Replay,
}

impl Journal {
    /// Reads the existing files and prepares a new one to write to. If the disk has no room for a
    /// new file, the journal waits for room once it runs.
    ///
    /// # Errors
    /// If a disk operation fails, or a file has a later format version. Damage is not an error: it
    /// is reported in `Recovery`.
    ///
    /// # Panics
    /// If `file_bytes` or `batch_records_max` is too small.
    pub fn open(dir: &DataDir, options: JournalOptions) -> Result<(Self, Recovery), OpenError> {
        let (journal, recovery) = ReadOnlyJournal::open(dir, options)?;
        Ok((journal.resume(&[])?, recovery))
    }

    /// Calls `each` with every record that counts, in the order in which records were appended,
    /// including the records of damaged shards. The entries of an undamaged shard have ascending
    /// indexes without a gap, a snapshot comes before the entries that follow it, and hard states
    /// keep their place. Some entries may be covered by a checkpoint already. Holds one batch in
    /// memory at a time.
    ///
    /// # Errors
    /// If a read fails, or a batch does not read as it did in `open`.
    pub fn replay(&mut self, each: &mut dyn FnMut(JournalRecord)) -> Result<(), OpenError> {
        self.replay.run(each)
    }

    /// Starts two routines: `journal` writes batches, `journal-files` prepares files. `run`
    /// receives each of them and has to run it to its end, on a thread of its own (`drive`) or in
    /// turns. One of them calls `on_failure`, at most once, when the journal cannot write any more.
    /// Records that were not acknowledged by then never will be.
    ///
    /// # Errors
    /// If `run` fails.
    pub fn start(
        self,
        on_failure: Box<dyn FnOnce(DiskFailure) + Send>,
        run: &mut Starter<'_>,
    ) -> std::io::Result<JournalHandle> {
        handle::start(self.writer, on_failure, run)
    }
}

/// Durations of the journal's syncs since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncTimes {
    /// Duration of the last sync.
    pub last: Duration,
    /// Duration of all syncs together.
    pub total: Duration,
    /// Duration of the longest sync.
    pub longest: Duration,
}
