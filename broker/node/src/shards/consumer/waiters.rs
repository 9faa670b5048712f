//! `Receive` calls that wait for a message at a queue, until their deadlines. Pure; the worker
//! answers the calls, in the order in which they came.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::time::Instant;

use millrace_engine::FailurePolicy;
use millrace_engine::command::Command;
use millrace_engine::outcome::Delivery;
use millrace_types::{Count, LogId, Refusal, SessionId};
use tokio::sync::oneshot;

use crate::base::options::WAITING_RECEIVES_MAX;

/// A `Receive` call that waits, and the way to answer it.
#[derive(Debug)]
pub(crate) struct Waiter {
    /// Owner of the leases that the call will get.
    pub(crate) owner: SessionId,
    /// The same for all tries of the call.
    pub(crate) call: Option<NonZeroU64>,
    /// Upper bound of the messages.
    pub(crate) messages_max: Count,
    /// Approximate upper bound of the bytes.
    pub(crate) bytes_max: u64,
    /// Length of the leases; `None` takes that of the queue.
    pub(crate) lease_ms: Option<u64>,
    pub(crate) policy: FailurePolicy,
    /// The call is answered without messages at this time.
    pub(crate) until: Instant,
    /// Sends the answer to the caller.
    pub(crate) reply: oneshot::Sender<Result<Vec<Delivery>, Refusal>>,
}

impl Waiter {
    /// The command that leases messages for this call.
    pub(crate) const fn command(&self, queue: LogId) -> Command {
        Command::Acquire {
            queue,
            owner: self.owner,
            messages_max: self.messages_max,
            bytes_max: self.bytes_max,
            lease_ms: self.lease_ms,
            policy: self.policy,
            waiting: 0,
            call: self.call,
        }
    }
}

/// All waiting calls of one shard.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    queues: BTreeMap<LogId, VecDeque<(u64, Waiter)>>,
    deadlines: BTreeSet<(Instant, u64, LogId)>,
    number: u64,
}

impl Waiters {
    /// Adds a call that waits.
    ///
    /// # Errors
    /// Returns the call if too many are waiting at the queue already.
    pub(crate) fn park(&mut self, queue: LogId, waiter: Waiter) -> Result<(), Waiter> {
        let waiting = self.queues.entry(queue).or_default();
        if waiting.len() >= WAITING_RECEIVES_MAX {
            let deadlines = &mut self.deadlines;
            waiting.retain(|(number, waiter)| {
                let gone = waiter.reply.is_closed();
                if gone {
                    deadlines.remove(&(waiter.until, *number, queue));
                }
                !gone
            });
            if waiting.len() >= WAITING_RECEIVES_MAX {
                return Err(waiter);
            }
        }
        self.number += 1;
        self.deadlines.insert((waiter.until, self.number, queue));
        waiting.push_back((self.number, waiter));
        Ok(())
    }

    /// Removes the calls that have to be tried again when `ready` messages are available: one for
    /// each message, because a call takes at least one. Cancelled calls are skipped.
    pub(crate) fn take(&mut self, queue: LogId, ready: u64) -> Vec<Waiter> {
        let mut taken = Vec::new();
        let Some(waiting) = self.queues.get_mut(&queue) else {
            return taken;
        };
        while (taken.len() as u64) < ready {
            let Some((number, waiter)) = waiting.pop_front() else {
                self.queues.remove(&queue);
                break;
            };
            self.deadlines.remove(&(waiter.until, number, queue));
            if !waiter.reply.is_closed() {
                taken.push(waiter);
            }
        }
        taken
    }

    /// Removes an earlier try of a call. It would take the leases of the later one away.
    pub(crate) fn withdraw(&mut self, queue: LogId, call: NonZeroU64) -> Option<Waiter> {
        let waiting = self.queues.get_mut(&queue)?;
        let at = waiting.iter().position(|(_, it)| it.call == Some(call))?;
        let (number, waiter) = waiting.remove(at)?;
        self.deadlines.remove(&(waiter.until, number, queue));
        if waiting.is_empty() {
            self.queues.remove(&queue);
        }
        Some(waiter)
    }

    /// Like `take`, among the calls that take suspects like any message.
    pub(crate) fn take_tolerant(&mut self, queue: LogId, suspects: u64) -> Vec<Waiter> {
        let mut taken = Vec::new();
        let Some(waiting) = self.queues.get_mut(&queue).filter(|_| suspects > 0) else {
            return taken;
        };
        for (number, waiter) in std::mem::take(waiting) {
            let is_able = waiter.policy != FailurePolicy::Suspect && !waiter.reply.is_closed();
            if is_able && (taken.len() as u64) < suspects {
                self.deadlines.remove(&(waiter.until, number, queue));
                taken.push(waiter);
            } else {
                waiting.push_back((number, waiter));
            }
        }
        if waiting.is_empty() {
            self.queues.remove(&queue);
        }
        taken
    }

    /// Number of calls that wait at a queue.
    pub(crate) fn len_at(&self, queue: LogId) -> Count {
        let calls = self.queues.get(&queue).map_or(0, VecDeque::len);
        Count::try_from(calls).unwrap_or(Count::MAX)
    }

