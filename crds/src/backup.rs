//! BrokerBackup: backups of one cluster to a bucket, once or on a schedule.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]
#![expect(
    clippy::duplicated_attributes,
    reason = "several printer columns have the same type"
)]

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::cluster::{TIME_ZONE_FORM, cron_schedule};
use crate::common::CLUSTER_PATTERN;
use crate::rules::{between, bytes_from, form};
use crate::{BucketRef, Size, Span};

mod status;

pub use status::{BackupColumns, BrokerBackupStatus, FailedBackup, FinishedBackup, RunningBackup};

/// Annotation of a BrokerBackup that asks for a backup now. Each new value asks for one.
pub const BACKUP_REQUEST: &str = "millrace.dev/backup-now";

/// The desired state of a BrokerBackup.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "millrace.dev",
    version = "v1alpha1",
    kind = "BrokerBackup",
    plural = "brokerbackups",
    namespaced,
    doc = "Backups of a cluster to a bucket, once or on a schedule.",
    status = "BrokerBackupStatus",
    derive = "PartialEq",
    shortname = "brb",
    category = "millrace",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster.name"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(
        name = "Moment",
        type_ = "string",
        json_path = ".status.summary.moment"
    ),
    printcolumn(name = "Sent", type_ = "string", json_path = ".status.summary.sent"),
    printcolumn(name = "Next", type_ = "string", json_path = ".status.summary.next"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    printcolumn(
        name = "To",
        type_ = "string",
        json_path = ".spec.to.url",
        priority = "1"
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].message"#,
        priority = "1"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct BrokerBackupSpec {
    /// The BrokerCluster to back up, with the queues and topics of all namespaces that use it.
    pub cluster: LocalClusterRef,
    /// Where the backups go. Deleting this resource deletes none of them.
    pub to: BucketRef,
    /// When backups are taken after the first, which is taken at once. As in a CronJob: minute,
    /// hour, day of the month, month, day of the week. A time that was missed is made up once.
    /// Default: only the first backup is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 6, max = 100))]
    #[x_kube(validation = cron_schedule())]
    pub schedule: Option<String>,
    /// Time zone of the schedule, such as `Europe/Berlin`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(validation = form(
        TIME_ZONE_FORM,
        "must be a name of the time zone database like Europe/Berlin",
    ))]
    pub time_zone: Option<String>,
    /// Whether backups are only taken on request, by a new value of the annotation
    /// `millrace.dev/backup-now`. One that runs is completed. Default: false.
    #[serde(default)]
    pub suspend: bool,
    /// Which backups stay in the bucket. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<Keep>,
    /// A backup that takes longer fails, and is tried again. A duration, 1m to 168h, default 6h.
    #[serde(default = "timeout")]
    #[x_kube(validation = between("1m", "168h"))]
    pub timeout: Span,
    /// Upper bound for the upload, as a quantity (`50Mi`). At least 64Ki. Default: no bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("64Ki"))]
    pub max_bytes_per_second: Option<Size>,
    /// Messages are sent again before the object that has them is this old. A duration, 1h to
    /// 87600h. Default: 336h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1h", "87600h"))]
    pub max_pack_age: Option<Span>,
}

/// A BrokerCluster in the same namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalClusterRef {
    /// Name of a BrokerCluster in this namespace.
    #[schemars(length(min = 1, max = 52), regex(pattern = CLUSTER_PATTERN))]
    pub name: String,
}

/// Which backups stay in the bucket.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Keep {
    /// After each success, all but so many of this resource's backups at `to.url` are deleted.
    /// 1 to 1000.
    #[schemars(range(min = 1, max = 1000))]
    pub last: u32,
}

fn timeout() -> Span {
    Span::new("6h")
}
