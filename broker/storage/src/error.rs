//! The errors of this crate, one type for each family of operations. Each names the file, and the
//! byte where that helps.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use millrace_types::{FoundingError, LogId, Offset};
use thiserror::Error;

use crate::data_dir::BelongError;

/// What is wrong with bytes on disk.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Corruption {
    /// The file does not exist.
    #[error("it is missing")]
    Missing,
    /// The magic number is wrong, so this is another kind of file.
    #[error("the magic number is wrong")]
    Magic,
    /// The data ends too early.
    #[error("it ends early: {found} bytes of {expected}")]
    Short {
        /// Number of bytes that are needed.
        expected: u64,
        /// Number of bytes that there are.
        found: u64,
    },
    /// A length or count is out of its bounds.
    #[error("a length is out of bounds")]
    Length,
    /// The checksum does not match the bytes.
    #[error("the checksum does not match")]
    Checksum,
    /// The checksum matches, but the content is not valid.
    #[error("the content is not valid")]
    Content,
    /// The data has a layout that this version does not know: a later version has written it.
    #[error("layout {found} is unknown")]
    Layout {
        /// Number of the layout.
        found: u8,
    },
    /// Batches of the journal are missing.
    #[error("batches {first} to {last} are missing")]
    BatchesMissing {
        /// Sequence number of the first missing batch.
        first: u64,
        /// Sequence number of the last missing batch.
        last: u64,
    },
    /// Entries of one shard are missing.
    #[error("entries after {after} are missing: the next one is {next}")]
    EntriesMissing {
        /// Index of the last entry before the gap.
        after: u64,
        /// Index of the first entry behind the gap.
        next: u64,
    },
}

/// Why stored data cannot be opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Another process, or another part of this one, uses the directory.
    #[error("data directory {path} is in use by another process")]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory belongs to another cluster.
    #[error("data directory {path} belongs to cluster {found}, not {expected}")]
    AnotherCluster {
        /// The data directory.
        path: PathBuf,
        /// Id of the cluster that was asked for.
        expected: String,
        /// Id of the cluster that the directory belongs to.
        found: String,
    },
    /// A later version has written the file.
    #[error("{path} has format version {found}; this program reads up to {supported}")]
    NewerVersion {
        /// The file that cannot be read.
        path: PathBuf,
        /// Its format version.
        found: u32,
        /// The latest version that this program reads.
        supported: u32,
    },
    /// The directory is new, and its disk has too little room to work in.
    #[error("data directory {path} has {free} bytes free; a first start needs at least {free_min}")]
    TooSmall {
        /// The data directory.
        path: PathBuf,
        /// Number of free bytes.
        free: u64,
        /// Number of bytes that a first start needs.
        free_min: u64,
    },
    /// The directory holds data, but no file says to which node it belongs.
    #[error("data directory {path} holds data but no identity file")]
    IdentityMissing {
        /// The data directory.
        path: PathBuf,
    },
    /// Files that the directory had are missing, as after an incomplete copy.
    #[error(
        "data directory {path} is incomplete: {missing} is missing{}{}",
        match missing.extension().is_some_and(|it| it == "seg") {
            true => " (its name may end in .in-journal-* instead)",
            false if missing.ends_with("contents") => " (if the journal is whole, create it empty)",
            false => "",
        },
        match others { 0 => String::new(), others => format!(", and {others} more") }
    )]
    Incomplete {
        /// The data directory.
        path: PathBuf,
        /// The first missing file.
        missing: PathBuf,
        /// Number of further missing files.
        others: usize,
    },
    /// A file is damaged.
    #[error("{path} is corrupt at byte {at}: {kind}")]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Offset of the damage.
        at: u64,
        /// What is wrong there.
        kind: Corruption,
    },
    /// The number of data shards that was asked for is out of bounds.
    #[error("{shards} data shards asked for; between 1 and {shards_max} are possible")]
    ShardsOutOfRange {
        /// The number that was asked for.
        shards: u32,
        /// Upper bound of the number.
        shards_max: u32,
    },
    /// The cluster cannot be founded with these settings.
    #[error("the cluster cannot be founded")]
    Founding {
        /// What is wrong with the settings.
        #[source]
        source: FoundingError,
    },
    /// The directory cannot be assigned to the cluster.
    #[error("cannot assign the data directory to the cluster")]
    Belong {
        /// The reason.
        #[source]
        source: BelongError,
    },
    /// A disk operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        action: Action,
        /// The error of the system.
        #[source]
        source: io::Error,
    },
}

