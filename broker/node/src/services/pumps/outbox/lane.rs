//! Sends the messages of one lane to their queue or partition, as dead letters travel.

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::balance::Fate;
use millrace_engine::command::DedupId;
use millrace_engine::outbox::{LaneTarget, OutboxChange, TargetKind};
use millrace_engine::{Shard, Way};
use millrace_proto::v1;
use millrace_types::{BALANCE_LEVEL, LogId, ShardId};
use prost::Message as _;

use super::{confirm, read_records, refused, undecodable};
use crate::base::marks::produced_time;
use crate::base::options::STEP_MESSAGES_MAX;
use crate::services::commits::copies::COMMITTED;
use crate::services::live::message::LiveMessage;
use crate::services::pumps::dead::Marker;
use crate::services::pumps::deleted::LetterWait;
use crate::services::pumps::numbered::{self, MessageFacts};
use crate::services::pumps::{PumpEnd, Pumps};
use crate::shards::core::Core;
use crate::shards::hooks::Job;
use crate::view::catalogue_view::CatalogueView;

/// Sends the first messages of a lane, and removes those that have arrived.
pub(super) async fn step(pumps: &Arc<Pumps>, shard: ShardId, log: LogId) -> Result<(), PumpEnd> {
    let first = move |shard: &Shard| shard.outbox().lane(log, STEP_MESSAGES_MAX);
    let lane = pumps.ask(shard, first).await.map_err(refused)?;
    let (target, waiting) = lane.ok_or(PumpEnd::CaughtUp)?;
    let (Some(first), Some(last)) = (waiting.first(), waiting.last()) else {
        return Err(PumpEnd::CaughtUp);
    };
    if is_removed(pumps, target.log).await? {
        let (end, fate) = (last.number + 1, Fate::TargetDeleted);
        let change = match pumps.has_level(BALANCE_LEVEL) {
            true => OutboxChange::Discard { log, end, fate },
            false => OutboxChange::Arrived { log, end },
        };
        return confirm(pumps, shard, change).await;
    }
    let bodies = Vec::from_iter(waiting.iter().map(|it| (it.body, it.bytes))).into_iter();
    let lane = Some(log);
    let job = Job::Outbox { shard, lane };
    pumps.note_arrived(job, first.number);
    pumps.expect_room(target.log, job);
    if is_still_full(pumps, job, target, first.bytes).await {
        return Err(PumpEnd::StillFull);
    }
    let records = read_records(pumps, shard, bodies).await?;
    let mut records = Vec::from_iter(waiting.iter().map(|it| it.number).zip(records));
    let facts = match target.kind {
        TargetKind::DeadLetters => {
            if let Some(marker) = records.first().and_then(|it| Marker::decode(&it.1)) {
                let end = first.number + 1 + marker.recall(pumps, target).await?;
                return confirm(pumps, shard, OutboxChange::Arrived { log, end }).await;
            }
            let marker = records
                .iter()
                .position(|it| Marker::decode(&it.1).is_some());
            records.truncate(marker.unwrap_or(usize::MAX));
            Vec::new()
        }
        TargetKind::Queue | TargetKind::Partition => {
            unpack(&mut records).ok_or_else(undecodable)?
        }
    };
    let sent = numbered::send(pumps, target, target.source(shard), &records, &facts).await;
    let end = match &sent {
        Ok(()) => records.last().map_or(0, |(number, _)| number + 1),
        Err((missing, _)) => *missing,
    };
    if end > first.number {
        pumps.note_arrived(job, end);
        confirm(pumps, shard, OutboxChange::Arrived { log, end }).await?;
    }
    sent.map_err(|(_, ended)| ended)
}

/// True if the queue that has refused the first dead letter has no room for it yet. Each further
/// try would cost an entry in the log of its shard. Copies do try again, because their refusals are
/// what tells the queue's health status that they wait.
async fn is_still_full(pumps: &Pumps, job: Job, target: LaneTarget, bytes: u32) -> bool {
    if target.kind != TargetKind::DeadLetters || pumps.wait_of(job) != LetterWait::TargetFull {
        return false;
    }
    let way = Way::of_source(target.source(job.shard()));
    let room = pumps
        .room(target.home, target.log, way)
        .await
        .ok()
        .flatten();
    room.is_some_and(|it| it.awaited && (it.messages == 0 || it.bytes < bytes.into()))
}

/// Replaces held bodies by their encoded messages. Returns the facts of those from commits.
fn unpack(records: &mut [(u64, Bytes)]) -> Option<Vec<MessageFacts>> {
    let mut facts = Vec::new();
    for (number, record) in records {
        if record.first() != Some(&COMMITTED) {
            *record = LiveMessage::decode(record.clone())?.record;
            continue;
        }
        *record = record.slice(1..);
        let message = v1::Message::decode(record.clone()).ok()?;
        let dedup_id = Some(&message.dedup_id).filter(|id| !id.is_empty());
        facts.push(MessageFacts {
            number: *number,
            dedup_id: dedup_id.map(|id| DedupId::of_message(id).key()),
            produced: message.produced_at.as_ref().map(produced_time),
        });
    }
    Some(facts)
}

/// True if a target is gone for good. An earlier leader may have routed by a newer catalogue than
/// this node has, so only the current one can tell.
async fn is_removed(core: &Core, log: LogId) -> Result<bool, PumpEnd> {
    let lacks = |view: &CatalogueView| view.topology().map(|it| !it.has_log(log));
    if lacks(&core.catalogue.view.borrow()) == Ok(false) {
        return Ok(false);
    }
    let view = core.current_view().await.map_err(refused)?;
    lacks(&view).map_err(refused)
}
