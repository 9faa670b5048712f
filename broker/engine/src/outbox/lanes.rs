//! The routed messages of an outbox, in one lane for each target. A lane numbers its messages one
//! after the other, so that they travel in batches. It exists only while it has messages; the next
//! lane to the same target begins above all numbers that any lane has given.

use alloc::vec::Vec;

use millrace_types::{LogId, Offset};
use serde::{Deserialize, Serialize};

use super::LaneTarget;
use crate::chunks::{ChunkSet, Chunks};
use crate::outcome::Effect;
use crate::shard::Changes;

/// A session that adds to a lane with this many messages may not publish until the lane is shorter.
pub const LANE_MESSAGES_MAX: u64 = 100_000;
/// The same for the bytes of a lane.
pub const LANE_BYTES_MAX: u64 = 256 << 20;

/// A message in a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneMessage {
    /// Its number in the lane.
    pub number: u64,
    /// Its offset among the shard's held bodies.
    pub body: Offset,
    /// Size of the body.
    pub bytes: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lanes {
    /// One past the highest number that a lane has given.
    end: u64,
    lanes: Chunks<LogId, TargetLane>,
    /// Body and size, by target and number.
    messages: Chunks<(LogId, u64), (Offset, u32)>,
    bytes: u64,
    /// Full lanes, with the hashes of the sessions that have added to them.
    held_back: ChunkSet<(LogId, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TargetLane {
    target: LaneTarget,
    next: u64,
    messages: u64,
    bytes: u64,
}

impl Lanes {
    pub(super) fn messages(&self) -> u64 {
        self.messages.len() as u64
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn adds_up(&self) -> bool {
        let (mut messages, mut bytes) = (0, 0);
        for (log, lane) in self.lanes.iter() {
            let own = self.of(*log).fold((0, 0), |(count, sum), it| {
                (count + 1, sum + u64::from(it.bytes))
            });
            if own != (lane.messages, lane.bytes) || lane.next > self.end {
                return false;
            }
            (messages, bytes) = (messages + own.0, bytes + own.1);
        }
        (messages, bytes) == (self.messages(), self.bytes)
    }

    pub(super) fn ends(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.lanes.iter().map(|(log, lane)| (*log, lane.next))
    }

    pub(super) fn bodies(&self) -> impl Iterator<Item = Offset> {
        self.messages.values().map(|(body, _)| *body)
    }

    pub(super) fn first(&self, log: LogId, max: usize) -> Option<(LaneTarget, Vec<LaneMessage>)> {
        let target = self.lanes.get(&log)?.target;
        Some((target, self.of(log).take(max).collect()))
    }

    pub(super) fn bytes_of(&self, log: LogId) -> u64 {
        self.lanes.get(&log).map_or(0, |lane| lane.bytes)
    }

    pub(super) fn messages_of(&self, log: LogId) -> u64 {
        self.lanes.get(&log).map_or(0, |lane| lane.messages)
    }

    pub(super) fn end_of(&self, log: LogId) -> Option<u64> {
        self.lanes.get(&log).map(|lane| lane.next)
    }

    pub(super) fn is_full(&self, log: LogId) -> bool {
        let lane = self.lanes.get(&log);
        lane.is_some_and(|it| it.messages >= LANE_MESSAGES_MAX || it.bytes >= LANE_BYTES_MAX)
    }

    pub(super) fn hold_back(&mut self, log: LogId, session: u64) {
        self.held_back.add((log, session));
    }

    /// True if a session has added to a lane that is still full. Few lanes can be full at a time.
    pub(super) fn holds_back(&self, session: impl FnOnce() -> u64) -> bool {
        let Some((first, _)) = self.held_back.first_key() else {
            return false;
        };
        let next = |log: &LogId| {
            let mut later = self.held_back.after(Some((*log, u64::MAX)));
            later.next().map(|((log, _), ())| *log)
        };
        let session = session();
        core::iter::successors(Some(first), next)
            .any(|log| self.held_back.contains_key(&(log, session)))
    }

    /// Adds a message. A new lane begins at `floor` or higher.
    pub(super) fn push(
        &mut self,
        target: LaneTarget,
        (body, bytes): (Offset, u32),
        floor: u64,
        changes: &mut Changes,
    ) {
        let log = target.lane();
        let mut lane = self.lanes.get(&log).copied().unwrap_or_else(|| {
            changes.effects.push(Effect::OutboxDue { lane: Some(log) });
            TargetLane {
                target,
                next: self.end.max(floor),
                messages: 0,
                bytes: 0,
            }
        });
        let place = (log, lane.next);
        self.messages.insert(place, (body, bytes));
        lane.next = lane.next.saturating_add(1);
        lane.messages += 1;
        lane.bytes += u64::from(bytes);
        self.bytes += u64::from(bytes);
        self.end = self.end.max(lane.next);
        self.lanes.insert(log, lane);
    }

    /// Removes the messages of a lane below a number, and returns their bodies.
    pub(super) fn remove(&mut self, log: LogId, end: u64) -> Vec<Offset> {
        let gone: Vec<LaneMessage> = self.of(log).take_while(|it| it.number < end).collect();
        let bytes: u64 = gone.iter().map(|it| u64::from(it.bytes)).sum();
        for message in &gone {
            self.messages.remove(&(log, message.number));
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        if let Some(lane) = self.lanes.get_mut(&log) {
            lane.messages = lane.messages.saturating_sub(gone.len() as u64);
            lane.bytes = lane.bytes.saturating_sub(bytes);
            if lane.messages == 0 {
                self.lanes.remove(&log);
            }
        }
        if !self.is_full(log) {
            let later = self.held_back.from((log, 0)).map(|(key, ())| *key);
            let freed: Vec<(LogId, u64)> = later.take_while(|(of, _)| *of == log).collect();
            for key in &freed {
                self.held_back.remove(key);
            }
        }
        gone.iter().map(|it| it.body).collect()
    }

    /// Makes the present lanes go on at `floor` or higher.
    pub(super) fn skip_to(&mut self, floor: u64) {
        for (_, lane) in self.lanes.iter_mut() {
            lane.next = lane.next.max(floor);
            self.end = self.end.max(lane.next);
        }
    }

    pub(super) fn of(&self, log: LogId) -> impl Iterator<Item = LaneMessage> {
        self.since(log, 0)
    }

    pub(super) fn since(&self, log: LogId, from: u64) -> impl Iterator<Item = LaneMessage> {
        let later = self.messages.from((log, from));
        let own = later.take_while(move |((of, _), _)| *of == log);
        own.map(|(&(_, number), &(body, bytes))| LaneMessage {
            number,
            body,
            bytes,
        })
    }
}
