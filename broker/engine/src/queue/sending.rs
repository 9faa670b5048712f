//! Messages that a person sends from one queue to another, such as dead letters that go back to
//! where they died. They travel as dead letters do and arrive exactly once. Each target has an
//! outbox of its own, so that a full queue holds up only its own messages.

use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{LogId, Offset, Stamp};

use super::Queue;
use super::ledger::{DeliveryState, Exception};
use super::outbox::{Dead, Outbox};
use crate::balance::Fate;
use crate::limits::{SENT_MAX, SOURCES_MAX};
use crate::outcome::{DeadLetter, Outcome};
use crate::refusal;
use crate::semantics::Semantics;

impl Queue {
    /// Starts to move messages to another queue.
    pub(super) fn send(&mut self, to: LogId, offsets: &[Offset], stamp: Stamp) -> Outcome {
        if to == self.log || offsets.len() > SENT_MAX {
            return Outcome::Refused(refusal::invalid(alloc::format!(
                "at most {SENT_MAX} messages go to another queue at once"
            )));
        }
        if !self.sending.contains_key(&to) {
            if self.sending.len() >= SOURCES_MAX {
                let limit = SOURCES_MAX as u64;
                let what = "queues to which messages were sent";
                return Outcome::Refused(refusal::limit_reached(&self.address, what, limit));
            }
            let mut outbox = Outbox::default();
            // The target may know lower numbers: a restore can lose the outbox, and not them.
            outbox.begin_anew(self.outbox.first());
            self.sending.insert(to, outbox);
        }
        let mut sent = 0;
        for offset in offsets {
            let Some(exception) = self.ledger.pull(*offset) else {
                continue;
            };
            self.leave(*offset, exception);
            let dead = Dead {
                offset: *offset,
                rejected: false,
                note: String::new(),
                died_at: stamp.wall,
                end: None,
            };
            if let Some(outbox) = self.sending.get_mut(&to) {
                outbox.push(dead, Some(to));
            }
            sent += 1;
        }
        self.notes().died |= sent > 0;
        Outcome::Numbered(sent)
    }

    /// Removes the moved messages below `number`, which have arrived.
    pub(super) fn arrived_at(&mut self, to: LogId, number: u64) -> Outcome {
        let Some(outbox) = self.sending.get_mut(&to) else {
            return Outcome::Numbered(0);
        };
        let gone = outbox.confirm(number, Some(to));
        let first = outbox.first();
        for dead in gone {
            self.free(dead.offset, Fate::Moved);
        }
        Outcome::Numbered(first)
    }

    /// Returns messages to this queue whose target was removed before they arrived.
    pub(super) fn take_back(&mut self, to: LogId, arrived: u64, stamp: Stamp) -> Outcome {
        self.arrived_at(to, arrived);
        let Some(outbox) = self.sending.remove(&to) else {
            return Outcome::Done;
        };
        for (_, dead) in outbox.iter_from(0) {
            if self.ledger.line_up(dead.offset) {
                self.notes().woken = true;
            } else if let Some(exception) = self.ledger.exception(dead.offset).copied() {
                self.put_back(dead.offset, exception, 0, stamp.elapsed);
            }
        }
        Outcome::Done
    }

    /// Sets the state of a message that leaves this queue for another one.
    pub(super) fn leave(&mut self, offset: Offset, exception: Exception) {
        let leaving_bytes = match self.semantics {
            Semantics::Legacy => 0,
            Semantics::Current => self.ledger.spans().weight(offset),
        };
        let leaving = Exception {
            leaving_bytes: u32::try_from(leaving_bytes).unwrap_or(u32::MAX),
            state: DeliveryState::Dying,
            blame: crate::command::Blame::default(),
            is_suspect: false,
            lapsed: None,
            is_expired: false,
            is_parked: false,
            ..exception
        };
        self.ledger.put(offset, leaving);
        self.ledger.cancel_expiry(offset);
    }

    /// The queues to which messages are being moved, in order of log id.
    #[must_use]
    pub fn targets(&self) -> Vec<LogId> {
        let sending = self.sending.iter();
        let busy = sending.filter(|(_, outbox)| outbox.len() > 0);
        busy.map(|(to, _)| *to).collect()
    }

    /// Up to `max` messages that are being moved to a queue, the first ones in order.
    #[must_use]
    pub fn sent_to(&self, to: LogId, max: usize) -> Vec<DeadLetter> {
        let outbox = self.sending.get(&to);
        outbox.map_or_else(Vec::new, |outbox| self.letters(outbox, outbox.first(), max))
    }

    /// The number that the next message moved to a queue gets.
    #[must_use]
    pub fn next_sent_to(&self, to: LogId) -> u64 {
        self.sending.get(&to).map_or(0, Outbox::end)
    }
}
