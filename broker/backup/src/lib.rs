//! Backups: their format, increments, pruning, verification and restore.
//!
//! A backup that is listed is whole: its manifest is written last and deleted first. Nothing that
//! is read from a bucket is trusted. The crate has no runtime, clock or chance of its own, but gets
//! them from a [`Host`]. `docs/internals/backup-format.md` describes the format and its reasons.

mod backup;
mod bucket;
mod download;
mod error;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod hosted;
mod layout;
mod lineage;
mod listing;
mod manifest;
mod marker;
#[cfg(any(test, feature = "test-util"))]
mod memory_bucket;
mod name;
mod object;
mod pack;
mod pack_list;
mod plan;
mod probe;
mod progress;
mod provenance;
mod prune;
mod restore;
mod scrub;
mod shard_index;
mod source;
mod take;
#[cfg(any(test, feature = "test-util"))]
mod testing;
#[cfg(test)]
mod tests;
mod upload;
mod verify;

pub use backup::Backup;
pub use bucket::{Bucket, BucketCall, BucketError, ListedObject};
pub use error::BackupError;
pub use listing::{Listed, choose, clusters, is_unused, list};
pub use manifest::{BACKUP_FORMAT, BackupManifest, ShardManifest};
#[cfg(any(test, feature = "test-util"))]
pub use memory_bucket::{BucketFate, BucketOperation, BucketTraffic, MemoryBucket};
pub use millrace_host::{Host, SystemHost};
pub use name::BackupName;
pub use object::ObjectFacts;
pub use probe::probe;
pub use progress::{Progress, ProgressSnapshot, Stage};
pub use provenance::Provenance;
pub use prune::{PruneMode, PruneOptions, PruneScope, Pruned, prune};
pub use restore::{
    Expiring, RestoreError, RestoreForecast, RestoreOptions, RestoreProgress, catalogue_of,
    forecast, restore_into,
};
pub use source::{ShardSource, Source};
pub use take::{BACKUP_TIMEOUT_MAX, TakeOptions, Taken, Taking};
pub use verify::{Verified, Verifier, verify};
