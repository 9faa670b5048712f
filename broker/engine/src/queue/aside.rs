//! Messages that were never delivered and cannot be delivered simply in order of offset: they have
//! a priority, a due time or an expiry of their own, or wait for another message with their key.

use alloc::boxed::Box;
use core::ops::RangeInclusive;

use millrace_types::{Offset, PATTERNS_LEVEL, PRIORITY_MAX, RULES_LEVEL};
use serde::{Deserialize, Serialize};

use super::calendar::Calendar;
use super::runs::Runs;
use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::codec::fields::{Numbered, Parts, numbered};
use crate::marks::OrderKey;
use crate::rules::PRIORITIES_MAX;

/// The place of a priority in the order of delivery: the lowest comes first. Priorities above
/// `PRIORITY_MAX` have negative ranks, so that stored ranks keep their meaning.
pub(super) type Rank = i8;

/// The rank of messages without a priority.
pub(super) const LAST: Rank = PRIORITY_MAX.cast_signed();

pub(super) const fn rank(priority: u8) -> Rank {
    LAST.saturating_sub_unsigned(priority)
}

/// The place at which a message with a due time of its own has joined its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Place {
    /// The end of the due messages then: the message comes after all lower offsets of its key.
    pub(super) before: Offset,
    /// Orders the messages of a key that joined at the same end.
    pub(super) turn: u64,
}

/// The messages of one queue that are set aside. A message is in one of `waiting`, `delayed`,
/// `blocked` and `joined`, and may have an expiry besides.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Aside {
    /// Offsets in the range of plain messages whose messages are not plain. They stay here after
    /// their messages were delivered.
    pub(super) skipped: Runs<()>,
    /// Messages that are ready for delivery.
    pub(super) waiting: Runs<Rank>,
    /// Messages that are not due yet.
    pub(super) delayed: Calendar,
    /// Expiry times of all messages that are neither settled nor dead.
    pub(super) expiries: Calendar,
    /// Messages that came while an earlier one with their key was not settled.
    pub(super) blocked: Runs<OrderKey>,
    /// Messages with a key whose own due time has come, and that were not delivered yet.
    pub(super) joined: Chunks<Offset, Place>,
    /// Messages in `delayed` that have their place in their key and wait only for the delay of an
    /// ordered queue, with the time at which they entered.
    pub(super) in_line: Calendar,
    /// The own due times of messages in line. They count if the queue's delay is shortened.
    pub(super) own_due: Calendar,
    /// Expiry times of the messages that are overdue, which are not in `expiries`.
    pub(super) overdue: Calendar,
    /// Due times of the messages that were delayed and have become due.
    pub(super) ripened: Calendar,
}

numbered! { struct Aside {
    1: skipped since PATTERNS_LEVEL,
    2: waiting since PATTERNS_LEVEL,
    3: delayed since PATTERNS_LEVEL,
    4: expiries since PATTERNS_LEVEL,
    5: blocked since PATTERNS_LEVEL,
    20: joined since RULES_LEVEL,
    21: in_line since RULES_LEVEL,
    22: own_due since RULES_LEVEL,
    40: overdue since RULES_LEVEL,
    41: ripened since RULES_LEVEL,
} }

/// `None` while no message is set aside, so that most queues take only a pointer for this.
impl Numbered for Option<Box<Aside>> {
    fn write(&self, to: &mut Parts) {
        if let Some(aside) = self {
            Aside::write(aside, to);
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        Aside::read(self.get_or_insert_default(), bytes)
    }
}

impl Aside {
    pub(super) fn is_empty(&self) -> bool {
        let times = self.expiries.len() + self.overdue.len() + self.ripened.len();
        self.skipped.len() + times + self.len() == 0
    }

    /// Number of messages that are set aside: ready with a priority, not due yet, or blocked by
    /// their key.
    pub(super) fn len(&self) -> u64 {
        self.waiting.len() + self.delayed.len() + self.blocked.len() + self.joined.len() as u64
    }

    /// Offsets of all messages that are set aside, ready or not.
    pub(super) fn offsets(&self) -> impl Iterator<Item = Offset> {
        let ready = self.waiting.offsets().chain(self.delayed.offsets());
        let keyed = self.blocked.offsets().chain(self.joined.keys().copied());
        ready.chain(keyed)
    }

    /// The ranks in which messages may be waiting.
    pub(super) fn ranks(&self) -> RangeInclusive<Rank> {
        self.waiting.first().map_or(LAST, |(rank, _)| rank)..=LAST
    }

    /// Removes a message that is waiting, and returns its priority.
    pub(super) fn take_waiting(&mut self, offset: Offset) -> Option<u8> {
        let rank = self.ranks().find(|rank| self.waiting.take(*rank, offset))?;
        Some(LAST.abs_diff(rank))
    }

    /// The lowest offset that is ready for delivery, whatever its priority.
    pub(super) fn oldest_waiting(&self) -> Option<Offset> {
        self.ranks()
            .filter_map(|rank| self.waiting.first_in(rank))
            .min()
    }

    /// Checks a state read from disk, and computes what is not stored.
    pub(super) fn restore(&mut self, end: Offset) -> Result<(), DecodeError> {
        self.skipped.restore(end)?;
        self.waiting.restore(end)?;
        self.delayed.restore(end)?;
        self.expiries.restore(end)?;
        self.blocked.restore(end)?;
        self.in_line.restore(end)?;
        self.own_due.restore(end)?;
        self.overdue.restore(end)?;
        self.ripened.restore(end)?;
        let known = rank(PRIORITIES_MAX)..=LAST;
        if !self.waiting.firsts().all(|(rank, _)| known.contains(&rank)) {
            return Err(DecodeError::Inconsistent("a priority is too high"));
        }
        Ok(())
    }
}
