//! What is left of a deleted queue: the dead letters that have not reached their target. They keep
//! their numbers and the queue's log id, so they travel as before and arrive once. No time ends
//! them.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{Address, DELETED_OUTBOX_LEVEL, LogId, Offset, Wall};
use serde::{Deserialize, Serialize};

use super::Queue;
use crate::catalogue::DeadRoute;
use crate::chunks::Chunks;
use crate::codec::fields::Needs;
use crate::outcome::{DeadLetter, DeathCause};

/// Where a deleted queue had declared that its dead letters go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxTarget {
    /// The dead-letter queue, or `DeadRoute::to`.
    pub address: Address,
    /// `None` for a dead-letter queue.
    pub route: Option<DeadRoute>,
    /// True if the target was not declared when the queue was deleted.
    pub was_missing: bool,
    /// For a route by subject: the encoded `TopologyObject`, which names the allowed streams.
    pub declaration: Bytes,
    /// False if a resource or topology file had declared the queue.
    pub is_from_client: bool,
}

/// The outbox of a deleted queue. It is never empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeletedQueue {
    address: Address,
    target: Arc<OutboxTarget>,
    /// The log to which the letters may have been sent.
    sent_to: Option<LogId>,
    /// Number of the first letter.
    first: u64,
    /// By position, without gaps.
    letters: Chunks<u64, KeptLetter>,
    bytes: u64,
    deleted_at: Wall,
    moved_at: Wall,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KeptLetter {
    offset: Offset,
    bytes: u64,
    attempts: u32,
    acquired: u32,
    first_delivered: Option<Wall>,
    cause: DeathCause,
    note: String,
    died_at: Wall,
}

impl Queue {
    /// The outbox that outlives the queue; `None` if it would be empty.
    pub(crate) fn to_deleted(&self, to: &OutboxTarget, now: Wall) -> Option<DeletedQueue> {
        let dead = self
            .dead_letters(self.outbox.first(), usize::MAX)
            .into_iter();
        let dead = dead.map(|it| self.keep(it.offset, it.cause, it.note, it.died_at));
        let overdue = self.overdue_letters();
        let overdue = overdue.map(|at| self.keep(at, DeathCause::Expired, String::new(), now));
        let (mut letters, mut bytes) = (Chunks::new(), 0);
        for (place, letter) in (0..).zip(dead.chain(overdue)) {
            bytes += letter.bytes;
            letters.insert(place, letter);
        }
        (!letters.is_empty()).then(|| DeletedQueue {
            address: self.address.clone(),
            target: Arc::new(to.clone()),
            sent_to: self.outbox.target(),
            first: self.outbox.first(),
            letters,
            bytes,
            deleted_at: now,
            moved_at: now,
        })
    }

    /// Number of the messages that `to_deleted` keeps.
    pub(crate) fn letters_to_keep(&self) -> u64 {
        (self.outbox.len() + self.overdue_letters().count()) as u64
    }

    /// The messages that would have become dead letters before the queue's time without use ran
    /// out, had the broker not waited for its clock to be proven.
    fn overdue_letters(&self) -> impl Iterator<Item = Offset> {
        let is_wanted = self.is_abandoned && self.spec.rules.buries_expired;
        let count = if is_wanted { self.ledger.overdue() } else { 0 };
        let offsets = self.unsettled(Offset::default()).map(|it| it.offset);
        let held = offsets.filter(|offset| self.ledger.is_held(*offset));
        held.take(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn keep(&self, offset: Offset, cause: DeathCause, note: String, died_at: Wall) -> KeptLetter {
        let exception = self.ledger.exception(offset);
        KeptLetter {
            offset,
            bytes: self.ledger.spans().weight(offset),
            attempts: exception.map_or(0, |it| it.attempts),
            acquired: exception.map_or(0, |it| it.acquired),
            first_delivered: exception.and_then(super::ledger::Exception::first_delivered),
            cause,
            note,
            died_at,
        }
    }
}

impl DeletedQueue {
    /// What commands and calls about deleted queues need.
    pub const NEEDS: Needs = Needs {
        level: DELETED_OUTBOX_LEVEL,
        field: "the outbox of a deleted queue",
    };

    /// The address that the queue had. Another queue may have it by now.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Where the letters go.
    #[must_use]
    pub const fn target(&self) -> &Arc<OutboxTarget> {
        &self.target
    }

    /// As `Queue::dead_letter_target`.
    #[must_use]
    pub const fn sent_to(&self) -> Option<LogId> {
        self.sent_to
    }

    /// Number of the first letter.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.first
    }

    /// One past the number of the last letter.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.messages())
    }

    /// Number of letters.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.letters.len() as u64
    }

    /// Size of the letters.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// When the shard removed the queue.
    #[must_use]
    pub const fn deleted_at(&self) -> Wall {
        self.deleted_at
    }

    /// When a letter last left, or else when the queue was removed.
    #[must_use]
    pub const fn moved_at(&self) -> Wall {
        self.moved_at
    }

    /// The first letters, up to `max`.
    #[must_use]
    pub fn letters(&self, max: usize) -> Vec<DeadLetter> {
        let numbered = self.letters.values().take(max).zip(self.first..);
        let letter = |(it, number): (&KeptLetter, u64)| DeadLetter {
            number,
            offset: it.offset,
            attempts: it.attempts,
            acquired: it.acquired,
            first_delivered: it.first_delivered,
            cause: it.cause,
            note: it.note.clone(),
            died_at: it.died_at,
        };
        numbered.map(letter).collect()
    }

    /// The offsets of the bodies, in ascending order.
    pub(crate) fn bodies(&self) -> Vec<Offset> {
        let mut offsets = Vec::from_iter(self.letters.values().map(|it| it.offset));
        offsets.sort_unstable();
        offsets
    }

    /// Removes the letters below a number, and returns the offsets of their bodies.
    pub(crate) fn confirm(&mut self, number: u64, now: Wall) -> Vec<Offset> {
        let mut gone = Vec::new();
        while self.first < number
            && let Some(place) = self.letters.first_key()
            && let Some(letter) = self.letters.remove(&place)
        {
            (self.first, self.moved_at) = (self.first + 1, now);
            self.bytes = self.bytes.saturating_sub(letter.bytes);
            gone.push(letter.offset);
        }
        gone
    }

    /// Gives all letters new numbers, which were never sent, and binds them to another log.
    pub(crate) fn redirect(&mut self, to: LogId) {
        (self.first, self.sent_to) = (self.end(), Some(to));
    }

    /// As `Queue::begin_anew`.
    pub(crate) fn begin_anew(&mut self, number: u64) {
        self.first = self.end().max(number);
    }
}
