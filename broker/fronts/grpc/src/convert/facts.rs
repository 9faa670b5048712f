//! Encodes quotas and the answer to `Bind`. Pure.

use millrace_cluster::{BindReport, NamespaceUse, encoded_warnings};
use millrace_proto::v1;

/// Encodes the limits of a namespace and what it uses.
pub(crate) fn quotas(one: NamespaceUse) -> v1::NamespaceQuotas {
    let level = |used, limit| Some(v1::QuotaLevel { used, limit });
    let limits = one.limits;
    v1::NamespaceQuotas {
        namespace: one.namespace,
        bytes: level(one.bytes, limits.bytes),
        messages_per_second: level(one.messages_per_second, limits.messages_per_second),
        connections: level(one.connections, limits.connections),
    }
}

/// Encodes the answer to `Bind`.
pub(crate) fn bound(report: BindReport) -> v1::BindResponse {
    let replays = report.replays.into_iter().map(|replay| v1::Replay {
        queue: replay.queue.to_string(),
        topic: replay.topic.to_string(),
        messages: replay.messages,
    });
    v1::BindResponse {
        warnings: encoded_warnings(report.warnings),
        replays: replays.collect(),
    }
}
