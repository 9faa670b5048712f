//! Admission as in version 0.2.0: all ways in are treated alike, sizes are averages over the whole
//! queue, and a queue with order by key ignores due times.

use millrace_types::{Refusal, Stamp, Wall};

use crate::command::BatchHeader;
use crate::marks::Mark;
use crate::outcome::DeathCause;
use crate::queue::Queue;
use crate::queue::admission::Load;
use crate::rules::{Ordering, Overflow, QueueRules, later};

impl QueueRules {
    /// Combines the mark that a message requests with the queue's rules. The result has a due time
    /// only if that is after `now`.
    pub(crate) fn legacy_mark(&self, asked: Mark, now: Wall) -> Mark {
        let ordered = self.ordering == Ordering::Key;
        let own_due = asked.due.filter(|_| !ordered);
        let delayed = (self.delay_ms > 0).then(|| later(now, self.delay_ms));
        let due = own_due.max(delayed).filter(|due| *due > now);
        let lived = self.ttl_ms.map(|ttl_ms| later(due.unwrap_or(now), ttl_ms));
        let expires = match (asked.expires, lived) {
            (Some(own), Some(lived)) => Some(own.min(lived)),
            (own, lived) => own.or(lived),
        };
        Mark {
            priority: if ordered {
                0
            } else {
                asked.priority.min(self.priority_max())
            },
            due,
            expires,
            key: asked.key,
        }
    }
}

impl Queue {
    /// Refuses a batch that does not fit. With `is_alone`, an empty queue takes it anyway.
    pub(in crate::queue) fn legacy_check_room(
        &self,
        batch: &BatchHeader,
        is_alone: bool,
    ) -> Result<(), Refusal> {
        match is_alone && self.ledger.unsettled() == 0 {
            true => Ok(()),
            false => self.check_fits(&self.legacy_fixed_load(), batch),
        }
    }

    /// The part of the queue's content that new messages cannot displace.
    pub(in crate::queue) fn legacy_fixed_load(&self) -> Load {
        let messages = self.ledger.unsettled();
        match self.spec.rules.overflow {
            Overflow::Reject => self.load_of(messages),
            Overflow::DropOldest | Overflow::DeadLetter => {
                self.load_of(messages.saturating_sub(self.ledger.legacy_displaceable()))
            }
        }
    }

    /// The load of this many unsettled messages, with a proportional part of the bytes.
    fn load_of(&self, messages: u64) -> Load {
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
    pub(in crate::queue) fn legacy_make_room(&mut self, batch: &BatchHeader, stamp: Stamp) {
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
