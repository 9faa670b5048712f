//! Changes the entries of touched messages, and with them the index and the state of their keys.

use core::num::NonZeroU64;

use millrace_types::{Offset, Wall};

use super::{DeliveryState, Exception, Lease, Ledger};
use crate::command::Blame;
use crate::counter::Counter as _;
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
            behind: Offset::default(),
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
        self.move_overhead(offset, old.as_ref(), Some(&exception));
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

    /// Keeps the sums of the overheads in flight and leaving, when a message changes its state.
    fn move_overhead(&mut self, offset: Offset, old: Option<&Exception>, new: Option<&Exception>) {
        let bytes = self.spans.overhead_of(offset);
        if bytes == 0 {
            return;
        }
        if let Some(sum) = old.and_then(|it| self.index.overhead_in(it)) {
            *sum = sum.minus(bytes);
        }
        if let Some(sum) = new.and_then(|it| self.index.overhead_in(it)) {
            *sum += bytes;
        }
    }

    /// Removes the entry of a message, if it has one.
    pub(super) fn remove(&mut self, offset: Offset) {
        let Some(old) = self.exceptions.remove(&offset) else {
            return;
        };
        self.index.take(offset, &old);
        self.move_overhead(offset, Some(&old), None);
        self.update_claim(offset);
        if old.is_parked {
            self.parked_notes.remove(&offset);
        }
        if old.holds_key() {
            self.vacate(offset, old.acquired);
        }
    }
}
