//! Publishes of ordered producers, and the expiry of these producers.

use millrace_types::LogId;

use super::{Changes, Shard};
use crate::command::{BatchHeader, OrderedBatch};
use crate::outcome::Outcome;
use crate::producers::OrderedAttempt;
use crate::refusal;
use crate::transaction::Ticket;

/// The entry of the ordered producers in `Shard::forgetting`. No log has this id. With an entry
/// there, a shard without such producers spends nothing on them.
pub(super) const PRODUCERS: LogId = LogId::new(u64::MAX - 1);

impl Shard {
    /// Number of ordered producers; each counts once for a queue or partition that knows it.
    #[must_use]
    pub fn ordered_producers(&self) -> usize {
        self.producers.len()
    }

    #[inline(never)]
    pub(super) fn publish_ordered(
        &mut self,
        log: LogId,
        header: &BatchHeader,
        batch: OrderedBatch,
        ticket: Option<Ticket>,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(to) = self.log(log) else {
            return Outcome::Refused(refusal::no_such_log(log));
        };
        // The retry of an aborted batch must not be acknowledged.
        if let Some(Err(refusal)) = ticket.map(|it| self.participations.check(it)) {
            return Outcome::Refused(refusal);
        }
        let attempt = OrderedAttempt {
            log,
            batch,
            count: header.count,
            now: self.stamp.elapsed,
        };
        // Retries come first: a stored batch is acknowledged even if the log is full or frozen now.
        match self.producers.look(to.seen().0, &attempt) {
            Ok(Some(offsets)) => return Outcome::Repeated(offsets),
            Err(refusal) => return Outcome::Refused(refusal),
            Ok(None) => {}
        }
        if let Some(Err(refusal)) = ticket.map(|it| self.check_undecided(it, log)) {
            return Outcome::Refused(refusal);
        }
        let outcome = self.publish(log, header, None, changes);
        if let Outcome::Appended(offsets) = &outcome {
            self.producers.note(&attempt, offsets.start);
            self.schedule_producers();
            if let Some(ticket) = ticket {
                self.note_undecided(ticket, log, offsets);
            }
        }
        outcome
    }

    /// Updates the time at which the next ordered producer leaves the memory.
    pub(super) fn schedule_producers(&mut self) {
        self.forgetting
            .set(PRODUCERS, self.producers.next_deadline());
    }
}
