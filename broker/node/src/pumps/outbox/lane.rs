//! Sends the messages of one lane to their queue or partition, as dead letters travel.

use std::sync::Arc;

use millrace_engine::Shard;
use millrace_engine::outbox::{OutboxChange, TargetKind};
use millrace_types::{LogId, ShardId};

use super::super::{Job, PumpEnd, STEP_MESSAGES_MAX, numbered};
use super::{confirm, read, read_records, refused};
use crate::catalogue::view::CatalogueView;
use crate::node::Node;

/// Sends the first messages of a lane, and removes those that have arrived.
pub(super) async fn step(node: &Arc<Node>, shard: ShardId, log: LogId) -> Result<(), PumpEnd> {
    let first = move |shard: &Shard| shard.outbox().lane(log, STEP_MESSAGES_MAX);
    let lane = node.ask(shard, first).await.map_err(refused)?;
    let (target, waiting) = lane.ok_or(PumpEnd::CaughtUp)?;
    let (Some(first), Some(last)) = (waiting.first(), waiting.last()) else {
        return Err(PumpEnd::CaughtUp);
    };
    if is_removed(node, target.log).await? {
        let end = last.number + 1;
        return confirm(node, shard, OutboxChange::Arrived { log, end }).await;
    }
    let bodies = Vec::from_iter(waiting.iter().map(|it| (it.body, it.bytes))).into_iter();
    let records = if target.kind == TargetKind::DeadLetters {
        read_records(node, shard, bodies).await?
    } else {
        let messages = read(node, shard, bodies).await?;
        messages.into_iter().map(|it| it.record).collect()
    };
    let records = Vec::from_iter(waiting.iter().map(|it| it.number).zip(records));
    let lane = Some(log);
    node.pumps
        .expect_room(target.log, Job::Outbox { shard, lane });
    let sent = numbered::send(node, target, target.source(shard), &records).await;
    let end = match &sent {
        Ok(()) => records.last().map_or(0, |(number, _)| number + 1),
        Err((missing, _)) => *missing,
    };
    if end > first.number {
        confirm(node, shard, OutboxChange::Arrived { log, end }).await?;
    }
    sent.map_err(|(_, ended)| ended)
}

/// True if a target is gone for good. An earlier leader may have routed by a newer catalogue than
/// this node has, so only the current one can tell.
async fn is_removed(node: &Node, log: LogId) -> Result<bool, PumpEnd> {
    let lacks = |view: &CatalogueView| view.topology().map(|it| !it.has_log(log));
    if lacks(&node.catalogue.view.borrow()) == Ok(false) {
        return Ok(false);
    }
    let view = node.current_view().await.map_err(refused)?;
    lacks(&view).map_err(refused)
}
