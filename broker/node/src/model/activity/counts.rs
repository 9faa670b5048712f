//! Numbers of the things that happen to messages.

use std::ops::{AddAssign, Index, IndexMut};

use millrace_engine::outcome::DeathCause;

/// More messages in a queue without a consumer are not just late replies.
pub const LEFTOVERS_MAX: u64 = 10;

/// Something that happens to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// A client or an exchange has sent it here.
    Published,
    /// A binding has copied it from a topic. For a group: one of its topics has stored it.
    Copied,
    /// It has come from another queue, as a dead letter or by a redrive, or over a link.
    Arrived,
    /// Its publish was refused, because the queue was full or the exchange had no route.
    Refused,
    /// It is confirmed, but stays in an outbox because the queue is full. Each attempt counts.
    Deferred,
    /// Retention removed it before a binding or group had got it.
    Missed,
    /// A consumer or poller got it.
    Delivered,
    /// The delivery was not its first.
    Redelivered,
    /// Its lease ended by `Settle::Accept`.
    Accepted,
    /// Its lease ended by `Settle::Retry`.
    Retried,
    /// Its lease ended by `Settle::Reject`.
    Rejected,
    /// Its lease ended by `Settle::Release`.
    Released,
    /// Its lease ended without a settlement.
    Lapsed,
    /// It left as a dead letter after too many failures.
    DeadFailed,
    /// It left as a dead letter after a rejection.
    DeadRejected,
    /// It left as a dead letter after its time to live.
    DeadExpired,
    /// It left as a dead letter to make room.
    DeadDisplaced,
    /// No binding of an exchange matched it.
    Unroutable,
    /// It has waited in a delayed exchange, and no binding matched it when it was due.
    DueUnroutable,
    /// A cursor of a group has passed it.
    Read,
}

/// One number for each variant of [`Counted`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCounts([u64; Counted::Read as usize + 1]);

impl Counted {
    pub(crate) const fn of_death(cause: DeathCause) -> Self {
        match cause {
            DeathCause::Failed => Self::DeadFailed,
            DeathCause::Rejected => Self::DeadRejected,
            DeathCause::Expired => Self::DeadExpired,
            DeathCause::Displaced => Self::DeadDisplaced,
        }
    }
}

impl EventCounts {
    /// The sum of the numbers of these events.
    #[must_use]
    pub fn sum(&self, events: &[Counted]) -> u64 {
        events.iter().map(|event| self[*event]).sum()
    }

    /// True if nothing has happened.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Index<Counted> for EventCounts {
    type Output = u64;

    fn index(&self, event: Counted) -> &u64 {
        &self.0[event as usize]
    }
}

impl IndexMut<Counted> for EventCounts {
    fn index_mut(&mut self, event: Counted) -> &mut u64 {
        &mut self.0[event as usize]
    }
}

impl AddAssign<&Self> for EventCounts {
    fn add_assign(&mut self, more: &Self) {
        for (count, more) in self.0.iter_mut().zip(more.0) {
            *count = count.saturating_add(more);
        }
    }
}