/// An operation on a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Create a file or directory.
    Create,
    /// Open a file.
    Open,
    /// List a directory.
    List,
    /// Lock a file.
    Lock,
    /// Read data, a size or the free room.
    Read,
    /// Write to a file.
    Write,
    /// Sync a file or directory.
    Sync,
    /// Change the length of a file.
    Resize,
    /// Rename a file.
    Rename,
    /// Remove a file.
    Remove,
    /// Draw random numbers.
    Random,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Create => "create",
            Self::Open => "open",
            Self::List => "list",
            Self::Lock => "lock",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Resize => "resize",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::Random => "draw a random number for",
        })
    }
}

/// A disk operation failed, and it is unknown what is on the disk. The node has to stop and
/// recover.
#[derive(Debug, Error)]
#[error("cannot {action} {path}")]
pub struct DiskFailure {
    /// The file or directory.
    pub path: PathBuf,
    /// The operation that failed.
    pub action: Action,
    /// The error of the system.
    #[source]
    pub source: io::Error,
}

/// Called at most once, with the failure that ended a routine. The node has to stop then.
pub(crate) type OnFailure = Box<dyn FnOnce(DiskFailure) + Send>;

impl DiskFailure {
    /// True if the disk or a quota is full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(
            self.source.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        )
    }
}

impl From<DiskFailure> for OpenError {
    fn from(failure: DiskFailure) -> Self {
        let DiskFailure {
            path,
            action,
            source,
        } = failure;
        Self::Io {
            path,
            action,
            source,
        }
    }
}

/// Adds path and operation to an error of the system.
pub(crate) fn failed(action: Action, path: &Path) -> impl FnOnce(io::Error) -> DiskFailure {
    move |source| DiskFailure {
        path: path.into(),
        action,
        source,
    }
}

/// Why the journal refuses records.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AppendError {
    /// The journal has failed or was shut down. It is unknown which unacknowledged records are
    /// durable.
    #[error("the journal has stopped")]
    Stopped,
    /// A record is too large. The whole request was refused.
    #[error("a record of {bytes} bytes exceeds the journal's limit of {bytes_max}")]
    TooLarge {
        /// Size of the record.
        bytes: u64,
        /// Upper bound of a record.
        bytes_max: u64,
    },
}

/// Why bodies cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The message was discarded.
    #[error("offset {offset} of log {log} was discarded")]
    Discarded {
        /// The queue or partition.
        log: LogId,
        /// Offset of the message.
        offset: Offset,
    },
    /// There never was a message with this offset.
    #[error("offset {offset} of log {log} was never stored")]
    Missing {
        /// The queue or partition.
        log: LogId,
        /// The offset that was asked for.
        offset: Offset,
    },
    /// The stored data is damaged.
    #[error("{path} is corrupt at byte {at}: {kind}")]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Offset of the damage.
        at: u64,
        /// What is wrong there.
        kind: Corruption,
    },
    /// A disk operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The file that was accessed.
        path: PathBuf,
        /// The operation that failed.
        action: Action,
        /// The error of the system.
        #[source]
        source: io::Error,
    },
}

impl From<DiskFailure> for ReadError {
    fn from(failure: DiskFailure) -> Self {
        let DiskFailure {
            path,
            action,
            source,
        } = failure;
        Self::Io {
            path,
            action,
            source,
        }
    }
}

/// Why there is no new checkpoint. The previous one stays in force.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CheckpointError {
    /// The disk is full. A later attempt may succeed.
    #[error("no room on disk for {path}")]
    Full {
        /// The file that did not fit.
        path: PathBuf,
    },
    /// The checkpointer has failed or was shut down.
    #[error("the checkpointer has stopped")]
    Stopped,
}
