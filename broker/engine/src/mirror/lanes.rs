//! Copies of the messages that wait in the source's outboxes for a queue or partition that takes
//! none. They stay beside the target's mirror, and join a lane of this shard when that is promoted.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Address, LogId, Offset, ShardId, Wall};
use serde::{Deserialize, Serialize};

use crate::balance::{Fate, Intake};
use crate::chunks::Chunks;
use crate::held::HeldBodies;
use crate::limits::PURGED_MAX;
use crate::outbox::{LaneTarget, Outbox};
use crate::outcome::Outcome;
use crate::shard::Changes;

/// A lane in one shard of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LaneKey {
    /// In the cluster that holds this value.
    pub target: LaneTarget,
    /// The source's shard whose outbox has the lane.
    pub shard: ShardId,
    /// As `SourceMark::life`, of that shard.
    pub life: u64,
}

/// What waits in a lane, or what the receiver has copied of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneFacts {
    /// The lane.
    pub key: LaneKey,
    /// At the source, all messages below these numbers have left the lane.
    pub numbers: Range<u64>,
    /// Number of messages.
    pub messages: u64,
}

/// Changes the copies of a lane. It can be repeated; the outcome `Cursor` asks for that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneStep {
    /// The lane.
    pub key: LaneKey,
    /// The copies below this number are removed.
    pub first: u64,
    /// Number and size of each record in the entry's data, in ascending order.
    pub messages: Vec<(u64, u32)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LaneCopies(BTreeMap<LaneKey, CopiedLane>);

/// Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CopiedLane {
    /// The target's address, for the balance.
    owner: Address,
    /// Body and size, by the number at the source.
    waiting: Chunks<u64, (Offset, u32)>,
}

impl LaneCopies {
    pub(crate) fn facts(&self) -> impl Iterator<Item = LaneFacts> {
        self.0.iter().filter_map(|(key, it)| {
            Some(LaneFacts {
                key: *key,
                numbers: it.waiting.first_key()?..it.waiting.last_key()?.saturating_add(1),
                messages: it.waiting.len() as u64,
            })
        })
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = (&Address, u64)> {
        self.0
            .values()
            .map(|it| (&it.owner, it.waiting.len() as u64))
    }

    pub(crate) fn bodies(&self) -> impl Iterator<Item = Offset> {
        let waiting = self.0.values().flat_map(|it| it.waiting.values());
        waiting.map(|(body, _)| *body)
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = LogId> {
        self.0.keys().map(|it| it.target.log)
    }

    pub(crate) fn follow(
        &mut self,
        step: &LaneStep,
        owner: &Address,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) -> Outcome {
        let mut lane = self.0.remove(&step.key).unwrap_or_else(|| CopiedLane {
            owner: owner.clone(),
            waiting: Chunks::new(),
        });
        let first = held.append(step.messages.iter().map(|it| it.1), changes);
        for (at, &(number, bytes)) in (0..).zip(&step.messages) {
            if lane.waiting.last_key().is_none_or(|last| last < number) {
                held.hold(first.plus(at));
                lane.waiting.insert(number, (first.plus(at), bytes));
                changes.enter(lane.owner.namespace(), Intake::Mirrored, 1);
            }
        }
        held.drop_unheld(first..held.end(), changes);
        let numbers = lane.waiting.keys().copied();
        let gone = Vec::from_iter(numbers.take_while(|it| *it < step.first).take(PURGED_MAX));
        for (body, _) in gone.iter().filter_map(|it| lane.waiting.remove(it)) {
            held.release(body, changes);
        }
        changes.leave(&lane.owner, Fate::LeftAtSource, gone.len() as u64);
        if !lane.waiting.is_empty() {
            self.0.insert(step.key, lane);
        }
        match gone.len() < PURGED_MAX {
            true => Outcome::Done,
            false => Outcome::Cursor(Offset::default()),
        }
    }

    /// Moves the copies for a log into the outbox, all at once, since promotions are rare.
    pub(crate) fn release(
        &mut self,
        log: LogId,
        outbox: &mut Outbox,
        wall: Wall,
        changes: &mut Changes,
    ) {
        self.0.retain(|key, lane| {
            if key.target.log != log {
                return true;
            }
            for message in lane.waiting.values() {
                outbox.adopt(key.target, &lane.owner, *message, wall, changes);
            }
            changes.leave(&lane.owner, Fate::Forwarded, lane.waiting.len() as u64);
            false
        });
    }
}
