//! The brokers' verdict on a queue or topic, in its status.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Whether messages move as they should, as `millrace list` says it. It does not affect the
/// condition `Ready`, which is about the declaration.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VerdictStatus {
    /// One word such as `KeepsUp`, `Idle` or `NobodyConsumes`; `Unknown` if the brokers do not say.
    #[serde(default = "unknown")]
    #[schemars(length(max = 64))]
    pub name: String,
    /// `Good`, `Neutral`, `Warning`, `Bad` or `Unknown`.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub severity: String,
    /// The reason for the health status, with the figures at `observedAt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub evidence: Option<String>,
    /// Time at which the health status began, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// Time at which the brokers gave this evidence. Figures that change in it cause no update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_at: Option<Time>,
}

fn unknown() -> String {
    "Unknown".to_owned()
}

impl Default for VerdictStatus {
    fn default() -> Self {
        Self {
            name: unknown(),
            severity: unknown(),
            evidence: None,
            since: None,
            observed_at: None,
        }
    }
}
