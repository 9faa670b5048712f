//! What happens when a lease ends without a settlement, because its consumer vanished or hangs. The
//! leader reports what it has seen (`Blame`), and [`verdict`] decides by the consumer's policy.

use alloc::vec::Vec;

use millrace_types::{Offset, SessionId, Stamp};

use super::Queue;
use super::ledger::{DeliveryState, Exception, Lease, Sent};
use super::settle::Failure;
use crate::command::{Blame, LEASE_UNTIMED, LeaseId};
use crate::outcome::DeathCause;
use crate::policy::{FailurePolicy, Gone};
use crate::semantics::Semantics;
use crate::session::{Connection, Session};
use crate::spec::DeadLetters;

/// The note of a delivery that failed because its lease ended.
pub(super) const LAPSED_NOTE: &str =
    "the lease ended, and the consumer had not settled the message";
/// The note of a message that dies when it would be delivered once too often.
const SPENT_NOTE: &str = "no consumer accepted the message in all deliveries that its queue allows";

/// What a lost delivery means for its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Spared,
    /// No failure, but the next such loss makes a suspect.
    FirstLoss,
    Suspected,
    Failed,
}

/// The kind of consumer that has held a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    OneOfMany,
    /// The single consumer, which holds other leases or waits for its connection.
    Single,
    /// The single consumer, which is connected and holds no other lease.
    SingleIdle,
}

struct Verdict {
    fault: Fault,
    /// Delay before the next delivery after a failure; `None` stands for the queue's backoff.
    delay_ms: Option<u64>,
    /// The owner can still settle the message until it is delivered again.
    may_settle_late: bool,
    loses_turn: bool,
}

/// Decides failure, delay and turn for a lease that has ended without a settlement.
fn verdict(exception: &Exception, sent: Sent, holder: Holder) -> Verdict {
    use FailurePolicy::{Count, Requeue, Suspect};
    let is_unseen = sent == Sent::No && !millrace_types::mutant!(UnsentCounted);
    let fault = match (exception.policy, exception.blame) {
        _ if is_unseen => Fault::Spared,
        (_, Blame::Spared) => Fault::Spared,
        (Suspect, Blame::Suspected) if exception.was_lost => Fault::Suspected,
        (Suspect, Blame::Suspected) => Fault::FirstLoss,
        (Count | Requeue, Blame::Suspected) | (_, Blame::Failed | Blame::Undecided) => {
            Fault::Failed
        }
    };
    let (delay_ms, may_settle_late) = match exception.policy {
        Suspect | Count => (None, true),
        Requeue => (Some(0), false),
    };
    Verdict {
        fault,
        // The leases of a single consumer end one by one. With a backoff, later messages would
        // reach its successor before the one that failed.
        delay_ms: if holder == Holder::OneOfMany {
            delay_ms
        } else {
            Some(0)
        },
        may_settle_late: may_settle_late && !is_unseen,
        loses_turn: holder == Holder::SingleIdle,
    }
}

impl Queue {
    /// Ends a lease that was not settled. A session that lets a lease end gets nothing more until
    /// its leader has seen a sign of life from the client, and opens the window again.
    pub(super) fn lapse(
        &mut self,
        offset: Offset,
        exception: Exception,
        lease: Lease,
        stamp: Stamp,
    ) {
        if self.semantics == Semantics::Legacy {
            return self.legacy_lapse(offset, exception, lease, stamp);
        }
        self.lose(offset, &exception, lease);
        let holder = self.holder(lease.owner);
        let verdict = verdict(&exception, lease.sent, holder);
        if verdict.loses_turn {
            self.sessions.take_turn(lease.owner);
        } else if exception.blame != Blame::Undecided {
            self.sessions.pause(lease.owner);
        }
        let lost = Exception {
            blame: Blame::default(),
            lapsed: verdict.may_settle_late.then_some(lease.owner),
            was_lost: exception.was_lost || verdict.fault == Fault::FirstLoss,
            is_suspect: exception.is_suspect || verdict.fault == Fault::Suspected,
            goes_first: holder != Holder::OneOfMany,
            ..exception
        };
        let has_failed = verdict.fault == Fault::Failed;
        if has_failed {
            let (delay_ms, note) = (verdict.delay_ms, LAPSED_NOTE);
            self.fail(offset, lost, &Failure { delay_ms, note }, stamp);
        } else {
            self.put_back(offset, lost, 0, stamp.elapsed);
        }
        let blame = if has_failed {
            Blame::Failed
        } else {
            Blame::Spared
        };
        self.return_followers(offset, blame, stamp);
    }

    /// Frees the owner's window, and tells the owner that its lease is over.
    fn lose(&mut self, offset: Offset, exception: &Exception, lease: Lease) {
        self.end_lease(offset, lease);
        let acquired = exception.acquired;
        let lost = self.notes().lost.entry(lease.owner).or_default();
        lost.push(LeaseId { offset, acquired });
    }

