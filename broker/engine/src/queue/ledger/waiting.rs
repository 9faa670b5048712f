//! Finds out for how long messages have waited. A delayed message counts from its due time, and not
//! at all before it.

use millrace_types::{Offset, Wall};

use super::Ledger;

/// Upper bound of the messages of one kind that are searched for one that was never delayed. If all
/// of them were delayed, their due times stand for the others.
const SEARCHED_MAX: usize = 64;

impl Ledger {
    /// Since when the message has been due that was due first; `None` if none is due.
    pub(crate) fn waiting_since(&self) -> Option<Wall> {
        let Some(aside) = &self.aside else {
            return self.spans.oldest();
        };
        let never_delayed = |offsets: &mut dyn Iterator<Item = Offset>| {
            let mut searched = offsets.take(SEARCHED_MAX);
            searched.find(|offset| aside.ripened.get(*offset).is_none())
        };
        // A message that waits for its key stands behind one of these.
        let oldest = [
            (self.next < self.end).then_some(self.next),
            never_delayed(&mut self.exceptions.keys().copied()),
            never_delayed(&mut self.index.heads.keys().copied()),
            never_delayed(&mut aside.oldest_waiting().into_iter()),
            never_delayed(&mut aside.waiting.offsets()),
        ];
        let oldest = oldest.into_iter().flatten().min();
        let entered = oldest.and_then(|offset| self.spans.stored_at(offset));
        entered.into_iter().chain(aside.ripened.next()).min()
    }
}
