//! The messages that become ready or expire at a time of day.

use core::ops::Range;

use millrace_types::{Offset, Wall};

use super::{DeliveryState, Exception, Ledger};
use crate::queue::aside::rank;
use crate::queue::calendar::Appointment;
use crate::semantics::Semantics;

impl Ledger {
    /// Removes a message from those that are set aside, and returns its priority.
    pub(super) fn pull_aside(&mut self, offset: Offset) -> Option<u8> {
        let aside = self.aside.as_mut()?;
        if let Some(delayed) = aside.delayed.take(offset) {
            aside.in_line.take(offset);
            aside.own_due.take(offset);
            return Some(delayed.priority);
        }
        if let Some(priority) = aside.take_waiting(offset) {
            return Some(priority);
        }
        (self.unjoin(offset) || self.unblock(offset)).then_some(0)
    }

    /// Makes messages ready whose due time has come, at most about `budget` entries. Returns
    /// whether there were any.
    pub(crate) fn ripen(
        &mut self,
        now: Wall,
        delay_ms: u64,
        semantics: Semantics,
        budget: &mut u32,
    ) -> bool {
        let mut any = false;
        while *budget > 0
            && let Some((first, run)) = self.next_due(now, delay_ms)
        {
            any = true;
            if semantics == Semantics::Current && self.spans.has_keys() {
                *budget -= 1;
                self.ripen_in_order(first, now);
                continue;
            }
            let aside = self.aside.get_or_insert_default();
            aside.delayed.remove(first);
            if semantics == Semantics::Current {
                aside.ripened.add_run(first, run);
            }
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

    /// The messages that have been due for the longest time. Those in line are also due once they
    /// have waited for the queue's present delay, which may be shorter than when they entered.
    fn next_due(&self, now: Wall, delay_ms: u64) -> Option<(Offset, Appointment)> {
        let aside = self.aside.as_ref()?;
        aside.delayed.due(now).or_else(|| {
            let entered = now.as_millis().checked_sub(delay_ms)?;
            aside.in_line.due(Wall::from_millis(entered))
        })
    }

    /// Makes one message of an ordered queue ready: `due`, or one that is in line before it.
    fn ripen_in_order(&mut self, due: Offset, now: Wall) {
        let aside = self.aside.get_or_insert_default();
        let in_line = aside.in_line.get(due).and(aside.in_line.first());
        let offset = in_line.unwrap_or(due);
        aside.in_line.take(offset);
        let delayed = aside.delayed.take(offset);
        if let Some(own_due) = aside.own_due.take(offset).filter(|it| it.at > now) {
            // The delay was shortened, so the message joins its key when it is due.
            return aside.delayed.add(offset, own_due.at, 0);
        }
        let (at, priority) = delayed.map_or((now, 0), |it| (it.at.min(now), it.priority));
        aside.ripened.add(offset, at, 0);
        match self.spans.key(offset) {
            Some(key) if in_line.is_some() => self.block(key, offset, 1),
            Some(key) => self.join(key, offset),
            None => aside.waiting.add(rank(priority), offset, 1),
        }
    }

    /// Puts all delayed messages with a key in line. Before feature level 4, only the delay of
    /// their queue could hold them back.
    pub(crate) fn line_up_delayed(&mut self, delay_ms: u64) {
        let Some(aside) = self.aside.as_deref_mut().filter(|_| self.spans.has_keys()) else {
            return;
        };
        for offset in aside.delayed.offsets() {
            if let Some(due) = self.spans.key(offset).and(aside.delayed.get(offset)) {
                let entered = due.at.as_millis().saturating_sub(delay_ms);
                aside.in_line.add(offset, Wall::from_millis(entered), 0);
            }
        }
    }

    /// The next time of day at which a message becomes ready or expires.
    pub(crate) fn next_wall(&self, delay_ms: u64) -> Option<Wall> {
        let aside = self.aside.as_ref()?;
        let in_line = aside.in_line.next().map(|it| it.plus_millis(delay_ms));
        let times = [aside.delayed.next(), in_line, aside.expiries.next()];
        times.into_iter().flatten().min()
    }

    /// The first expiry that is not before a time.
    pub(crate) fn expiry_from(&self, from: Wall) -> Option<Wall> {
        Some(self.aside.as_ref()?.expiries.first_from(from)?.0)
    }

    /// A range of messages that have expired.
    pub(crate) fn expired(&self, now: Wall) -> Option<Range<Offset>> {
        let (first, run) = self.aside.as_ref()?.expiries.due(now)?;
        Some(first..first.plus(run.count))
    }

    /// Number of messages that have expired by this time.
    pub(crate) fn count_expired(&self, now: Wall) -> u64 {
        let aside = self.aside.as_ref();
        aside.map_or(0, |it| {
            it.expiries.count_due(now) + it.overdue.count_due(now)
        })
    }

    /// Whether a message has expired.
    pub(crate) fn is_expired(&self, offset: Offset, now: Wall) -> bool {
        self.expiry(offset).is_some_and(|expiry| expiry <= now)
    }

    /// Lets each message that has an expiry live this much longer.
    pub(crate) fn postpone_expiries(&mut self, millis: u64) {
        if let Some(aside) = &mut self.aside {
            aside.expiries.postpone(millis);
        }
    }

    /// Removes the expiry of a message.
    pub(crate) fn cancel_expiry(&mut self, offset: Offset) {
        if let Some(aside) = &mut self.aside {
            aside.expiries.take(offset);
            aside.overdue.take(offset);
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
