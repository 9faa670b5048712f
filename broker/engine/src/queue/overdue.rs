//! An unproven clock destroys nothing. A message that has expired only by the time that a start or
//! a jump of the clock has skipped is *overdue*: it is not delivered, and it keeps its key. The
//! queue removes it once its time is over for certain, and delivers it if the clock goes back.
//! A message that had expired when it was restored is overdue until a person decides.
//! With `buries_overdue`, an expired message only moves, and no skip holds it back.

use core::ops::RangeInclusive;

use millrace_types::{Offset, Stamp, Wall};

use super::Queue;
use crate::guard::{Skip, proven};

impl Queue {
    /// Tells the next operation which time is not proven.
    pub(crate) fn doubt(&mut self, skip: Option<Skip>) {
        if skip.is_some() {
            self.notes().skip = skip;
        }
    }

    fn skip(&self) -> Option<Skip> {
        let skip = self.notes.as_ref()?.skip;
        skip.filter(|_| !self.spec.rules.buries_overdue)
    }

    /// Whether a message that has expired by the time of day must not be removed yet.
    pub(super) fn is_overdue(&self, offset: Offset, now: Wall) -> bool {
        if self.skip().is_none() && self.kept_since.is_none() {
            return false;
        }
        let Some(expires) = self.ledger.expiry(offset) else {
            return false;
        };
        let entered = self.ledger.spans().stored_at(offset).unwrap_or_default();
        // Time 0 stands for a message that has expired under a lease.
        let is_kept = Wall::default() < expires && expires < self.removable_from();
        let is_unproven = |skip: Skip| skip.may_explain(entered, expires, now);
        self.purging.is_none_or(|end| offset >= end)
            && (is_kept || self.skip().is_some_and(is_unproven))
    }

    /// The earliest expiry of a message that no restore keeps.
    fn removable_from(&self) -> Wall {
        self.kept_since
            .map(|it| it.plus_millis(1))
            .unwrap_or_default()
    }

    /// Holds a message back if it is overdue, and returns whether it is.
    pub(super) fn hold_overdue(&mut self, offset: Offset, now: Wall) -> bool {
        let is_overdue = self.is_overdue(offset, now);
        if is_overdue {
            self.ledger.hold(offset);
            // The next message may be another one now.
            self.notes().woken = true;
        }
        is_overdue
    }

    /// Ends overdue messages whose time is over for certain, and releases those whose time is not
    /// over any more, about `budget` of them.
    pub(super) fn decide_overdue(&mut self, stamp: Stamp, budget: &mut u32) {
        let proven = proven(stamp.wall, self.skip());
        while *budget > 0 {
            if let Some(offset) = self.ledger.overdue_within(self.removable_from()..=proven) {
                self.expire_message(offset, stamp);
            } else if let Some(offset) = self.ledger.overdue_after(stamp.wall) {
                self.ledger.release_held(offset, stamp.wall);
                self.notes().woken = true;
            } else {
                return;
            }
            *budget -= 1;
        }
    }

    /// The first and the last expiry of the overdue messages that no restore keeps.
    pub(crate) fn overdue_times(&self) -> Option<RangeInclusive<Wall>> {
        let times = self.ledger.overdue_times(self.removable_from());
        times.filter(|_| !self.is_stopped)
    }
}
