//! Carries the wills and QoS 2 messages in a shard's outbox to their exchanges.

use std::sync::Arc;

use millrace_types::{LogId, ShardId};

use super::PumpEnd;
use crate::node::Node;

/// Runs until the unrouted messages, or those of one lane, have left the outbox.
pub(super) async fn run(_node: &Arc<Node>, _shard: ShardId, _lane: Option<LogId>) -> PumpEnd {
    PumpEnd::Away("the outbox cannot be passed on yet".into())
}
