//! What happens to messages whose leases end without a settlement, because their consumer vanished
//! or hangs. One of them may be the cause, and must not make the others fail.
//!
//! The leader decides what the end of a lease means (`Blame`). If the consumer held several
//! messages and did not say which it had begun to handle, all of them become suspects. A suspect
//! goes to a consumer that has nothing else and gets nothing more before it is settled; if that
//! consumer vanishes too, the suspect has failed. At most a quarter of the sessions (at least one)
//! work on suspects, and a queue has at most twice as many suspects as messages in flight.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use millrace_types::{Elapsed, Offset, SessionId, Stamp};

use super::Queue;
use super::ledger::{DeliveryState, Exception, Lease, Sent};
use super::settle::Failure;
use crate::command::{Blame, LeaseId, SentLeases};
use crate::outcome::Delivery;

/// One in this many sessions may hold suspects, but at least one session.
const SESSIONS_PARTS: u64 = 4;
/// The note of a delivery that failed because its lease ended.
const LAPSED_NOTE: &str = "the lease ended, and the consumer had not settled the message";

impl Queue {
    /// Records what the end of some leases means; they belong to a session or a `Receive` call.
    pub(crate) fn judge(&mut self, sent: &SentLeases) {
        for held in &sent.held {
            let exception = self.ledger.exception(held.offset).copied();
            let Some(exception) = exception.filter(|e| e.acquired == held.acquired) else {
                continue;
            };
            let DeliveryState::Leased(lease) = exception.state else {
                continue;
            };
            if lease.owner != sent.session {
                continue;
            }
            let blame = match sent.blame {
                // A suspect is delivered alone, so no other message can be the cause.
                Blame::Suspected if exception.is_suspect => Blame::Failed,
                blame => blame,
            };
            self.mark(held.offset, exception, lease, Sent::Yes, blame);
        }
    }

    /// Sets what is known of a lease.
    pub(super) fn mark(
        &mut self,
        offset: Offset,
        exception: Exception,
        lease: Lease,
        sent: Sent,
        blame: Blame,
    ) {
        if lease.sent != sent || exception.blame != blame {
            let state = DeliveryState::Leased(Lease { sent, ..lease });
            let marked = Exception {
                state,
                blame,
                ..exception
            };
            self.ledger.put(offset, marked);
        }
    }

    /// Ends a lease that was not settled. A session that lets a lease end gets nothing more until
    /// its leader has seen a sign of life from the client, and opens the window again.
    pub(super) fn lapse(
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

    /// Ends a session whose client did not come back in time. Its leases end as if their time were
    /// over, unless the leader has not decided what that means.
    pub(super) fn end_session(&mut self, id: SessionId, stamp: Stamp) {
        let leases = self.sessions.get(id).map(|session| session.leases.keys());
        let leases: Vec<Offset> = leases.into_iter().flatten().copied().collect();
        for offset in leases {
            let Some(exception) = self.ledger.exception(offset).copied() else {
                continue;
            };
            if let DeliveryState::Leased(lease) = exception.state
                && exception.blame != Blame::Undecided
            {
                self.lapse(offset, exception, lease, stamp);
            }
        }
        self.close_session(id);
    }

    /// Whether a lease has ended without a settlement, and its message has not been delivered
    /// since: its owner may still say that it handled the message.
    pub(super) fn is_late(&self, owner: SessionId, held: LeaseId) -> bool {
        let exception = self.ledger.exception(held.offset);
        exception.is_some_and(|exception| {
            let waits = matches!(
                exception.state,
                DeliveryState::Returned | DeliveryState::Delayed { .. }
            );
            waits && exception.acquired == held.acquired && exception.lapsed == Some(owner)
        })
    }

    /// The next suspect, if it may be delivered now.
    pub(super) fn next_suspect(&self) -> Option<Offset> {
        let suspect = self.ledger.front_suspect()?;
        let is_full = !self.has_free_place();
        let sessions = u64::from(self.sessions.attached()) / SESSIONS_PARTS;
        let is_free = self.ledger.suspects_leased() < sessions.max(1);
        (is_free && !is_full && self.hands_out()).then_some(suspect)
    }

    /// Whether there are few enough suspects to deliver other messages. Without this bound,
    /// consumers that crash on every message would make suspects of the whole queue.
    pub(super) fn has_few_suspects(&self) -> bool {
        self.ledger.suspects() < u64::from(self.spec.in_flight_max)
    }

    /// Delivers suspects to sessions that hold nothing. If there is no such session, one session
    /// gets no other messages until it holds nothing.
    pub(super) fn deliver_suspects(
        &mut self,
        handed: &mut BTreeMap<SessionId, Vec<Delivery>>,
        now: Elapsed,
    ) {
        while let Some(offset) = self.next_suspect() {
            let Some((session, lease_ms)) = self.sessions.pick_idle() else {
                return self.sessions.reserve();
            };
            let lease_ms = self.session_lease_ms(lease_ms);
            let taker = self.taker(offset, session);
            let delivery = self.hand_out(&taker, lease_ms, Sent::No, now);
            self.sessions.charge_suspect(session, offset, taker.weight);
            handed.entry(session).or_default().push(delivery);
        }
        self.sessions.free_reserved();
    }
}
