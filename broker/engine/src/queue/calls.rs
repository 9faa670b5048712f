//! `Receive` calls, which lease messages without a session.

use alloc::vec::Vec;
use core::num::NonZeroU64;

use millrace_types::{Count, Offset, SessionId, Stamp};

use super::Queue;
use super::consume::Taker;
use super::ledger::{Exception, Lease, Sent};
use crate::limits::{ACQUIRE_MESSAGES_MAX, DELIVERIES_MAX, KEY_BATCH_MAX};
use crate::outcome::{Delivery, Outcome};
use crate::policy::FailurePolicy;
use crate::refusal;
use crate::semantics::Semantics;

/// Upper bounds of what a `Receive` call gets, as in `Command::Acquire`.
pub(crate) struct AcquireLimits {
    pub(crate) owner: SessionId,
    pub(crate) messages_max: Count,
    pub(crate) bytes_max: u64,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) policy: FailurePolicy,
    pub(crate) waiting: Count,
    pub(crate) call: Option<NonZeroU64>,
}

/// A call that is being answered.
struct Call {
    id: Option<NonZeroU64>,
    owner: SessionId,
    policy: FailurePolicy,
    lease_ms: u64,
    messages_max: usize,
    bytes_max: u64,
    bytes: u64,
    taken: Vec<Delivery>,
}

impl Call {
    const fn is_full(&self) -> bool {
        self.taken.len() >= self.messages_max || self.bytes > self.bytes_max
    }
}

impl Queue {
    pub(crate) fn acquire(&mut self, wish: &AcquireLimits, stamp: Stamp) -> Outcome {
        if self.frozen {
            return Outcome::Refused(refusal::orphaned(&self.address));
        }
        if self.spec.rules.single_consumer {
            return Outcome::Refused(refusal::needs_session(&self.address));
        }
        if let Err(refusal) = self.touch(stamp.elapsed) {
            return Outcome::Refused(refusal);
        }
        if self.semantics == Semantics::Current {
            self.sessions.waiting_calls = wish.waiting;
        }
        let mut call = Call {
            id: wish.call,
            owner: wish.owner,
            policy: self.policy(wish.policy),
            lease_ms: self.lease_ms(wish.lease_ms),
            messages_max: wish.messages_max.min(ACQUIRE_MESSAGES_MAX) as usize,
            bytes_max: wish.bytes_max,
            bytes: 0,
            taken: Vec::new(),
        };
        self.take_over(&mut call, stamp);
        if call.taken.is_empty() && !self.take_suspect(&mut call, stamp) {
            self.take_together(&mut call, stamp);
        }
        if self.starved && !call.taken.is_empty() {
            self.note_delivered();
        }
        Outcome::Acquired(call.taken)
    }

    /// Gives the call what its earlier tries hold. That is no new delivery, but the leases start
    /// anew and get the owner of this try, so that an abandoned try cannot release them any more.
    fn take_over(&mut self, call: &mut Call, stamp: Stamp) {
        let Some(id) = call.id.filter(|_| !self.is_stopped) else {
            return;
        };
        let held = self.ledger.leased_to(id);
        let held = held.filter_map(|offset| Some((offset, self.lease_of(offset)?)));
        let mut held: Vec<_> = held.filter(|(_, (_, it))| !it.is_pinned()).collect();
        held.sort_by_key(|(_, (exception, _))| exception.place);
        for (offset, (exception, lease)) in held.into_iter().take(call.messages_max) {
            let lease = Lease {
                owner: call.owner,
                lease_ms: call.lease_ms,
                ..lease
            };
            self.extend(offset, exception, lease, stamp.elapsed);
            call.taken
                .push(self.delivery_again(offset, &exception, lease));
        }
    }

    /// Gives the call a suspect, if one is to be delivered alone now. Returns true if it did.
    fn take_suspect(&mut self, call: &mut Call, stamp: Stamp) -> bool {
        if call.policy != FailurePolicy::Suspect || call.is_full() {
            return false;
        }
        let Some(offset) = self.next_suspect(1) else {
            return false;
        };
        if self.semantics == Semantics::Current {
            // One of the waiting calls may get the next suspect.
            self.notes().woken = true;
        }
        !self.end_instead(offset, stamp) && self.take(call, offset, stamp)
    }

    fn take_together(&mut self, call: &mut Call, stamp: Stamp) {
        let mut budget = DELIVERIES_MAX;
        let has_returned = self.ledger.has_returned();
        let takes_suspects = call.policy != FailurePolicy::Suspect && has_returned;
        let takes_batches = call.policy == FailurePolicy::Count && self.ledger.spans().has_keys();
        while call.taken.len() < call.messages_max && self.bring_forward(stamp, &mut budget) {
            let next = match takes_suspects {
                true => self.choose_of_all(),
                false => self.choose(),
            };
            let Some(offset) = next.filter(|_| self.may_deliver_together()) else {
                return;
            };
            if has_returned && self.end_instead(offset, stamp) {
                let Some(left) = budget.checked_sub(1) else {
                    return;
                };
                budget = left;
                continue;
            }
            if !self.take(call, offset, stamp) {
                return;
            }
            self.count_choice();
            if takes_batches {
                self.take_followers(call, offset, stamp);
            }
        }
    }

    /// Gives the call the messages that come behind `first` in the order of their key.
    fn take_followers(&mut self, call: &mut Call, first: Offset, stamp: Stamp) {
        let mut last = first;
        for _ in 1..KEY_BATCH_MAX {
            if call.is_full() || !self.may_deliver_together() {
                return;
            }
            let Some(next) = self.ledger.next_of_key(last) else {
                return;
            };
            // Such a message ends when it is the first of its key.
            let ends = self.is_over(next, stamp) || self.is_spent(next);
            if ends || !self.take(call, next, stamp) {
                return;
            }
            self.ledger.follow(next);
            last = next;
        }
    }

    /// Leases a message to the call, unless it exceeds the call's bytes. Returns true if it did.
    fn take(&mut self, call: &mut Call, offset: Offset, stamp: Stamp) -> bool {
        let taker = Taker {
            offset,
            owner: call.owner,
            policy: call.policy,
            lease_ms: None,
            weight: self.ledger.spans().weight(offset),
        };
        call.bytes = call.bytes.saturating_add(taker.weight);
        if call.bytes > call.bytes_max && !call.taken.is_empty() {
            return false;
        }
        // These leases count as sent: the outcome is the answer to the call, and nothing could
        // report later whether the client got it.
        let delivery = self.hand_out(&taker, call.lease_ms, Sent::Yes, stamp);
        if call.id.is_some()
            && let Some(leased) = self.ledger.exception(offset).copied()
        {
            let call = call.id;
            self.ledger.put(offset, Exception { call, ..leased });
        }
        call.taken.push(delivery);
        true
    }
}
