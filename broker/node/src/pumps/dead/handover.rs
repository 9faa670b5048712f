//! Moves the dead letters that a full queue cannot take into its lane in the outbox of their shard.
//! There they hold up no other target, and outlive the queue in which they died.
//!
//! The target first refuses these numbers for good and says which it has, so no letter arrives on
//! both ways. A leader that finds its letters refused like this hands them over too.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::Command;
use millrace_engine::outbox::{
    HandOver, LaneShare, LaneTarget, OUTBOX_LEVEL, OutboxChange, TargetKind,
};
use millrace_storage::records::push_record;
use millrace_types::{LogId, ShardId};

use super::super::numbered::{self, PumpHalt};
use super::super::{PumpEnd, Pumps};
use super::{Outbox, order, recall};
use crate::node::Node;

/// The letters that one queue lacks, with their numbers.
pub(super) struct Lacking {
    target: LaneTarget,
    letters: Vec<(u64, Bytes)>,
}

/// Sends letters to a queue, and returns those that have to go into its lane.
pub(super) async fn offer(
    node: &Node,
    (home, log): (ShardId, LogId),
    outbox: &Outbox,
    mut letters: Vec<(u64, Bytes)>,
) -> Result<Option<Lacking>, PumpHalt> {
    let (Some(&(first, _)), Some(&(last, _))) = (letters.first(), letters.last()) else {
        return Ok(None);
    };
    let (kind, is_evacuating) = (TargetKind::DeadLetters, outbox.is_evacuating);
    let target = LaneTarget { log, home, kind };
    let lane = node.ask(outbox.shard, move |shard: &Shard| {
        let (all, lane) = (shard.outbox(), target.lane());
        let has_room = !all.is_crowded() && (is_evacuating || !all.is_lane_full(lane));
        (all.has_arrived(lane, u64::MAX), has_room)
    });
    let (is_empty, has_room) = lane.await.map_err(|it| (first, PumpEnd::refused(&it)))?;
    let sent = match is_empty {
        true => numbered::send(node, target, outbox.source, &letters, &[]).await,
        // The letters must not overtake those in the lane.
        false => Err((first, PumpEnd::StillFull)),
    };
    let Err((missing, why)) = sent else {
        return Ok(None);
    };
    let is_full = matches!(why, PumpEnd::Full(_) | PumpEnd::StillFull);
    if !(is_full && has_room && node.has_level(OUTBOX_LEVEL)) {
        return Err((missing, why));
    }
    let arrived = recall(node, (home, log), outbox.source, last + 1).await;
    let arrived = arrived.map_err(|it| (missing, it))?.ok_or((missing, why))?;
    letters.retain(|(number, _)| *number >= arrived);
    Ok(Some(Lacking { target, letters }))
}

/// Removes the letters below `end` from their queue. Those in `dropped` had no target.
pub(super) async fn confirm(
    node: &Node,
    outbox: &Outbox,
    end: u64,
    dropped: Vec<u64>,
    lacking: Vec<Lacking>,
) -> Result<(), PumpEnd> {
    let (shard, queue, first) = (outbox.shard, outbox.source, outbox.first);
    let (mut body, mut sizes, mut shares) = (Vec::new(), Vec::new(), Vec::new());
    let mut stored = BTreeMap::new();
    for Lacking { target, letters } in lacking {
        let letters = letters.into_iter().filter(|(number, _)| *number < end);
        let positions = Vec::from_iter(letters.map(|(number, record)| {
            *stored.entry(number).or_insert_with(|| {
                push_record(&mut body, &record);
                sizes.push(u32::try_from(record.len()).expect("a record is bounded"));
                u16::try_from(sizes.len() - 1).expect("a step is bounded")
            })
        }));
        shares.push(LaneShare { target, positions });
    }
    if sizes.is_empty() {
        let number = end;
        let command = match dropped.is_empty() {
            true => Command::ConfirmDead { queue, number },
            false => Command::ConfirmRouted {
                queue,
                number,
                dropped,
            },
        };
        return order(node, shard, command).await.map(drop);
    }
    let change = OutboxChange::HandOver(HandOver {
        queue,
        first,
        end,
        dropped,
        sizes,
        shares,
    });
    Pumps::wait_for_room(node, shard).await;
    let started = node.start(shard, change.into(), body.into_boxed_slice().into());
    started
        .answer()
        .await
        .map(drop)
        .map_err(|it| PumpEnd::refused(&it))
}
