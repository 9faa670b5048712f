//! Overdue messages. Their expiries have a calendar of their own, and those that no consumer holds
//! wait like a message in a backoff without an end.

use core::ops::RangeInclusive;

use millrace_types::{Elapsed, Offset, Wall};

use super::{DeliveryState, Exception, Ledger};
use crate::queue::aside::rank;

const HELD: DeliveryState = DeliveryState::Delayed {
    until: Elapsed::from_millis(u64::MAX),
};

impl Ledger {
    /// When a message expires; `None` if it never does, or has expired while it was leased.
    pub(crate) fn expiry(&self, offset: Offset) -> Option<Wall> {
        let aside = self.aside.as_ref()?;
        let expiry = aside.expiries.get(offset);
        expiry.or_else(|| aside.overdue.get(offset)).map(|it| it.at)
    }

    /// True if a message is overdue, and neither parked nor with a consumer.
    pub(crate) fn is_held(&self, offset: Offset) -> bool {
        self.exceptions
            .get(&offset)
            .is_some_and(|it| it.state == HELD)
    }

    /// Makes a message overdue. A consumer that is at work on it may go on.
    pub(crate) fn hold(&mut self, offset: Offset) {
        if let Some(aside) = &mut self.aside
            && let Some(expiry) = aside.expiries.take(offset)
        {
            aside.overdue.add(offset, expiry.at, 0);
            if let Some(due) = aside.delayed.get(offset) {
                aside.ripened.add(offset, due.at, 0);
            }
        }
        // A message that was delivered keeps its entry, and so its place among those of its key.
        let exception = match self.exceptions.get(&offset).copied() {
            Some(it) if it.is_parked => None,
            Some(it) => match it.state {
                DeliveryState::Returned | DeliveryState::Delayed { .. } => Some(it),
                DeliveryState::Leased(_) | DeliveryState::Dying => None,
            },
            None => self.pull(offset),
        };
        if let Some(exception) = exception {
            let state = HELD;
            self.put(offset, Exception { state, ..exception });
        }
    }

    /// Holds a message that has come back from its consumer, if it became overdue meanwhile.
    pub(crate) fn hold_again(&mut self, offset: Offset) {
        let aside = self.aside.as_ref();
        if aside.is_some_and(|aside| aside.overdue.get(offset).is_some()) {
            self.hold(offset);
        }
    }

    /// Lets an overdue message be delivered again, in its old place. One without a key waits for
    /// its due time again; with a key, later messages would overtake it.
    pub(crate) fn release_held(&mut self, offset: Offset, now: Wall) {
        if let Some(aside) = &mut self.aside
            && let Some(expiry) = aside.overdue.take(offset)
        {
            aside.expiries.add(offset, expiry.at, 0);
        }
        let held = self.exceptions.get(&offset).copied();
        let Some(exception) = held.filter(|it| it.state == HELD) else {
            return;
        };
        if exception.acquired > 0 {
            let state = DeliveryState::Returned;
            self.put(offset, Exception { state, ..exception });
        } else if !self.line_up(offset) {
            self.remove(offset);
            let aside = self.aside.get_or_insert_default();
            match aside.ripened.get(offset).filter(|due| due.at > now) {
                Some(due) => {
                    aside.ripened.take(offset);
                    aside.delayed.add(offset, due.at, exception.priority);
                }
                None => aside.waiting.add(rank(exception.priority), offset, 1),
            }
        }
    }

    /// Lets each overdue message live this much longer.
    pub(crate) fn postpone_overdue(&mut self, millis: u64) {
        if let Some(aside) = &mut self.aside {
            aside.overdue.postpone(millis);
        }
    }

    /// An overdue message that expires within these times.
    pub(crate) fn overdue_within(&self, times: RangeInclusive<Wall>) -> Option<Offset> {
        let (at, first) = self.aside.as_ref()?.overdue.first_from(*times.start())?;
        times.contains(&at).then_some(first)
    }

    /// An overdue message that expires after this time.
    pub(crate) fn overdue_after(&self, time: Wall) -> Option<Offset> {
        let (at, first) = self.aside.as_ref()?.overdue.last()?;
        (at > time).then_some(first)
    }

    pub(crate) fn overdue_times(&self, from: Wall) -> Option<RangeInclusive<Wall>> {
        let overdue = &self.aside.as_ref()?.overdue;
        Some(overdue.first_from(from)?.0..=overdue.last()?.0)
    }

    /// Number of overdue messages, also those that consumers hold.
    pub(crate) fn overdue(&self) -> u64 {
        self.aside.as_ref().map_or(0, |aside| aside.overdue.len())
    }
}
