//! Finds the messages that consumers have or will get soon, in bounded time.

use millrace_types::{Offset, Stamp, Wall};

use super::{DeliveryState, Ledger};

/// Upper bound of the entries of one index that a query looks at. Further ones are not counted.
const SEARCHED_MAX: usize = 10_000;

impl Ledger {
    /// Number of messages whose delay or backoff ends by this time.
    pub(crate) fn due_until(&self, end: Stamp) -> u64 {
        let aside = self.aside.as_ref();
        let delayed = aside.map_or(0, |it| it.delayed.count_until(end.wall, SEARCHED_MAX));
        if self.index.backoff.is_empty() {
            return delayed;
        }
        let timers = self.index.timers.keys().take(SEARCHED_MAX);
        let due = timers.take_while(|(at, _)| *at <= end.elapsed);
        let retried = due.filter(|(_, offset)| self.index.backoff.contains_key(offset));
        delayed.saturating_add(retried.count() as u64)
    }

    /// Since when the first message that is ready or in flight has been due.
    pub(crate) fn at_hand_since(&self) -> Option<Wall> {
        let mut touched = self.exceptions.iter().take(SEARCHED_MAX);
        let leased = touched.find(|(_, it)| matches!(it.state, DeliveryState::Leased(_)));
        let first = [
            leased.map(|(offset, _)| *offset),
            self.oldest(),
            self.front_plain(),
            self.front_suspect(),
        ];
        let since = |offset: Offset| {
            let ripened = self.aside.as_ref().and_then(|it| it.ripened.get(offset));
            let due = ripened.map(|it| it.at);
            due.or_else(|| self.spans.stored_at(offset))
        };
        first.into_iter().flatten().filter_map(since).min()
    }
}
