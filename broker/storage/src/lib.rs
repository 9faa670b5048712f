//! Disk access, journal, segments, checkpoints and recovery.
//!
//! The data directory of a node (`DataDir`) holds one journal for all shards (`Journal`) and, for
//! each shard, a checkpoint (`Checkpoint`) and the message bodies that it lists (`Store`). A node
//! starts in this order: it opens the directory, then the journal. For each shard it loads the
//! checkpoint, opens the store with the checkpoint's manifest, applies the journal's records behind
//! the checkpoint's index, and releases the records that the checkpoint covers. The crate uses
//! plain threads and no async runtime.

mod checkpoint;
mod checkpointer;
mod data_dir;
mod disk;
mod envelope;
mod error;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
#[cfg(test)]
mod golden_tests;
mod incarnation;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod inspect;
mod journal;
mod links;
#[cfg(test)]
mod node_tests;
mod range_set;
pub mod records;
mod routine;
mod scrubber;
mod signal;
mod size;
mod snapshot;
mod store;
#[cfg(test)]
mod testing;
mod times;

pub use checkpoint::{Checkpoint, Covered, Manifest};
pub use checkpointer::{
    CheckpointDone, Checkpointer, CheckpointerHandle, EncodeSnapshot, ReserveOptions,
};
pub use data_dir::{
    BelongError, Cluster, DataDir, Expect, RESTORE_TEXT_BYTES_MAX, Random, Reached, RecoveryOrder,
    RestoreRecord,
};
pub use disk::{Area, CountedDisk, Disk, DiskFile, Lock, OpenMode, RealDisk, Traffic};
#[cfg(any(test, feature = "test-util"))]
pub use disk::{Crash, Fault, FaultyDisk, MemoryDisk, Operation};
pub use error::{
    Action, AppendError, CheckpointError, Corruption, DiskFailure, OpenError, ReadError,
};
pub use incarnation::{Claim, Draft, Objection, OwnIncarnation, PeerIncarnations};
pub use journal::{
    Appended, Damage, Installed, JOURNAL_RECORD_BYTES_MAX, Journal, JournalHandle, JournalOptions,
    JournalRecord, JournalStats, NextFile, ReadOnlyJournal, RecordKind, Recovery, Room,
    ShardRecovery, SyncTimes, TornTail, Wanted,
};
pub use links::LinkOptions;
pub use millrace_types::CLUSTER_ID_BYTES_MAX;
pub use routine::{Next, Routine, Starter, drive};
pub use scrubber::{
    Damaged, Finding, OnDamage, SCRUB_BYTES_PER_SECOND_DEFAULT, ScrubStats, Scrubber,
    ScrubberHandle, Stores,
};
pub use signal::Signal;
pub use snapshot::{Export, Import, ImportError, Offer, Staged, complete_install};
pub use store::backup::{
    BuildError, CutExport, CutRead, FrameChunk, FrozenCut, LiveOffsets, LogOutline, LogRange,
    ShardBuilder, ShardCheck, ShardOutline,
};
pub use store::{
    BlockCache, Cleanup, Limits, PackedBatch, Pressure, Reclaim, Store, StoreStats, StoredRecord,
    Stretch,
};
pub use times::{Times, TimesSeen};
