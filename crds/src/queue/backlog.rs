//! The messages of a queue, as numbers in its status.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::status::unknown;

/// The messages of the queue at the last query of the brokers. Each number is a quantity rounded
/// down to two digits, such as `1.2k` or `35Mi`, or `unknown`. The brokers' metrics have exact
/// numbers.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueBacklog {
    /// Messages that can be delivered now.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub ready: String,
    /// Messages that consumers have received and not yet acknowledged.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub in_flight: String,
    /// Messages that failed and wait for their next delivery, or are parked.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub delayed: String,
    /// Messages that failed and hold back their keys, with `delivery.onFailure: Park`, until
    /// `millrace retry` or `millrace cancel`.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub parked: String,
    /// Messages that were rejected or failed too often, and are in the queue's own dead-letter
    /// queue or on their way to another one.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub dead_lettered: String,
    /// Bytes of the queue's messages, without those in its dead-letter queue.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub bytes: String,
    /// Age of the oldest message, as a lower bound: `0s`, `1m`, `10m`, `1h`, `6h`, `24h`, `168h` or
    /// `720h`; `none` if the queue is empty.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub oldest: String,
    /// Number of connected consumers.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub consumers: String,
}

impl Default for QueueBacklog {
    fn default() -> Self {
        Self {
            ready: unknown(),
            in_flight: unknown(),
            delayed: unknown(),
            parked: unknown(),
            dead_lettered: unknown(),
            bytes: unknown(),
            oldest: unknown(),
            consumers: unknown(),
        }
    }
}
