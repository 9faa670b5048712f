//! The ways in: whether a queue takes a batch, what it displaces, and the times of its messages.

use millrace_engine::spec::{Overflow, Paused};
use millrace_engine::{Exit, FailurePolicy, Way};
use millrace_types::ErrorCode;

use super::{Body, Dimension, Message, Model, State};

impl Model {
    fn displaces(&self, way: Way) -> bool {
        self.spec.rules.overflow != Overflow::Reject && way != Way::Redrive
    }

    /// Leaving messages count apart in a queue that displaces. Their own limit is out of reach.
    fn counts(&self, message: &Message) -> bool {
        let rules = &self.spec.rules;
        let is_excluded = rules.excludes_in_flight && message.lease().is_some();
        !is_excluded && (rules.overflow == Overflow::Reject || message.route().is_none())
    }

    /// The limits that a batch would exceed beside some of the messages.
    fn exceeded(&self, batch: &[Body], beside: impl Fn(&Message) -> bool) -> Vec<Dimension> {
        let held = self
            .messages
            .iter()
            .filter(|it| self.counts(it) && beside(it));
        let sizes = held
            .map(|it| &it.body)
            .chain(batch)
            .map(|it| u64::from(it.size));
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), it| (count + 1, bytes + it));
        let mut limits = Vec::new();
        if self.spec.messages_max.is_some_and(|max| count > max) {
            limits.push(Dimension::Messages);
        }
        // A message that the broker moves may exceed the limit if it is alone.
        if self.spec.bytes_max.is_some_and(|max| bytes > max) && count > 1 {
            limits.push(Dimension::Bytes);
        }
        limits
    }

    /// Whether a single message that the broker moves may pass the limits of a queue that rejects:
    /// while the queue is below them, or below twice as much if it holds only letters that leave.
    fn lets_pass(&self, way: Way, batch: &[Body]) -> bool {
        let held: Vec<&Message> = self.messages.iter().filter(|it| self.counts(it)).collect();
        let is_letter = matches!(way, Way::DeadLetter | Way::Redrive);
        let times = 1 + u64::from(is_letter && held.iter().all(|it| it.route().is_some()));
        let bytes: u64 = held.iter().map(|it| u64::from(it.body.size)).sum();
        let (messages_max, bytes_max) = (self.spec.messages_max, self.spec.bytes_max);
        way != Way::Publish
            && batch.len() == 1
            && self.spec.rules.overflow == Overflow::Reject
            && messages_max.is_none_or(|max| (held.len() as u64) < times * max)
            && bytes_max.is_none_or(|max| bytes < times * max)
    }

    /// Whether the time to live of a copy ran out before it came.
    fn comes_too_late(&self, body: &Body) -> bool {
        let begin = body.stored.min(self.now.wall) + self.spec.rules.delay_ms;
        let begin = begin.max(body.deliver_at.unwrap_or(0));
        body.ttl.is_some_and(|ttl| begin + ttl < self.now.wall)
    }

    /// All reasons not to take a batch now. A publish is refused for them, and the others wait.
    pub(crate) fn objections(&self, way: Way, batch: &[Body]) -> Vec<ErrorCode> {
        let mut reasons = Vec::new();
        if self.pauses(Paused::Publishing) {
            reasons.push(ErrorCode::Paused);
        }
        let stays = |it: &Message| !(self.displaces(way) && it.is_at_rest());
        let bytes: u64 = batch.iter().map(|it| u64::from(it.size)).sum();
        let is_too_large =
            way == Way::Publish && self.spec.bytes_max.is_some_and(|max| bytes > max);
        if is_too_large || !(self.exceeded(batch, stays).is_empty() || self.lets_pass(way, batch)) {
            reasons.push(ErrorCode::QueueFull);
        }
        let has_priority = self.is_ordered() && batch.iter().any(|it| it.priority > 0);
        if way == Way::Publish && has_priority {
            reasons.push(ErrorCode::InvalidArgument);
        }
        reasons
    }

    /// Like `objections`, for a publish that must not overtake a refused one of its stream.
    pub(crate) fn objections_in_stream(&self, stream: u64, batch: &[Body]) -> Vec<ErrorCode> {
        let mut reasons = self.objections(Way::Publish, batch);
        let mut keys = batch.iter().filter_map(|it| it.key);
        if self.is_ordered() && keys.any(|key| self.refused.contains(&(stream, key))) {
            reasons.extend([ErrorCode::QueueFull, ErrorCode::Paused]);
        }
        reasons
    }

    pub(crate) fn refuse_in_stream(&mut self, stream: u64, batch: &[Body], code: ErrorCode) {
        if self.is_ordered() && code != ErrorCode::InvalidArgument {
            let keys = batch.iter().filter_map(|it| it.key);
            self.refused.extend(keys.map(|key| (stream, key)));
        }
    }

    /// Notes the settings that have a say about a batch.
    pub(crate) fn note_offer(&mut self, batch: &[Body]) {
        if self.pauses(Paused::Publishing) {
            self.effects.insert(Dimension::Pause);
            return;
        }
        if self.messages.iter().any(|it| it.lease().is_some()) {
            self.effects.insert(Dimension::Counted);
        }
        for limit in self.exceeded(batch, |_| true) {
            self.effects.extend([limit, Dimension::Full]);
        }
    }

    pub(crate) fn admit(&mut self, way: Way, batch: &[Body]) {
        let mut living = batch.to_vec();
        living.retain(|it| way != Way::Copy || !self.comes_too_late(it));
        let displaces = self.displaces(way) && !living.is_empty();
        while displaces && !self.exceeded(&living, |_| true).is_empty() {
            let candidates = self.messages.iter().filter(|it| it.is_at_rest());
            let oldest = candidates.min_by_key(|it| (!it.is_due, it.offset));
            let offset = oldest.unwrap().offset;
            match self.spec.rules.overflow {
                Overflow::DeadLetter => self.bury(offset, Exit::Displaced),
                Overflow::DropOldest | Overflow::Reject => self.end(offset, Exit::Displaced),
            }
        }
        for body in batch {
            self.enter(way, *body);
        }
    }

    fn enter(&mut self, way: Way, body: Body) {
        let (rules, entered) = (self.spec.rules, self.now.wall);
        let (own_due, ttl) = match way {
            Way::Publish | Way::Copy => (body.deliver_at, body.ttl),
            Way::DeadLetter | Way::Redrive => (None, None),
        };
        let after_delay = |start: u64| (start + rules.delay_ms).max(own_due.unwrap_or(0));
        let due = after_delay(entered);
        let by_queue = rules.ttl_ms.map(|after| (entered, due + after));
        // After a clock was corrected, the stored time may lie in the future.
        let stored = body.stored.min(entered);
        let by_message = ttl.map(|ttl| (stored, after_delay(stored) + ttl));
        let joins_now = due == entered + rules.delay_ms;
        if rules.delay_ms > 0 {
            self.effects.insert(Dimension::Delay);
        }
        if body.priority > 9 && !self.is_ordered() {
            self.effects.insert(Dimension::Priorities);
        }
        let is_behind = self
            .messages
            .iter()
            .any(|it| it.is_in_line && it.state == State::Waiting);
        let is_in_line = joins_now && self.is_ordered() && (due > entered || is_behind);
        self.messages.push(Message {
            offset: self.entered,
            body,
            state: State::Waiting,
            deliveries: 0,
            last_holder: None,
            key: body.key.filter(|_| self.is_ordered()),
            priority: if self.is_ordered() {
                0
            } else {
                body.priority.min(rules.priorities.unwrap_or(9))
            },
            entered,
            own_due: own_due.filter(|own_due| *own_due > entered),
            due,
            returned_at: 0,
            is_due: due <= entered && !is_in_line,
            life: by_queue.into_iter().chain(by_message).min_by_key(|it| it.1),
            is_overdue: false,
            is_in_line,
            place: joins_now.then_some((self.entered, u64::MAX)),
            arrival: self.entered + 1,
            failures: 0,
            policy: FailurePolicy::Suspect,
            losses: 0,
            is_handed_over: false,
        });
        self.entered += 1;
    }
}