    /// True if a call waits at a queue that could get a message. With `ready` 0, the queue has only
    /// suspects that may not be delivered alone now.
    pub(crate) fn waits(&self, queue: LogId, ready: u64) -> bool {
        let mut calls = self.queues.get(&queue).into_iter().flatten();
        calls.any(|(_, call)| ready > 0 || call.policy != FailurePolicy::Suspect)
    }

    /// Removes the calls whose time is over.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Waiter> {
        let mut expired = Vec::new();
        while let Some(&(until, number, queue)) = self.deadlines.first() {
            if until > now {
                break;
            }
            self.deadlines.pop_first();
            let Some(waiting) = self.queues.get_mut(&queue) else {
                continue;
            };
            if let Some(at) = waiting.iter().position(|(n, _)| *n == number) {
                expired.extend(waiting.remove(at).map(|(_, waiter)| waiter));
            }
            if waiting.is_empty() {
                self.queues.remove(&queue);
            }
        }
        expired
    }

    /// Removes all calls, when the shard stops.
    pub(crate) fn take_all(&mut self) -> Vec<Waiter> {
        self.deadlines.clear();
        let queues = std::mem::take(&mut self.queues);
        queues
            .into_values()
            .flatten()
            .map(|(_, waiter)| waiter)
            .collect()
    }

    /// The earliest deadline of a waiting call.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(until, _, _)| *until)
    }

    /// Number of waiting calls.
    pub(crate) fn len(&self) -> u64 {
        self.deadlines.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    type Answer = oneshot::Receiver<Result<Vec<Delivery>, Refusal>>;

    fn waiter(owner: u64, until: Instant) -> (Waiter, Answer) {
        let (reply, answer) = oneshot::channel();
        let waiter = Waiter {
            owner: SessionId::new(owner),
            call: NonZeroU64::new(owner),
            messages_max: 1,
            bytes_max: 1,
            lease_ms: None,
            policy: FailurePolicy::Suspect,
            until,
            reply,
        };
        (waiter, answer)
    }

    fn owners(waiters: &[Waiter]) -> Vec<u64> {
        waiters.iter().map(|waiter| waiter.owner.get()).collect()
    }

    #[test]
    fn the_first_to_wait_is_the_first_to_be_served() {
        let now = Instant::now();
        let queue = LogId::new(1);
        let mut waiters = Waiters::default();
        let answers: Vec<Answer> = (1..=4)
            .map(|owner| {
                let (waiter, answer) = waiter(owner, now);
                waiters.park(queue, waiter).unwrap();
                answer
            })
            .collect();
        drop(answers.into_iter().nth(1));
        assert_eq!(waiters.len(), 4);
        assert!(waiters.take(LogId::new(2), 1).is_empty());
        // Every answer was dropped with the iterator, so all calls were cancelled.
        assert!(waiters.take(queue, 9).is_empty());
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn suspects_wake_only_the_calls_that_take_them_like_any_message() {
        let (now, queue) = (Instant::now(), LogId::new(1));
        let (mut waiters, mut answers) = (Waiters::default(), Vec::new());
        for (owner, policy) in (1..).zip([FailurePolicy::Suspect, FailurePolicy::Count]) {
            assert!(!waiters.waits(queue, 0));
            let (waiter, answer) = waiter(owner, now);
            waiters.park(queue, Waiter { policy, ..waiter }).unwrap();
            answers.push(answer);
        }
        assert!(waiters.waits(queue, 0));
        assert_eq!(owners(&waiters.take_tolerant(queue, 9)), [2]);
        assert_eq!((waiters.len(), waiters.len_at(queue)), (1, 1));
    }

    #[test]
    fn a_waiting_call_ends_at_its_own_deadline() {
        let now = Instant::now();
        let queue = LogId::new(1);
        let mut waiters = Waiters::default();
        let (late, _late) = waiter(1, now + Duration::from_secs(9));
        let (soon, _soon) = waiter(2, now + Duration::from_secs(1));
        waiters.park(queue, late).unwrap();
        waiters.park(queue, soon).unwrap();
        assert_eq!(waiters.next_deadline(), Some(now + Duration::from_secs(1)));
        assert_eq!(owners(&waiters.expire(now + Duration::from_secs(2))), [2]);
        assert_eq!(owners(&waiters.take(queue, 5)), [1]);
        assert_eq!(waiters.next_deadline(), None);
    }

    #[test]
    fn a_call_too_many_is_refused_unless_another_was_given_up() {
        let now = Instant::now();
        let queue = LogId::new(1);
        let mut waiters = Waiters::default();
        let mut answers = Vec::new();
        for owner in 0..WAITING_RECEIVES_MAX as u64 {
            let (waiter, answer) = waiter(owner, now);
            waiters.park(queue, waiter).unwrap();
            answers.push(answer);
        }
        let (extra, _extra) = waiter(u64::MAX, now);
        let extra = waiters.park(queue, extra).unwrap_err();
        answers.pop();
        waiters.park(queue, extra).unwrap();
        assert_eq!(waiters.len(), WAITING_RECEIVES_MAX as u64);
    }
}
