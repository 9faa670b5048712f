//! Sends numbered messages to a queue or partition, which refuses the numbers that it has passed
//! for their source. So a step can be repeated by any leader, and nothing arrives twice.

use bytes::Bytes;
use millrace_engine::Way;
use millrace_engine::command::{BatchHeader, Command, Dedup, DedupId, ProducedTimes};
use millrace_engine::outbox::{LaneTarget, TargetKind};
use millrace_engine::outcome::Outcome;
use millrace_storage::records::{framed_bytes, push_record};
use millrace_types::{
    BATCH_MESSAGES_MAX, Count, DedupKey, ErrorCode, LogId, Refusal, ShardId, Wall,
};

use super::{PumpEnd, Pumps};
use crate::base::options::STEP_BYTES_MAX;
use crate::shards::core::Core;

/// The number of the first message that a target does not have, and the reason.
pub(super) type PumpHalt = (u64, PumpEnd);

/// What a target has to know about a published message.
pub(super) struct MessageFacts {
    pub(super) number: u64,
    pub(super) dedup_id: Option<DedupKey>,
    pub(super) produced: Option<Wall>,
}

/// Sends records with ascending numbers, in batches of consecutive numbers that fit into the room
/// of the target. Without room a single one is tried, because the target may have it already.
/// `ages_ms` has the present age of each message, or is empty.
pub(super) async fn send(
    pumps: &Pumps,
    target: LaneTarget,
    source: LogId,
    mut messages: &[(u64, Bytes)],
    facts: &[MessageFacts],
    ages_ms: &[u32],
) -> Result<(), PumpHalt> {
    // A message that is a duplicate has to begin a batch.
    let mut duplicate = None;
    let began = pumps.host.now();
    while let Some(&(first, _)) = messages.first() {
        let room = room(pumps, target, source).await;
        let (messages_max, bytes_max) = room.map_err(|it| (first, PumpEnd::refused(&it)))?;
        let (mut records, mut count): (_, Count) = (Vec::new(), 0);
        for (number, record) in messages {
            let bytes = (records.len() + framed_bytes(record.len())) as u64;
            let fits = *number == first + u64::from(count)
                && duplicate != Some(*number)
                && u64::from(count) < messages_max.min(BATCH_MESSAGES_MAX.into())
                && bytes <= bytes_max.min(STEP_BYTES_MAX);
            if !fits && count > 0 {
                break;
            }
            push_record(&mut records, record);
            count += 1;
        }
        pumps.wait_for_room(target.home).await;
        let place = (target.home, target.log);
        let records = records.into_boxed_slice().into();
        let mut batch = header(target.kind, first, count, facts);
        let ages_ms = ages_ms.iter().rev().take(messages.len()).rev();
        // The wait for disk space has no limit, and the messages grow older during it.
        let waited = pumps.host.now().saturating_duration_since(began);
        let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        let ages_ms = ages_ms.map(|it| it.saturating_add(waited_ms));
        batch.ages_ms = ages_ms.take(count as usize).collect();
        let outcome = propose(pumps, place, source, (first, batch, records)).await;
        let next = match outcome.map_err(|why| (first, why))? {
            Outcome::Cursor(number) => {
                duplicate = Some(number.get());
                continue;
            }
            Outcome::Numbered(next) => next,
            _ => first + u64::from(count),
        };
        if next <= first {
            let text = "the letters were recalled from their target".to_owned();
            return Err((first, PumpEnd::Full(text)));
        }
        messages = &messages[messages.partition_point(|(number, _)| *number < next)..];
    }
    Ok(())
}

/// Proposes one batch. Returns one past the number of the last message that has arrived.
pub(super) async fn accept(
    core: &Core,
    place: (ShardId, LogId),
    source: LogId,
    (number, count, records): (u64, Count, Bytes),
) -> Result<u64, PumpEnd> {
    let batch = header(TargetKind::DeadLetters, number, count, &[]);
    match propose(core, place, source, (number, batch, records)).await? {
        // Some messages had arrived before a restart. The next step sends the others.
        Outcome::Numbered(next) => Ok(next),
        _ => Ok(number + u64::from(count)),
    }
}

/// The header of a batch without its size. The shard of the target adds the marks.
fn header(kind: TargetKind, first: u64, count: Count, facts: &[MessageFacts]) -> BatchHeader {
    let own = facts.iter().filter_map(|it| {
        let at = Count::try_from(it.number.checked_sub(first)?).ok()?;
        (at < count).then_some((at, it))
    });
    let times = own.clone().filter_map(|(_, it)| it.produced);
    let is_partial = times.clone().count() < count as usize;
    let latest = times.max().filter(|_| kind == TargetKind::Partition);
    BatchHeader {
        count,
        produced: latest.map(|latest| ProducedTimes { latest, is_partial }),
        dedup_ids: own
            .filter_map(|(at, it)| Some((at, it.dedup_id?)))
            .collect(),
        ..BatchHeader::default()
    }
}

async fn propose(
    core: &Core,
    (home, target): (ShardId, LogId),
    source: LogId,
    (number, mut batch, records): (u64, BatchHeader, Bytes),
) -> Result<Outcome, PumpEnd> {
    let count = batch.count;
    batch.bytes = records.len() as u64;
    let command = Command::AcceptDead {
        queue: target,
        source,
        number,
        batch,
    };
    match core.order(home, command, records).await {
        Ok(outcome) => {
            if matches!(outcome, Outcome::Appended(_)) && Way::of_source(source) == Way::DeadLetter
            {
                core.figures.dead_lettered_messages.add(u64::from(count));
            }
            Ok(outcome)
        }
        Err(refusal) => Err(match refusal.code {
            ErrorCode::QueueFull
            | ErrorCode::Paused
            | ErrorCode::Orphaned
            | ErrorCode::NoSuchQueue => PumpEnd::Full(refusal.message),
            // The target has too many dedup ids for now.
            ErrorCode::LimitReached if refusal.retry_after_ms.is_some() => {
                PumpEnd::Full(refusal.message)
            }
            _ => PumpEnd::refused(&refusal),
        }),
    }
}

/// The dedup id of a message for a target that records no numbers. The source repeats none below
/// `floor`. Its id is longer than a client's may be, so no client can take its numbers.
pub(super) fn dedup(source: LogId, number: u64, floor: u64) -> Dedup {
    dedup_of(source, "", number, floor)
}

/// The same for a part of the source's messages that has a floor of its own.
pub(super) fn dedup_of(source: LogId, part: &str, number: u64, floor: u64) -> Dedup {
    let mut producer = source.get().to_be_bytes().repeat(9);
    producer.extend_from_slice(part.as_bytes());
    let id = DedupId::of_batch(&producer, number, floor);
    Dedup { id, age_ms: 0 }
}

/// The messages and bytes that a target takes now.
async fn room(core: &Core, target: LaneTarget, source: LogId) -> Result<(u64, u64), Refusal> {
    if target.kind == TargetKind::Partition {
        return Ok((u64::MAX, u64::MAX));
    }
    let room = core.room(target.home, target.log, Way::of_source(source));
    Ok(room
        .await?
        .map_or((0, 0), |room| (room.messages, room.bytes)))
}
