//! Why a backup cannot be made, found, read or pruned.

use millrace_types::{FEATURE_LEVEL, Refusal};

use crate::{BACKUP_FORMAT, BucketError};

/// Characters of a user's text that an error repeats.
const QUOTED_CHARS_MAX: usize = 220;

/// Why a call failed. A `key` is relative to the bucket's prefix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The bucket refused a request or did not answer.
    #[error(transparent)]
    Bucket(BucketError),
    /// An object of the backup does not exist.
    #[error("the object {key} is missing")]
    Missing {
        /// The object.
        key: String,
    },
    /// An object of the backup was cut or altered.
    #[error("the object {key} is damaged: {cause}")]
    Damaged {
        /// The object.
        key: String,
        /// Description of the damage.
        cause: String,
    },
    /// A later version has written the backup.
    #[error(
        "{key} has format {found}, and this version reads formats up to {BACKUP_FORMAT}; use a \
         later version"
    )]
    LaterFormat {
        /// The manifest.
        key: String,
        /// Its format.
        found: u32,
    },
    /// The cluster had a feature level that this version does not know.
    #[error(
        "the backup {name} has feature level {found}, and this version knows levels up to \
         {FEATURE_LEVEL}; use a later version"
    )]
    LaterLevel {
        /// The backup.
        name: String,
        /// Its feature level.
        found: u32,
    },
    /// The text names no backup in any bucket.
    #[error(
        "{0:?} is not the name of a backup; write latest, CLUSTER-ID/latest, TIME or \
         CLUSTER-ID/TIME, with a TIME such as 20260301T040002.117Z"
    )]
    BadName(String),
    /// The text is not a cluster's id.
    #[error("{0:?} is not the id of a cluster")]
    BadCluster(String),
    /// The bucket has no such backup.
    #[error("{url} has no backup {wanted}: there is no object {key}")]
    NotFound {
        /// The bucket.
        url: String,
        /// What was asked for.
        wanted: String,
        /// The manifest that was looked for; `*` stands for any cluster or time.
        key: String,
    },
    /// The name fits backups of several clusters.
    #[error(
        "{url} has backups of several clusters ({}); write CLUSTER-ID/{wanted}",
        clusters.join(", ")
    )]
    Ambiguous {
        /// The bucket.
        url: String,
        /// What was asked for.
        wanted: String,
        /// The clusters, as they are written in names.
        clusters: Vec<String>,
    },
    /// Clusters that were founded apart have used the same id.
    #[error(
        "{url} has backups of different clusters with one id; name one, such as {}",
        latest.join(" or ")
    )]
    SharedId {
        /// The bucket.
        url: String,
        /// The latest backup of each.
        latest: Vec<String>,
    },
    /// The backup has no shard with this number.
    #[error("the backup has no shard {0}")]
    NoShard(u32),
    /// The cluster did not agree on a moment, or a shard's messages could not be read.
    #[error("{}", .0.message)]
    Cluster(Refusal),
    /// An object would be larger than readers accept.
    #[error("the object {key} would have {bytes} bytes, and at most {bytes_max} are possible")]
    TooLarge {
        /// The object.
        key: String,
        /// Its size.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The backup was not complete by its deadline.
    #[error("the backup was not complete after {seconds} s, and was given up")]
    TimedOut {
        /// Its timeout.
        seconds: u64,
    },
    /// The backup was cancelled before its manifest.
    #[error("the backup was cancelled")]
    Cancelled,
    /// Something has deleted the marker that protects a running backup from pruning.
    #[error(
        "the backup was given up, because its marker {key} was deleted; check the clock of the \
         machine that prunes"
    )]
    Unprotected {
        /// The marker.
        key: String,
    },
    /// The process is stopping, or has failed at something that is not the bucket's fault.
    #[error("{0}")]
    Internal(String),
}

impl BackupError {
    /// True if an object is missing or damaged, so that trying again will not help.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Damaged { .. })
    }

    /// True if the error says nothing about the object, because it could not be fetched just now.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Bucket(BucketError::Unavailable(_)) | Self::Internal(_)
        )
    }

    pub(crate) fn damaged(key: &str, cause: impl Into<String>) -> Self {
        let (key, cause) = (key.to_owned(), cause.into());
        Self::Damaged { key, cause }
    }

    pub(crate) fn altered(key: &str) -> Self {
        Self::damaged(key, "its checksum is wrong")
    }

    pub(crate) fn bad_name(text: &str) -> Self {
        Self::BadName(text.chars().take(QUOTED_CHARS_MAX).collect())
    }

    pub(crate) fn bad_cluster(text: &str) -> Self {
        Self::BadCluster(text.chars().take(QUOTED_CHARS_MAX).collect())
    }
}

impl From<BucketError> for BackupError {
    fn from(error: BucketError) -> Self {
        match error {
            BucketError::Missing(key) => Self::Missing { key },
            other => Self::Bucket(other),
        }
    }
}
