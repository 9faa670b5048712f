//! How messages leave a queue. `free` and `free_run` alone remove them, and count why. Messages
//! that no consumer holds can expire, be displaced by newer ones, or be purged or cancelled.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, Refusal, Stamp, mutant};

use super::Queue;
use super::ledger::DeliveryState;
use crate::balance::Fate;
use crate::command::{Change, LeaseId, PurgeExtras};
use crate::limits::PURGED_MAX;
use crate::outcome::{DeathCause, Outcome};
use crate::refusal;
use crate::rules::{Overflow, Paused};
use crate::semantics::Semantics;
use crate::spec::DeadLetters;

impl Queue {
    /// Removes a message for good: a touched one, or one that `Ledger::pull` has returned.
    pub(super) fn free(&mut self, offset: Offset, fate: Fate) {
        self.ledger.discard(offset);
        self.notes().settled.push(offset);
        self.count(fate, 1);
    }

    /// Frees the bodies of neighbours that the ledger has discarded together.
    pub(super) fn free_run(&mut self, offsets: Range<Offset>, fate: Fate) {
        self.count(fate, offsets.start.until(offsets.end));
        self.notes().removed.push(offsets);
    }

    fn count(&mut self, fate: Fate, messages: u64) {
        if self.semantics == Semantics::Current {
            self.removed.add(fate.exit(), messages);
        }
        let is_miscounted = mutant!(AckMiscounted) && fate == Fate::Acknowledged;
        let fate = if is_miscounted { Fate::Cancelled } else { fate };
        let left = &mut self.notes().left;
        match left.iter_mut().find(|it| it.0 == fate) {
            Some((_, sum)) => *sum += messages,
            None => left.push((fate, messages)),
        }
    }

    pub(crate) fn manage(&mut self, change: &Change, stamp: Stamp) -> Outcome {
        // A planned promotion waits for messages that a pause keeps out.
        let helps_to_drain = matches!(change, Change::Arrived { .. } | Change::TakeBack { .. })
            || (matches!(change, Change::Pause(_)) && !self.is_resting());
        if !helps_to_drain && let Err(refusal) = self.check_writable() {
            return Outcome::Refused(refusal);
        }
        match change {
            Change::Send { to, offsets } => self.send(*to, offsets, stamp),
            Change::Arrived { to, number } => self.arrived_at(*to, *number),
            Change::TakeBack { to, arrived } => self.take_back(*to, *arrived, stamp),
            Change::Purge => Outcome::Numbered(self.purge()),
            Change::Retry { offset } => self.retry(*offset, stamp.elapsed),
            Change::Pause(paused) => self.pause(*paused),
            Change::Cancel { offset } => match self.cancel(*offset) {
                Ok(()) => Outcome::Done,
                Err(refusal) => Outcome::Refused(refusal),
            },
        }
    }

    fn pause(&mut self, paused: Paused) -> Outcome {
        if self.frozen {
            return Outcome::Refused(refusal::orphaned(&self.address));
        }
        self.paused = paused;
        self.reopen();
        Outcome::Done
    }

    /// Wakes everything that waited for the queue to accept or deliver messages, because a pause
    /// may have ended.
    pub(super) fn reopen(&mut self) {
        let is_open = !self.paused().stops_publishing();
        let notes = self.notes();
        notes.reopened |= is_open;
        notes.woken = true;
    }

    /// Removes all messages that no consumer holds, and returns how many. The next entries continue
    /// if there are many that were delivered before.
    fn purge(&mut self) -> u64 {
        let stays = self.ledger.leased().saturating_add(self.ledger.dying());
        let gone = self.ledger.unsettled().saturating_sub(stays);
        let before = self.ledger.unsettled();
        // These ranges have gaps, so their lengths are not the number of messages.
        let mut untouched = self.ledger.discard_untouched();
        self.count(Fate::Purged, before - self.ledger.unsettled());
        self.notes().removed.append(&mut untouched);
        self.purging = Some(self.ledger.end());
        self.go_on_purging();
        gone
    }

    /// Purges the queue, and removes the things that a plain purge spares.
    pub(crate) fn purge_with(&mut self, also: &PurgeExtras) -> u64 {
        let leases = self.ledger.leases().filter(|_| also.in_flight);
        let leases: Vec<_> = leases
            .map(|(at, e, lease)| (at, e.acquired, lease))
            .collect();
        for &(offset, acquired, lease) in &leases {
            self.end_lease(offset, lease);
            let lost = self.notes().lost.entry(lease.owner).or_default();
            lost.push(LeaseId { offset, acquired });
            self.free(offset, Fate::Purged);
        }
        if also.dedup_ids {
            self.seen.forget_messages();
        }
        for (partition, end) in &also.copies_below {
            if let Some(cursor) = self.cursors.get_mut(partition) {
                *cursor = (*cursor).max(*end);
            }
        }
        self.purge().saturating_add(leases.len() as u64)
    }

