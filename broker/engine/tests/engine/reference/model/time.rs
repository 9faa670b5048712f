//! Due times and expiry, which go by the time of day, and what a new declaration does to them.

use millrace_engine::Exit;
use millrace_engine::spec::QueueSpec;

use super::{Dimension, Message, Model, Now, State};

impl Message {
    fn has_expired(&self, now: Now) -> bool {
        self.life.is_some_and(|(_, end)| end <= now.wall)
    }

    /// True if its time is over even without the time that the clock has skipped since it began.
    fn has_surely_expired(&self, now: Now) -> bool {
        self.life.is_some_and(|(start, end)| {
            let skip = now.skip.filter(|(from, _)| start <= *from);
            end + skip.map_or(0, |(_, skipped)| skipped) <= now.wall
        })
    }
}

impl Model {
    /// Does everything that is due by now.
    pub(crate) fn advance(&mut self) {
        self.end_leases_and_sessions();
        self.follow_usage();
        let now = self.now;
        for message in &mut self.messages {
            if matches!(message.state, State::Backoff { until } if until <= now.elapsed) {
                message.state = State::Waiting;
            }
        }
        self.expire();
        while let Some(offset) = self.next_due() {
            self.become_due(offset);
        }
    }

    fn expire(&mut self) {
        let now = self.now;
        // Things that are due happen before a command. So an expired message that the command sets
        // aside ends with the next entry, which the shard has to ask for at once.
        let is_new = |it: &Message| it.returned_at == self.entry && it.state != State::Waiting;
        let is_over = |it: &Message| it.is_at_rest() && it.has_surely_expired(now);
        // So do the messages of its key that have come back with it.
        let follows_new = |it: &Message| {
            it.deliveries > 0 && self.ahead_of(it).any(|it| is_over(it) && is_new(it))
        };
        let ends = |it: &Message| is_over(it) && !is_new(it) && !follows_new(it);
        for offset in self.offsets(ends) {
            self.effects
                .extend([Dimension::Expiry, Dimension::ExpiryAction]);
            match self.spec.rules.buries_expired {
                true => self.bury(offset, Exit::Expired),
                false => self.end(offset, Exit::Expired),
            }
        }
        for message in &mut self.messages {
            let is_over = message.has_surely_expired(now);
            if is_over {
                // The message has had its time, even if the clock goes back during its lease.
                message.life = Some((0, 0));
            }
            let is_overdue = message.is_at_rest() && message.has_expired(now) && !is_over;
            if is_overdue && message.state != State::Parked {
                (message.state, message.is_due, message.is_in_line) = (State::Waiting, true, false);
            }
            let is_back = message.is_overdue && !is_overdue && message.deliveries == 0;
            match message.key {
                // Later messages of its key would overtake it if it waited for its due time again.
                Some(_) if is_back => message.place = Some((message.offset, u64::MAX)),
                None if is_back && message.due > message.entered => {
                    message.is_due = message.due <= now.wall;
                }
                _ => {}
            }
            message.is_overdue = is_overdue;
        }
    }

    /// A message that is due stays so if the clock goes back, since it might have been delivered.
    /// Those in line become due in their order, whatever the clock does.
    fn next_due(&self) -> Option<u64> {
        let waiting = || {
            self.messages
                .iter()
                .filter(|it| !it.is_due && it.is_at_rest())
        };
        let due = waiting().filter(|it| it.due <= self.now.wall);
        let due = due.min_by_key(|it| it.due)?;
        let first = waiting().find(|it| it.is_in_line && due.is_in_line);
        Some(first.unwrap_or(due).offset)
    }

    fn become_due(&mut self, offset: u64) {
        // The end of a key is behind the messages that are due, and before later ones that still
        // wait for the queue's delay.
        let in_line = self.offsets(|it| it.is_in_line);
        let before = in_line
            .first()
            .map_or(self.entered, |first| offset.max(*first));
        self.places += 1;
        let (place, arrival, now) = ((before, self.places), self.entered, self.now.wall);
        let message = self.message(offset);
        message.is_in_line = false;
        if let Some(own_due) = message.own_due.filter(|own_due| *own_due > now) {
            (message.due, message.place) = (own_due, None);
            return;
        }
        message.is_due = true;
        if message.place.is_none() {
            (message.place, message.arrival) = (Some(place), arrival);
        }
    }

    /// Messages keep their keys and their times, except that a shorter delay holds in line.
    pub(crate) fn declare(&mut self, spec: QueueSpec) {
        for message in self.messages.iter_mut().filter(|it| it.is_in_line) {
            message.due = message.due.min(message.entered + spec.rules.delay_ms);
        }
        if !spec.rules.single_consumer {
            self.turn = None;
        }
        self.usage.used_at = self.now.elapsed;
        self.usage.is_abandoned &= spec.rules.auto_delete || spec.rules.unused_ttl_ms.is_some();
        self.spec = spec;
        for session in self.sessions.clone() {
            if session.parity.is_some() && self.promises_order() {
                self.close(session.consumer.id);
            }
        }
    }
}
