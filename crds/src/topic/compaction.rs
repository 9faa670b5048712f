//! The settings of a topic that keeps only the newest message of each key.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::Span;
use crate::rules::between;

/// When the older messages of a key are removed.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = lags_in_order())]
pub struct Compaction {
    /// How long a tombstone, a message without a payload, stays after the older messages of its key
    /// are removed; a duration. A reader that begins at the start has this long to get to the end.
    /// 0s to 10 years, default 24h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("0s", "87600h"))]
    pub tombstones: Option<Span>,
    /// A younger message neither is removed nor removes others; a duration. 0s to 10 years, default
    /// 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("0s", "87600h"))]
    pub min_lag: Option<Span>,
    /// A message removes the older ones of its key after this time, however few messages are new; a
    /// duration. 1s to 10 years, and at least `minLag`. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub max_lag: Option<Span>,
    /// A partition is compacted when this percentage of its bytes is new. A lower one needs less
    /// space and more reading. 0 to 100, default 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub dirty_percent: Option<u32>,
}

/// Rule: the least lag is not above the longest.
fn lags_in_order() -> kube::core::Rule {
    kube::core::Rule::new(
        "!has(self.minLag) || !has(self.maxLag) || duration(self.minLag) <= duration(self.maxLag)",
    )
    .message("must be at least minLag")
    .field_path(".maxLag")
}
