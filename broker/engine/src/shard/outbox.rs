//! Passes commands and the time to the outbox of a shard, and to the delayed messages before it.

use super::{Changes, Shard};
use crate::outbox::{Delays, HandOver, OutboxChange};
use crate::outcome::Outcome;
use crate::queue::Queue;

impl Shard {
    /// The messages that wait in delayed exchanges.
    #[must_use]
    pub const fn delays(&self) -> &Delays {
        &self.delays
    }

    /// Applies `Command::Outbox`.
    #[inline(never)]
    pub(super) fn change_outbox(
        &mut self,
        change: Option<&OutboxChange>,
        changes: &mut Changes,
    ) -> Outcome {
        let (now, held) = (self.stamp, &mut self.held);
        let outcome = match change {
            Some(OutboxChange::HandOver(letters)) => self.hand_over(letters, changes),
            Some(OutboxChange::Delay(batch)) => self.delays.push(batch, now.elapsed, held, changes),
            Some(OutboxChange::ForgetDelayed(exchange)) => {
                Outcome::Numbered(self.delays.forget(exchange, held, changes))
            }
            _ => self.outbox.apply(change, now.wall, held, changes),
        };
        self.release_delayed(changes);
        outcome
    }

    #[inline(never)]
    pub(super) fn release_delayed(&mut self, changes: &mut Changes) {
        match self.is_on_hold() {
            true => self.delays.suspend(),
            false => self.delays.release(&mut self.outbox, self.stamp, changes),
        }
    }

    fn hand_over(&mut self, letters: &HandOver, changes: &mut Changes) -> Outcome {
        if self.queue(letters.queue).map(Queue::first_dead_letter) != Some(letters.first) {
            return Outcome::Done;
        }
        let outcome = self.on_queue(letters.queue, changes, |queue, _| {
            queue.confirm_dead(letters.end, &letters.dropped)
        });
        if let Outcome::Numbered(_) = outcome {
            (self.outbox).take_over(letters, self.stamp.wall, &mut self.held, changes);
        }
        outcome
    }
}
