//! How messages end that no consumer holds: they expire, are displaced by newer messages, or are
//! purged or cancelled.

use millrace_types::{Offset, Refusal, Stamp};

use super::Queue;
use super::ledger::DeliveryState;
use crate::command::{BatchHeader, Change};
use crate::limits::PURGED_MAX;
use crate::outcome::{DeathCause, Outcome};
use crate::refusal;
use crate::rules::{Overflow, Paused};
use crate::spec::DeadLetters;

/// How much of a queue's limits is used.
pub(super) struct Load {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

impl Queue {
    pub(crate) fn manage(&mut self, change: &Change, stamp: Stamp) -> Outcome {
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
        let mut untouched = self.ledger.discard_untouched();
        self.notes().removed.append(&mut untouched);
        self.purging = Some(self.ledger.end());
        self.go_on_purging();
        gone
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
            self.notes().removed.push(plain);
            budget -= 1;
        }
        let others = self.ledger.unheld(end, PURGED_MAX);
        if budget > 0 && others.len() < PURGED_MAX {
            self.purging = None;
        }
        for offset in others {
            if self.ledger.pull(offset).is_some() {
                self.remove(offset);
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
        let is_touched = exception.is_some_and(|exception| !exception.is_parked);
        if is_touched || self.ledger.pull(offset).is_none() {
            return Err(refusal::delivered(&self.address, offset));
        }
        self.remove(offset);
        // Later messages may have waited for this one.
        self.notes().woken = true;
        Ok(())
    }

    /// Removes a message for good, after `Ledger::pull` has returned it.
    fn remove(&mut self, offset: Offset) {
        self.ledger.discard(offset);
        self.notes().settled.push(offset);
    }

    /// Ends messages that have expired, about `budget` of them.
    pub(super) fn expire_messages(&mut self, stamp: Stamp, budget: &mut u32) {
        while *budget > 0
            && let Some(expired) = self.ledger.expired(stamp.wall)
        {
            *budget -= 1;
            if !self.buries(DeathCause::Expired) && expired.start == self.ledger.next() {
                let plain = self.ledger.discard_plain(expired.end);
                if !plain.is_empty() {
                    self.notes().removed.push(plain);
                    continue;
                }
            }
            self.expire_message(expired.start, stamp);
        }
    }

    fn expire_message(&mut self, offset: Offset, stamp: Stamp) {
        let state = self.ledger.exception(offset).map(|e| e.state);
        match state {
            // A consumer that is at work on the message may finish.
            Some(DeliveryState::Leased(_)) => self.ledger.expire_later(offset),
            Some(DeliveryState::Dying) => self.ledger.cancel_expiry(offset),
            _ => self.end_unheld(offset, DeathCause::Expired, stamp),
        }
    }

    /// Ends a message that no consumer holds: it is dropped, or becomes a dead letter.
    pub(super) fn end_unheld(&mut self, offset: Offset, cause: DeathCause, stamp: Stamp) {
        let Some(exception) = self.ledger.pull(offset) else {
            // The message must not expire a second time.
            self.ledger.cancel_expiry(offset);
            return;
        };
        let is_purged = self.purging.is_some_and(|end| offset < end);
        if self.buries(cause) && !is_purged {
            self.die(offset, exception, cause, "", stamp);
        } else {
            self.remove(offset);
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

    /// The part of the queue's content that new messages cannot displace: all of it, unless the
    /// queue displaces old messages when it is full.
    pub(super) fn fixed_load(&self) -> Load {
        let messages = self.ledger.unsettled();
        match self.spec.rules.overflow {
            Overflow::Reject => self.load_of(messages),
            Overflow::DropOldest | Overflow::DeadLetter => {
                self.load_of(messages.saturating_sub(self.ledger.displaceable()))
            }
        }
    }

    /// The load of this many unsettled messages, with a proportional part of the bytes.
    pub(super) fn load_of(&self, messages: u64) -> Load {
        let (all, bytes) = (self.ledger.unsettled(), self.ledger.spans().bytes());
        if messages == all {
            return Load { messages, bytes };
        }
        let share = u128::from(bytes) * u128::from(messages) / u128::from(all.max(1));
        let bytes = u64::try_from(share).unwrap_or(bytes);
        Load { messages, bytes }
    }

    /// Ends the oldest messages that no consumer holds until a batch fits, if the queue's overflow
    /// rule says so.
    pub(super) fn make_room(&mut self, batch: &BatchHeader, stamp: Stamp) {
        while self.spec.rules.overflow != Overflow::Reject && self.exceeds_limit(batch) {
            let oldest = self.ledger.oldest();
            let Some(oldest) = oldest.or_else(|| self.ledger.first_delayed()) else {
                return;
            };
            self.end_unheld(oldest, DeathCause::Displaced, stamp);
        }
    }

    /// Whether a batch exceeds a limit. If the queue turns displaced messages into dead letters,
    /// those in its outbox do not count.
    fn exceeds_limit(&self, batch: &BatchHeader) -> bool {
        let leaving = match self.spec.rules.overflow {
            Overflow::DeadLetter => self.ledger.dying(),
            Overflow::Reject | Overflow::DropOldest => 0,
        };
        let load = self.load_of(self.ledger.unsettled().saturating_sub(leaving));
        let is_over = |max: Option<u64>, used: u64| max.is_some_and(|max| used > max);
        is_over(
            self.spec.messages_max,
            load.messages.saturating_add(batch.count.into()),
        ) || is_over(self.spec.bytes_max, load.bytes.saturating_add(batch.bytes))
    }
}