    /// Continues a purge, up to the limit of one entry.
    pub(super) fn go_on_purging(&mut self) {
        let Some(end) = self.purging else {
            return;
        };
        let mut budget = PURGED_MAX;
        while budget > 0 {
            let plain = self.ledger.discard_plain(end);
            if plain.is_empty() {
                break;
            }
            self.free_run(plain, Fate::Purged);
            budget -= 1;
        }
        let others = self.ledger.unheld(end, PURGED_MAX);
        if budget > 0 && others.len() < PURGED_MAX {
            self.purging = None;
        }
        for offset in others {
            if self.ledger.pull(offset).is_some() {
                self.free(offset, Fate::Purged);
            }
        }
    }

    /// Whether a message has expired before its delivery.
    pub(super) fn is_over(&self, offset: Offset, stamp: Stamp) -> bool {
        let is_purged = self.purging.is_some_and(|end| offset < end);
        is_purged || self.ledger.is_expired(offset, stamp.wall)
    }

    /// Removes a message that was never delivered, or one that is parked.
    fn cancel(&mut self, offset: Offset) -> Result<(), Refusal> {
        let exception = self.ledger.exception(offset);
        // An overdue message has an entry even if it was never delivered.
        let is_overdue = self.ledger.is_held(offset);
        let is_touched =
            exception.is_some_and(|it| !(it.is_parked || is_overdue && it.acquired == 0));
        if is_touched || self.ledger.pull(offset).is_none() {
            return Err(refusal::delivered(&self.address, offset));
        }
        self.free(offset, Fate::Cancelled);
        // Later messages may have waited for this one.
        self.notes().woken = true;
        Ok(())
    }

    /// Ends messages that have expired, about `budget` of them.
    pub(super) fn expire_messages(&mut self, stamp: Stamp, budget: &mut u32) {
        self.decide_overdue(stamp, budget);
        while *budget > 0
            && let Some(expired) = self.ledger.expired(stamp.wall)
        {
            *budget -= 1;
            // If the first of these neighbours is not overdue, the younger ones are not either.
            if self.hold_overdue(expired.start, stamp.wall) {
                continue;
            }
            if !self.buries(DeathCause::Expired) && expired.start == self.ledger.next() {
                let plain = self.ledger.discard_plain(expired.end);
                if !plain.is_empty() {
                    self.free_run(plain, Fate::Expired);
                    continue;
                }
            }
            self.expire_message(expired.start, stamp);
        }
    }

    pub(super) fn expire_message(&mut self, offset: Offset, stamp: Stamp) {
        let state = self.ledger.exception(offset).map(|e| e.state);
        match state {
            // A consumer that is at work on the message may finish.
            Some(DeliveryState::Leased(_)) => self.ledger.expire_later(offset),
            Some(DeliveryState::Dying) => self.ledger.cancel_expiry(offset),
            _ => self.end_unheld(offset, DeathCause::Expired, stamp),
        }
    }

    /// Ends a message that no consumer holds: it is dropped, or becomes a dead letter. An overdue
    /// message is held back instead.
    pub(super) fn end_unheld(&mut self, offset: Offset, cause: DeathCause, stamp: Stamp) {
        if cause == DeathCause::Expired && self.hold_overdue(offset, stamp.wall) {
            return;
        }
        let Some(exception) = self.ledger.pull(offset) else {
            // The message must not expire a second time.
            self.ledger.cancel_expiry(offset);
            return;
        };
        // Later messages may have waited for this one.
        self.notes().woken |= self.semantics == Semantics::Current;
        match cause {
            _ if self.purging.is_some_and(|end| offset < end) => self.free(offset, Fate::Purged),
            _ if self.buries(cause) => self.die(offset, exception, cause, "", stamp),
            DeathCause::Expired => self.free(offset, Fate::Expired),
            DeathCause::Displaced => self.free(offset, Fate::Overflow),
            DeathCause::Failed => self.free(offset, Fate::MaxDeliveries),
            DeathCause::Rejected => self.free(offset, Fate::Rejected),
        }
    }

    /// Whether messages that end for this cause become dead letters.
    fn buries(&self, cause: DeathCause) -> bool {
        let rules = &self.spec.rules;
        let is_wanted = match cause {
            DeathCause::Expired => rules.buries_expired,
            DeathCause::Displaced => rules.overflow == Overflow::DeadLetter,
            DeathCause::Failed | DeathCause::Rejected => true,
        };
        is_wanted && self.dead_letters != DeadLetters::Dropped
    }
}
