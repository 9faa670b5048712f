//! The ends of leases and sessions: by settlement, by time, and by the loss of a connection.

use millrace_engine::FailurePolicy::{Count, Requeue, Suspect};
use millrace_engine::command::{Blame, Settle};
use millrace_engine::spec::DeadLetters;
use millrace_engine::{Exit, Gone};

use super::{Consumer, Dimension, Lease, Message, Model, Session, State};

impl Model {
    pub(crate) fn session(&mut self, id: u64) -> Option<&mut Session> {
        self.sessions.iter_mut().find(|it| it.consumer.id == id)
    }

    /// True if the message dies instead of its next delivery.
    pub(crate) fn is_exhausted(&self, message: &Message) -> bool {
        message.policy == Count && self.is_at_limit(message)
    }

    /// True if the next failure of the message is its last.
    pub(super) fn is_last_attempt(&self, message: &Message) -> bool {
        self.has_limit() && message.failures + 1 >= self.spec.deliveries_max
    }

    fn is_at_limit(&self, message: &Message) -> bool {
        self.has_limit() && message.failures >= self.spec.deliveries_max
    }

    fn has_limit(&self) -> bool {
        self.dead_letters != DeadLetters::Dropped || self.spec.rules.drops_dead
    }

    /// Ends a message that was rejected or has failed too often.
    pub(super) fn give_up(&mut self, offset: u64) {
        if !self.spec.rules.parks_failed {
            return self.bury(offset, Exit::Dropped);
        }
        let message = self.message(offset);
        (message.state, message.last_holder) = (State::Parked, None);
    }

    fn put_back(&mut self, offset: u64, delay: u64) {
        let until = self.now.elapsed + delay;
        self.message(offset).state = match delay {
            0 => State::Waiting,
            _ => State::Backoff { until },
        };
    }

    /// Counts a failure. Without a delay, the message waits for the queue's backoff.
    fn fail(&mut self, offset: u64, holder: Consumer, delay: Option<u64>) {
        self.message(offset).failures += 1;
        let message = self.find(offset).unwrap();
        let factor = u64::from(self.spec.backoff_factor_milli / 1000);
        let grown = self.spec.backoff_initial_ms * factor.pow(message.failures.min(9) - 1);
        let backoff = grown.min(self.spec.backoff_max_ms);
        if self.is_at_limit(message) {
            self.effects.insert(Dimension::Deliveries);
            if holder.policy != Count {
                return self.give_up(offset);
            }
        }
        if delay.is_none() {
            self.effects.insert(Dimension::Backoff);
        }
        self.put_back(offset, delay.unwrap_or(backoff));
    }

    /// Returns the messages that a call got behind one of the same key, which has come back.
    fn return_followers(&mut self, offset: u64, failures: u32) {
        let runs_on = |it: &Message| it.lease().is_some_and(|it| it.until > self.now.elapsed);
        let is_behind = |it: &Message| self.ahead_of(it).any(|ahead| ahead.offset == offset);
        for follower in self.offsets(|it| runs_on(it) && is_behind(it)) {
            let message = self.message(follower);
            message.last_holder = message.lease().map(|lease| lease.holder);
            message.state = State::Waiting;
            message.failures += failures;
        }
    }

    /// Ends a lease that was not settled.
    fn lose(&mut self, offset: u64) {
        let Some(Lease { holder, blame, .. }) = self.message(offset).lease() else {
            return;
        };
        self.effects.insert(Dimension::Policy);
        let is_single = self.turn == Some(holder.id);
        let message = self.message(offset);
        message.last_holder = (blame != Blame::Undecided).then_some(holder);
        // The leases of a single consumer end one by one, and its successor must get them in order.
        // So none waits for a backoff, even if the consumer then keeps its turn.
        message.is_handed_over = is_single;
        let has_failed = match (blame, holder.policy) {
            (Blame::Undecided | Blame::Spared, _) => false,
            (Blame::Suspected, Suspect) => {
                self.message(offset).losses += 1;
                false
            }
            (Blame::Failed, _) | (Blame::Suspected, Count | Requeue) => true,
        };
        self.return_followers(offset, has_failed.into());
        match has_failed {
            true if is_single || holder.policy == Requeue => self.fail(offset, holder, Some(0)),
            true => self.fail(offset, holder, None),
            false => self.put_back(offset, 0),
        }
    }

