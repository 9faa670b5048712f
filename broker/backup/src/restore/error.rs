//! Why a backup is not restored.

use std::fmt::Display;

use millrace_storage::{BelongError, BuildError, DiskFailure};
use millrace_types::ShardId;

use crate::{BackupError, BucketError};

/// Why a restore has failed. After none of these does the directory serve a part of the backup.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be found or read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The directory has the data of the cluster with this id.
    #[error("the data directory has the data of cluster {0}; a restore needs an empty one")]
    Occupied(String),
    /// The new cluster would write its backups among those of its original.
    #[error("the backup is of cluster {0}; the new cluster needs another --cluster-id, or none")]
    SameCluster(String),
    /// The options describe no cluster.
    #[error("{0}")]
    Options(String),
    /// The backup does not fit on the disk.
    #[error("the backup needs {needed} bytes of disk space with the reserve, and {free} are free")]
    TooLarge {
        /// Estimate of the shards that are still to be written, and the reserve.
        needed: u64,
        /// Free space of the disk.
        free: u64,
    },
    /// The objects of a shard have the right checksums, and do not make up a shard.
    #[error("shard {shard} of the backup is not valid: {cause}")]
    Invalid {
        /// Id of the shard in the backup.
        shard: ShardId,
        /// Description of the fault.
        cause: String,
    },
    /// The data directory refuses a step.
    #[error(transparent)]
    Directory(#[from] BelongError),
    /// The disk has failed.
    #[error(transparent)]
    Disk(#[from] DiskFailure),
}

impl RestoreError {
    /// True if the bucket did not answer, so that another attempt may well succeed.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Backup(BackupError::Bucket(BucketError::Unavailable(_)))
        )
    }

    /// Checks that a disk has the room that a restore needs.
    ///
    /// # Errors
    /// [`Self::TooLarge`].
    pub const fn check_room(needed: u64, free: u64) -> Result<(), Self> {
        if needed > free {
            return Err(Self::TooLarge { needed, free });
        }
        Ok(())
    }

    pub(super) fn invalid(shard: ShardId, cause: impl Display) -> Self {
        let cause = cause.to_string();
        Self::Invalid { shard, cause }
    }

    pub(super) fn of_shard(shard: ShardId, error: BuildError) -> Self {
        match error {
            BuildError::Disk(failure) => Self::Disk(failure),
            other => Self::invalid(shard, other),
        }
    }
}
