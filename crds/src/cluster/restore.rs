//! The backup that a new cluster begins with, and how far its restore is.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use kube::core::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::BucketRef;
use crate::rules::form;

/// Pattern of the choice of a backup: one or two names.
const CHOICE_FORM: &str = "^[A-Za-z0-9][A-Za-z0-9._:-]*(/[A-Za-z0-9][A-Za-z0-9._:-]*)?$";

/// The backup that a new cluster begins with.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = empty_only_for_latest())]
pub struct Restore {
    /// Where the backups are, as in `spec.to` of the BrokerBackup that took them.
    pub from: BucketRef,
    /// Which backup: `latest`, `TIME`, `CLUSTER-ID/latest` or `CLUSTER-ID/TIME`. Among clusters
    /// that were restored one from the other, `latest` is of the last. Default: latest.
    #[serde(default = "latest")]
    #[schemars(length(min = 1, max = 256))]
    #[x_kube(validation = form(
        CHOICE_FORM,
        "must be latest, CLUSTER-ID/latest, or a name like those of `millrace backup list`",
    ))]
    pub backup: String,
    /// What happens if `from.url` can be listed and is empty: `Fail` waits for a backup, and
    /// `StartEmpty` founds an empty cluster. Default: Fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_missing: Option<IfMissing>,
    /// Whether the cluster begins with deliveries, expiry and retention stopped. Set it to false to
    /// let them go on, which cannot be taken back. Default: false.
    #[serde(default)]
    pub hold: bool,
}

/// What a new cluster does if there is no backup.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IfMissing {
    /// It waits for one.
    Fail,
    /// It begins empty.
    StartEmpty,
}

/// The restore that a cluster begins or began with.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// `Restoring`; `Restored`; `StartedEmpty`, if there was no backup; or `Ignored`, if the
    /// cluster was founded without `spec.restore`.
    #[schemars(length(max = 64))]
    pub state: String,
    /// URL of the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub url: Option<String>,
    /// Name of the backup, `CLUSTER-ID/TIME`. Absent until a broker has chosen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub backup: Option<String>,
    /// The backup has everything that was acknowledged before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<Time>,
    /// While restoring: bytes that were downloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_done: Option<i64>,
    /// While restoring: all bytes to download.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<i64>,
    /// Why the last attempt failed. The broker tries again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub failure: Option<String>,
    /// Whether deliveries, expiry and retention are stopped. Absent until the brokers serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<bool>,
}

/// Rule: a backup that is asked for by name has to exist.
fn empty_only_for_latest() -> Rule {
    Rule::new(
        "!has(self.ifMissing) || self.ifMissing == 'Fail' || \
         !has(self.backup) || self.backup == 'latest'",
    )
    .message("StartEmpty needs backup: latest")
    .field_path(".ifMissing")
}

fn latest() -> String {
    "latest".to_owned()
}
