//! The messages of a topic, as numbers in its status.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::status::unknown;

/// The messages of the topic at the last query of the brokers. Each number is a quantity rounded
/// down to two digits, such as `1.2k` or `35Mi`, or `unknown`. The brokers' metrics have exact
/// numbers.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicContent {
    /// Number of messages in all partitions.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub messages: String,
    /// Bytes of the topic's messages.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub bytes: String,
    /// Number of messages that the consumer group furthest behind has yet to read; `none` if no
    /// group reads the topic.
    #[serde(default = "unknown")]
    #[schemars(length(max = 16))]
    pub lag: String,
}

impl Default for TopicContent {
    fn default() -> Self {
        Self {
            messages: unknown(),
            bytes: unknown(),
            lag: unknown(),
        }
    }
}
