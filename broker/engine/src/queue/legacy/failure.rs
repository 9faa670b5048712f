//! The end of an unsettled lease in version 0.2.0, which has no failure policies.

use millrace_types::{Offset, Stamp};

use crate::command::{Blame, LeaseId};
use crate::queue::Queue;
use crate::queue::failure::LAPSED_NOTE;
use crate::queue::ledger::{Exception, Lease, Sent};
use crate::queue::settle::Failure;

impl Queue {
    /// Ends a lease that was not settled. A session that lets a lease end gets nothing more until
    /// its leader has seen a sign of life from the client, and opens the window again.
    pub(in crate::queue) fn legacy_lapse(
        &mut self,
        offset: Offset,
        exception: Exception,
        lease: Lease,
        stamp: Stamp,
    ) {
        self.end_lease(offset, lease);
        let acquired = exception.acquired;
        let lost = self.notes().lost.entry(lease.owner).or_default();
        lost.push(LeaseId { offset, acquired });
        let decided = exception.blame;
        let exception = Exception {
            blame: Blame::default(),
            lapsed: (decided != Blame::Undecided).then_some(lease.owner),
            ..exception
        };
        if decided != Blame::Undecided {
            self.sessions.pause(lease.owner);
        }
        let is_unseen = lease.sent == Sent::No && !millrace_types::mutant!(UnsentCounted);
        match decided {
            _ if is_unseen => self.put_back(offset, exception, 0, stamp.elapsed),
            Blame::Spared => self.put_back(offset, exception, 0, stamp.elapsed),
            Blame::Suspected => {
                let is_suspect = true;
                let suspect = Exception {
                    is_suspect,
                    ..exception
                };
                self.put_back(offset, suspect, 0, stamp.elapsed);
            }
            Blame::Undecided | Blame::Failed => {
                let note = match decided {
                    Blame::Failed => LAPSED_NOTE,
                    _ => "",
                };
                let delay_ms = None;
                self.fail(offset, exception, &Failure { delay_ms, note }, stamp);
            }
        }
    }

    /// True if there are few enough suspects to deliver other messages.
    pub(in crate::queue) fn legacy_has_few_suspects(&self) -> bool {
        self.ledger.suspects() < u64::from(self.spec.in_flight_max)
    }
}