    fn holder(&self, owner: SessionId) -> Holder {
        let is_single = self.sessions.active() == Some(owner);
        match self.sessions.get(owner).filter(|_| is_single) {
            None => Holder::OneOfMany,
            Some(it) if it.leases.is_empty() && it.connection == Connection::Attached => {
                Holder::SingleIdle
            }
            Some(_) => Holder::Single,
        }
    }

    /// Ends the leases of the messages that were delivered behind one that has come back, so that
    /// its key keeps its order. They share its `blame`, because their consumer has had them, too.
    /// A call with an id keeps them instead, because its client may be at work on them.
    pub(super) fn return_followers(&mut self, offset: Offset, blame: Blame, stamp: Stamp) {
        let exception = self.ledger.exception(offset);
        if exception.is_none_or(|it| matches!(it.state, DeliveryState::Dying)) {
            return;
        }
        for follower in self.ledger.followers_of(offset).to_vec() {
            // A lease that is due has a verdict of its own.
            let leased = self.lease_of(follower);
            let leased = leased.filter(|(it, lease)| it.call.is_none() && !lease.is_pinned());
            let Some((exception, lease)) = leased.filter(|(_, it)| it.deadline > stamp.elapsed)
            else {
                continue;
            };
            self.lose(follower, &exception, lease);
            let returned = Exception {
                attempts: exception
                    .attempts
                    .saturating_add((blame == Blame::Failed).into()),
                lapsed: Some(lease.owner),
                ..exception
            };
            self.put_back(follower, returned, 0, stamp.elapsed);
        }
    }

    /// True if a session ends as soon as its connection does.
    pub(super) fn ends_with_connection(&self, session: &Session, gone: Gone) -> bool {
        let is_single = self.spec.rules.single_consumer;
        match (self.semantics, gone) {
            (Semantics::Legacy, _) => is_single,
            (Semantics::Current, Gone::Broker) => false,
            (Semantics::Current, Gone::Client) => {
                is_single || session.prefetches || session.policy == FailurePolicy::Requeue
            }
        }
    }

    /// Ends a session whose client is gone. Its leases end as if their time were over, unless the
    /// leader has not decided what that means. With `FailurePolicy::Count`, they run to their end.
    pub(super) fn end_session(&mut self, id: SessionId, stamp: Stamp) {
        let leases = self.sessions.get(id).map(|session| session.leases.keys());
        let leases: Vec<Offset> = leases.into_iter().flatten().copied().collect();
        for offset in leases {
            self.note_seen(offset, id);
            let Some((exception, lease)) = self.lease_of(offset) else {
                continue;
            };
            let runs_on = exception.policy == FailurePolicy::Count
                && lease.sent == Sent::Yes
                && lease.lease_ms != LEASE_UNTIMED
                && !self.spec.rules.single_consumer;
            if runs_on {
                // From now on the lease is like one of a `Receive` call.
                self.sessions.discharge(id, offset, lease.weight);
            } else if exception.blame != Blame::Undecided {
                self.lapse(offset, exception, lease, stamp);
            }
        }
        self.close_session(id, stamp.elapsed);
    }

    /// True if a message has failed as often as the queue allows.
    pub(super) fn is_at_limit(&self, exception: &Exception) -> bool {
        self.reaches_limit(exception.attempts)
    }

    /// True if a message is at the limit after one more failure.
    pub(super) fn is_last_attempt(&self, exception: &Exception) -> bool {
        self.reaches_limit(exception.attempts.saturating_add(1))
    }

    fn reaches_limit(&self, attempts: u32) -> bool {
        let limit = self.spec.deliveries_max;
        attempts >= limit
            && limit < u32::MAX
            && (self.dead_letters != DeadLetters::Dropped || self.spec.rules.drops_dead)
    }

    /// True if a message dies instead of being delivered again.
    pub(super) fn is_spent(&self, offset: Offset) -> bool {
        let exception = self.ledger.exception(offset);
        exception.is_some_and(|it| it.policy == FailurePolicy::Count && self.is_at_limit(it))
    }

    /// Ends a message that has come back and is about to be delivered, if it is spent or its time
    /// is over. Returns true if it did.
    pub(super) fn end_instead(&mut self, offset: Offset, stamp: Stamp) -> bool {
        let exception = self.ledger.exception(offset).copied();
        let Some(exception) = exception.filter(|_| self.semantics == Semantics::Current) else {
            return false;
        };
        if self.is_over(offset, stamp) {
            self.end_unheld(offset, DeathCause::Expired, stamp);
        } else if self.is_spent(offset) {
            let lapsed = None;
            let spent = Exception {
                lapsed,
                ..exception
            };
            self.give_up(offset, spent, DeathCause::Failed, SPENT_NOTE, stamp);
        } else {
            return false;
        }
        // The next message of its key may be ready now.
        self.notes().woken = true;
        true
    }
}
