//! An unproven clock destroys nothing. A message that has expired only by the time that a start or
//! a jump of the clock has skipped is *overdue*: it is not delivered, and it keeps its key. The
//! queue removes it once its time is over for certain, and delivers it if the clock goes back.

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
        self.notes.as_ref()?.skip
    }

    /// Whether a message that has expired by the time of day must not be removed yet.
    pub(super) fn is_overdue(&self, offset: Offset, now: Wall) -> bool {
        let Some((skip, expires)) = self
            .skip()
            .and_then(|it| Some((it, self.ledger.expiry(offset)?)))
        else {
            return false;
        };
        let entered = self.ledger.spans().stored_at(offset).unwrap_or_default();
        self.purging.is_none_or(|end| offset >= end) && skip.may_explain(entered, expires, now)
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
            if let Some(offset) = self.ledger.overdue_until(proven) {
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

    /// The first and the last expiry of the overdue messages; `None` if there are none.
    pub(crate) fn overdue_times(&self) -> Option<RangeInclusive<Wall>> {
        self.ledger.overdue_times().filter(|_| !self.is_stopped)
    }
}
