//! Status of a BrokerBackup: what would be lost now, and the records that the operator needs to
//! continue after a restart.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::status::{conditions, not_reconciled, unknown};

/// The observed state of a BrokerBackup.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerBackupStatus {
    /// `metadata.generation` of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// `Ready`, with reason and message: true if there is a backup, and nothing is in the way of
    /// the next one.
    #[serde(default = "not_reconciled")]
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,
    /// The columns of `kubectl get`.
    #[serde(default)]
    pub summary: BackupColumns,
    /// Id of the cluster that this status describes.
    #[serde(default, rename = "clusterID", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub cluster_id: Option<String>,
    /// The latest complete backup; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<FinishedBackup>,
    /// The latest attempt that failed; absent if a backup has succeeded since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<FailedBackup>,
    /// The backup in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<RunningBackup>,
    /// Time of the next backup or attempt; absent if none is planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_at: Option<Time>,
    /// The times of the schedule up to this one have their backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled_until: Option<Time>,
    /// The last value of the annotation `millrace.dev/backup-now` that has its backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub last_request: Option<String>,
    /// Hash of the versions of spec and Secret with which a broker could last use the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub bucket_checked: Option<String>,
}

/// The columns of `kubectl get`, as texts that are never empty.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupColumns {
    /// Moment of the latest backup, or `never`. What came later would be lost with the cluster.
    #[serde(default = "unknown")]
    #[schemars(length(max = 32))]
    pub moment: String,
    /// Bytes that the backup in progress, or else the latest one, has sent.
    #[serde(default = "unknown")]
    #[schemars(length(max = 32))]
    pub sent: String,
    /// Time of the next backup or attempt, `now` or `none`.
    #[serde(default = "unknown")]
    #[schemars(length(max = 32))]
    pub next: String,
}

/// A complete backup.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FinishedBackup {
    /// Its name in the bucket, `CLUSTER-ID/TIME`, for `spec.restore.backup` of a BrokerCluster.
    #[schemars(length(max = 256))]
    pub backup: String,
    /// URL of the bucket.
    #[schemars(length(max = 512))]
    pub url: String,
    /// It has everything that was acknowledged before this time.
    pub moment: Time,
    /// Time at which it was complete.
    pub finished_at: Time,
    /// Bytes that were sent for it.
    pub bytes_sent: i64,
    /// Its size in bytes, with what it shares with earlier backups.
    pub bytes: i64,
    /// The queues and topics that it lacks, because their only replica was away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub missing: Option<String>,
    /// Why older backups could not be deleted afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub prune_failure: Option<String>,
}

/// An attempt that failed.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedBackup {
    /// Time at which it failed.
    pub failed_at: Time,
    /// Why it failed.
    #[schemars(length(max = 1024))]
    pub message: String,
    /// Number of attempts that have failed since the last success.
    pub failures: i32,
}

/// A backup in progress.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunningBackup {
    /// `Cutting` (the shards agree on the moment), `Uploading` or `Pruning`.
    #[schemars(length(max = 64))]
    pub phase: String,
    /// Pod of the broker that uploads, or its node id if the pod is not known.
    #[schemars(length(max = 253))]
    pub broker: String,
    /// Time at which it began.
    pub started_at: Time,
    /// Bytes that were sent so far.
    pub bytes_sent: i64,
    /// Estimate of all bytes to send.
    pub bytes_to_send: i64,
}

impl Default for BrokerBackupStatus {
    fn default() -> Self {
        Self {
            observed_generation: None,
            conditions: not_reconciled(),
            summary: BackupColumns::default(),
            cluster_id: None,
            last_success: None,
            last_failure: None,
            running: None,
            next_at: None,
            scheduled_until: None,
            last_request: None,
            bucket_checked: None,
        }
    }
}

impl Default for BackupColumns {
    fn default() -> Self {
        Self {
            moment: unknown(),
            sent: unknown(),
            next: unknown(),
        }
    }
}
