//! Changes the entries of touched messages, and with them the index and the state of their keys.

use core::num::NonZeroU64;

use millrace_types::{Offset, Wall};

use super::{DeliveryState, Exception, Lease, Ledger};
use crate::command::Blame;
use crate::policy::FailurePolicy;

impl Ledger {
    /// Leases a message that is ready. `now` is kept if this is its first delivery.
    pub(crate) fn lease(
        &mut self,
        offset: Offset,
        lease: Lease,
        policy: FailurePolicy,
        now: Wall,
    ) -> Exception {
        let old = match self.exceptions.get(&offset) {
            Some(exception) => *exception,
            None => {
                let priority = match self.take_head(offset) {
                    true => 0,
                    false => self.pull_untouched(offset).unwrap_or_default(),
                };
                Exception {
                    first_delivered: now,
                    ..Exception::new(priority)
                }
            }
        };
        let leased = Exception {
            acquired: old.acquired.saturating_add(1),
            state: DeliveryState::Leased(lease),
            blame: Blame::default(),
            lapsed: None,
            policy,
            goes_first: false,
            call: None,
            ..old
        };
        self.put(offset, leased);
        leased
    }

    /// The messages that a `Receive` call holds.
    pub(crate) fn leased_to(&self, call: NonZeroU64) -> impl Iterator<Item = Offset> {
        let from = self.index.calls.from((call, Offset::default()));
        from.map_while(move |((of, offset), ())| (*of == call).then_some(*offset))
    }

    /// Sets the entry of a message.
    pub(crate) fn put(&mut self, offset: Offset, exception: Exception) {
        let old = self.exceptions.insert(offset, exception);
        match &old {
            Some(old) => self.index.replace(offset, old, &exception),
            None => self.index.add(offset, &exception),
        }
        self.update_claim(offset);
        if old.is_some_and(|old| old.is_parked) && !exception.is_parked {
            self.parked_notes.remove(&offset);
        }
        let held = old.is_some_and(|old| old.holds_key());
        match (held, exception.holds_key()) {
            (false, true) => self.occupy(offset),
            (true, false) => self.vacate(offset, exception.acquired),
            _ => {}
        }
    }

    /// Removes the entry of a message, if it has one.
    pub(super) fn remove(&mut self, offset: Offset) {
        let Some(old) = self.exceptions.remove(&offset) else {
            return;
        };
        self.index.take(offset, &old);
        self.update_claim(offset);
        if old.is_parked {
            self.parked_notes.remove(&offset);
        }
        if old.holds_key() {
            self.vacate(offset, old.acquired);
        }
    }
}