    fn end_session(&mut self, id: u64) {
        for offset in self.offsets(|it| it.is_held_by(id)) {
            self.lose(offset);
        }
        self.sessions.retain(|it| it.consumer.id != id);
        self.turn.take_if(|turn| *turn == id);
    }

    pub(super) fn end_leases_and_sessions(&mut self) {
        let now = self.now.elapsed;
        let due = self
            .messages
            .iter()
            .filter_map(|it| Some((it, it.lease()?)));
        let due = due.filter(|(_, lease)| lease.until <= now);
        let mut due: Vec<_> = due
            .map(|(it, lease)| (it.place, it.offset, lease.holder.id))
            .collect();
        due.sort_unstable();
        for (_, offset, id) in due {
            self.effects.insert(Dimension::Lease);
            self.lose(offset);
            let is_last = self.turn == Some(id) && self.holds(id) == 0;
            let Some(session) = self.session(id) else {
                continue;
            };
            // A session without a connection waits for its client.
            (session.is_stalled, session.has_lost_turn) = (true, is_last && session.ends.is_none());
            if session.has_lost_turn {
                self.turn = None;
            }
        }
        for Session { consumer, ends, .. } in self.sessions.clone() {
            if ends.is_none_or(|ends| ends > now) {
                continue;
            }
            // With `Count`, a lost connection only counts when the lease ends.
            match consumer.policy == Count && !self.spec.rules.single_consumer {
                true => self.sessions.retain(|it| it.consumer != consumer),
                false => self.end_session(consumer.id),
            }
        }
    }

    pub(crate) fn judge(&mut self, offset: u64, blame: Blame) {
        if let State::InFlight(lease) = &mut self.message(offset).state {
            lease.blame = blame;
        }
    }

    pub(crate) fn detach(&mut self, id: u64, gone: Gone, ttl: u64) {
        for offset in self.offsets(|it| it.is_held_by(id)) {
            self.effects.insert(Dimension::Gone);
            self.message(offset).returned_at = self.entry;
        }
        let (ends, is_single) = (self.now.elapsed + ttl, self.spec.rules.single_consumer);
        let session = self.session(id).unwrap();
        session.ends = Some(ends);
        if gone == Gone::Client && (is_single || session.consumer.policy == Requeue) {
            self.end_session(id);
        }
    }

    /// A consumer that says goodbye gives its messages back.
    pub(crate) fn close(&mut self, id: u64) {
        for offset in self.offsets(|it| it.is_held_by(id)) {
            self.judge(offset, Blame::Undecided);
        }
        self.end_session(id);
    }

    /// Settles the latest delivery of a message. Returns false if that is too late.
    pub(crate) fn settle(&mut self, holder: Consumer, offset: u64, settle: &Settle) -> bool {
        let (now, length) = (self.now.elapsed, self.spec.lease_ms);
        let lease = self.message(offset).lease();
        self.message(offset).returned_at = self.entry;
        let is_allowed = match settle {
            _ if lease.is_some() => true,
            Settle::Accept | Settle::Reject { .. } => holder.policy != Requeue,
            Settle::Retry { .. } | Settle::Extend => holder.policy == Count,
            Settle::Release { .. } => false,
        };
        if !is_allowed {
            return false;
        }

        match (settle, lease) {
            (Settle::Accept, _) => self.end(offset, Exit::Accepted),
            (Settle::Reject { .. }, _) => {
                if self.spec.rules.parks_failed {
                    self.return_followers(offset, 0);
                }
                self.give_up(offset);
            }
            (Settle::Release { delay_ms }, _) => {
                self.return_followers(offset, 0);
                self.put_back(offset, *delay_ms);
            }
            (Settle::Retry { delay_ms, .. }, Some(_)) => {
                self.return_followers(offset, 1);
                let message = self.message(offset);
                message.last_holder = (holder.policy == Count).then_some(holder);
                // Its consumer has survived it, so it is no suspect any more.
                message.losses = message.losses.min(1);
                self.fail(offset, holder, *delay_ms);
            }
            (Settle::Retry { delay_ms, .. }, None) => self.put_back(offset, delay_ms.unwrap()),
            (Settle::Extend, Some(lease)) => {
                let until = now + lease.length;
                self.message(offset).state = State::InFlight(Lease { until, ..lease });
            }
            (Settle::Extend, None) => self.put_back(offset, length),
        }
        true
    }
}
