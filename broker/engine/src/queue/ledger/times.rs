//! The messages that become ready or expire at a time of day.

use core::ops::Range;

use millrace_types::{Offset, Wall};

use super::{DeliveryState, Exception, Ledger};
use crate::queue::aside::rank;

impl Ledger {
    /// Removes a message from those that are set aside, and returns its priority.
    pub(super) fn pull_aside(&mut self, offset: Offset) -> Option<u8> {
        let aside = self.aside.as_mut()?;
        if let Some(delayed) = aside.delayed.take(offset) {
            return Some(delayed.priority);
        }
        if let Some(priority) = aside.take_waiting(offset) {
            return Some(priority);
        }
        self.unblock(offset).then_some(0)
    }

    /// Makes messages ready whose due time has come, at most about `budget` entries. Returns
    /// whether there were any.
    pub(crate) fn ripen(&mut self, now: Wall, budget: &mut u32) -> bool {
        let mut any = false;
        while *budget > 0
            && let Some(aside) = &mut self.aside
            && let Some((first, run)) = aside.delayed.due(now)
        {
            any = true;
            aside.delayed.remove(first);
            if !self.spans.has_keys() {
                *budget -= 1;
                aside.waiting.add(rank(run.priority), first, run.count);
                continue;
            }
            *budget = budget.saturating_sub(u32::try_from(run.count).unwrap_or(u32::MAX));
            for offset in (0..run.count).map(|n| first.plus(n)) {
                match self.spans.key(offset) {
                    Some(key) => self.block(key, offset, 1),
                    None => {
                        let aside = self.aside.get_or_insert_default();
                        aside.waiting.add(rank(run.priority), offset, 1);
                    }
                }
            }
        }
        any
    }

    /// The next time of day at which a message becomes ready or expires.
    pub(crate) fn next_wall(&self) -> Option<Wall> {
        let aside = self.aside.as_ref()?;
        let (due, expires) = (aside.delayed.next(), aside.expiries.next());
        match (due, expires) {
            (Some(due), Some(expires)) => Some(due.min(expires)),
            (one, other) => one.or(other),
        }
    }

    /// A range of messages that have expired.
    pub(crate) fn expired(&self, now: Wall) -> Option<Range<Offset>> {
        let (first, run) = self.aside.as_ref()?.expiries.due(now)?;
        Some(first..first.plus(run.count))
    }

    /// Whether a message has expired.
    pub(crate) fn is_expired(&self, offset: Offset, now: Wall) -> bool {
        let aside = self.aside.as_ref();
        let expiry = aside.and_then(|aside| aside.expiries.get(offset));
        expiry.is_some_and(|expiry| expiry.at <= now)
    }

    /// Removes the expiry of a message.
    pub(crate) fn cancel_expiry(&mut self, offset: Offset) {
        if let Some(aside) = &mut self.aside {
            aside.expiries.take(offset);
        }
    }

    /// Marks a message that a consumer holds as expired, so that it ends when it comes back
    /// unsettled.
    pub(crate) fn expire_later(&mut self, offset: Offset) {
        self.cancel_expiry(offset);
        if let Some(exception) = self.exceptions.get(&offset).copied()
            && matches!(exception.state, DeliveryState::Leased(_))
        {
            let is_expired = true;
            self.put(
                offset,
                Exception {
                    is_expired,
                    ..exception
                },
            );
        }
    }

    /// Makes a message expire now.
    pub(crate) fn expire_now(&mut self, offset: Offset) {
        let aside = self.aside.get_or_insert_default();
        aside.expiries.add(offset, Wall::default(), 0);
    }

    /// Frees the collection of messages that are set aside once it is empty, so that equal states
    /// have equal bytes.
    pub(crate) fn tidy(&mut self) {
        if self.aside.as_ref().is_some_and(|aside| aside.is_empty()) {
            self.aside = None;
        }
    }
}
