//! Status of the shared subscriptions of MQTT, whose queues have no resource.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Number of shared subscriptions that status lists by name.
pub const SHARED_NAMED_MAX: usize = 10;

/// The backlog of the shared subscriptions of MQTT. Each number is a quantity rounded down to two
/// digits, such as `1.2k`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedSubscriptionsStatus {
    /// Messages that can be delivered now, in all shared subscriptions.
    #[schemars(length(max = 16))]
    pub backlog: String,
    /// The 10 subscriptions with the largest backlog, the largest first. Those without a backlog
    /// are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SHARED_NAMED_MAX))]
    pub largest: Vec<SharedSubscriptionStatus>,
}

/// A shared subscription with a backlog.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedSubscriptionStatus {
    /// Address of its queue: `queue/NAMESPACE/share:NAME:PATTERN`.
    #[schemars(length(max = 1024))]
    pub address: String,
    /// Messages that can be delivered now.
    #[schemars(length(max = 16))]
    pub backlog: String,
}
