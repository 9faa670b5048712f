//! Refusals for requests of clients that this node cannot carry out.

use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};

use super::options::RETRY_AFTER_MS;

/// A shard cannot serve the call at the moment, and the caller may repeat it soon.
pub(crate) fn not_yet(why: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::ShardUnavailable, why).retry_after_millis(RETRY_AFTER_MS)
}

/// A call was not answered in time, and its outcome is unknown.
pub(crate) fn unanswered() -> Refusal {
    let text = "no answer came in the time that a call may take";
    not_yet(text).unknown()
}

/// The node takes no new work.
pub(crate) fn draining() -> Refusal {
    Refusal::new(ErrorCode::Draining, "the node is going down").retry_after_millis(DRAIN_RETRY_MS)
}

/// About the time that a restart takes.
pub(crate) const DRAIN_RETRY_MS: u64 = 1_000;

/// The refusal of a call that only the leader of a shard answers. `leader` is `None` if no leader
/// is known.
pub(crate) fn not_leader(shard: ShardId, leader: Option<NodeId>) -> Refusal {
    let message = match leader {
        Some(leader) => format!("node {leader} leads shard {shard}"),
        None => format!("shard {shard} has no leader at the moment"),
    };
    let refusal = Refusal::new(ErrorCode::NotLeader, message)
        .with("shard", shard.to_string())
        .retry_after_millis(RETRY_AFTER_MS);
    match leader {
        // The id is decimal, because nodes and clients of every version read it so.
        Some(leader) => refusal.with("leader", leader.get().to_string()),
        None => refusal,
    }
}

/// A shard is damaged and does not serve.
pub(crate) fn quarantined(shard: ShardId, damage: &str) -> Refusal {
    let text = format!("shard {shard} is quarantined: {damage}");
    Refusal::new(ErrorCode::ShardUnavailable, text).with("shard", shard.to_string())
}
