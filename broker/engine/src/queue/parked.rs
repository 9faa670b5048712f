//! Parked messages: they have failed as often as the queue allows, or were rejected, and stay at
//! the head of their key until a person retries or cancels them. Later messages with the key wait.

use millrace_types::{Elapsed, Offset};

use super::Queue;
use super::ledger::{DeliveryState, Exception};
use crate::command::Blame;
use crate::limits::RETRIED_MAX;
use crate::outcome::Outcome;
use crate::{Semantics, refusal};

/// Upper bound for the notes of a queue's parked messages, which take 10 MiB at most. Further
/// messages are parked without their notes.
const NOTES_MAX: usize = 10_000;

impl Queue {
    /// The note of the last consumer of a parked message.
    #[must_use]
    pub fn parked_note(&self, offset: Offset) -> Option<&str> {
        self.ledger.parked_notes.get(&offset).map(|note| &**note)
    }

    /// Keeps a message that has failed.
    pub(super) fn park(&mut self, offset: Offset, exception: Exception, note: &str) {
        let parked = Exception {
            state: DeliveryState::Returned,
            is_parked: true,
            is_suspect: false,
            is_expired: false,
            blame: Blame::default(),
            ..exception
        };
        self.ledger.put(offset, parked);
        let notes = &mut self.ledger.parked_notes;
        if self.semantics == Semantics::Current && !note.is_empty() && notes.len() < NOTES_MAX {
            notes.insert(offset, note.into());
        }
        if exception.is_expired {
            self.ledger.expire_now(offset);
        }
    }

    /// Makes one parked message ready, or all of them: the next entries continue if there are many.
    pub(super) fn retry(&mut self, offset: Option<Offset>, now: Elapsed) -> Outcome {
        let Some(offset) = offset else {
            let parked = self.ledger.parked();
            self.retrying = Some(Offset::default());
            self.go_on_retrying(now);
            return Outcome::Numbered(parked);
        };
        match self.retry_one(offset, now) {
            true => Outcome::Numbered(1),
            false => Outcome::Refused(refusal::not_parked(&self.address, offset)),
        }
    }

    /// Makes some of the parked messages ready that are being retried. A message that fails again
    /// meanwhile stays parked, because its offset was passed.
    pub(super) fn go_on_retrying(&mut self, now: Elapsed) {
        let Some(from) = self.retrying else {
            return;
        };
        let parked = self.ledger.parked_from(from, RETRIED_MAX);
        let last = parked.last().filter(|_| parked.len() == RETRIED_MAX);
        self.retrying = last.map(|last| last.plus(1));
        for offset in parked {
            self.retry_one(offset, now);
        }
    }

    /// Makes a message ready if it is parked, and returns whether it was.
    fn retry_one(&mut self, offset: Offset, now: Elapsed) -> bool {
        let exception = self.ledger.exception(offset).copied();
        let Some(exception) = exception.filter(|exception| exception.is_parked) else {
            return false;
        };
        let fresh = Exception {
            is_parked: false,
            attempts: 0,
            lapsed: None,
            ..exception
        };
        self.put_back(offset, fresh, 0, now);
        true
    }
}
