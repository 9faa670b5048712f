//! Which messages a consumer may get next, and which it has to get.

use millrace_engine::command::Blame;
use millrace_engine::outcome::{Delivery, MessageState};
use millrace_engine::spec::Paused;
use millrace_engine::{FailurePolicy, Queue};

use super::{Dimension, Lease, Message, Model, Session, State};
use crate::reference::{Checked, require};
use crate::support::at;

/// Upper bound of the messages of one key that a call gets.
const KEY_BATCH: usize = 10;

/// A session or a `Receive` call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Consumer {
    pub(crate) id: u64,
    pub(crate) policy: FailurePolicy,
}

impl Message {
    pub(super) const fn is_suspect(&self) -> bool {
        self.losses >= 2
    }

    /// True if at most its key holds it back.
    pub(crate) fn is_deliverable(&self) -> bool {
        self.state == State::Waiting && self.is_due && !self.is_overdue
    }

    fn goes_alone_to(&self, consumer: Consumer) -> bool {
        self.is_suspect() && consumer.policy == FailurePolicy::Suspect
    }

    pub(crate) fn is_held_by(&self, id: u64) -> bool {
        self.lease().is_some_and(|lease| lease.holder.id == id)
    }
}

impl Model {
    /// The messages that hold the key for which this one waits.
    pub(super) fn ahead_of(&self, message: &Message) -> impl Iterator<Item = &Message> {
        let (key, place) = (message.key, message.place);
        let line = if key.is_some() {
            &self.messages[..]
        } else {
            &[]
        };
        let holds_key = move |it: &&Message| it.key == key && it.route().is_none();
        // An overdue message holds its key against all that were not delivered yet.
        let is_new = message.deliveries == 0 && !message.is_overdue;
        let is_earlier = move |it: &&Message| {
            it.place.is_some() && it.place < place
                || is_new && it.is_overdue && it.state == State::Waiting
        };
        line.iter().filter(holds_key).filter(is_earlier)
    }

    /// The messages that only wait for a consumer, the most urgent first.
    fn ready(&self) -> Vec<&Message> {
        let waiting = self.messages.iter().filter(|it| it.is_deliverable());
        let mut ready: Vec<_> = waiting
            .filter(|it| self.ahead_of(it).next().is_none())
            .collect();
        let goes_first = |it: &Message| it.is_handed_over && self.spec.rules.single_consumer;
        ready.sort_by_key(|it| (!goes_first(it), std::cmp::Reverse(it.priority)));
        ready
    }

    pub(super) fn holds(&self, id: u64) -> usize {
        self.messages.iter().filter(|it| it.is_held_by(id)).count()
    }

    fn has_no_place(&self) -> bool {
        let max = self.spec.in_flight_max as usize;
        let takes_place = |it: &&Message| {
            it.lease().is_some() || max == 1 && matches!(it.state, State::Backoff { .. })
        };
        self.messages.iter().filter(takes_place).count() >= max
    }

    /// The consumers that work on a suspect.
    fn probing(&self) -> Vec<u64> {
        let holder = |it: &Message| {
            it.lease()
                .map(|it| it.holder)
                .filter(|h| it.goes_alone_to(*h))
        };
        self.messages
            .iter()
            .filter_map(holder)
            .map(|it| it.id)
            .collect()
    }

    /// A quarter of the consumers, and at least one.
    fn probing_max(&self, asking: Consumer) -> usize {
        let holders = self
            .messages
            .iter()
            .filter_map(Message::lease)
            .map(|it| it.holder.id);
        let sessions = self.sessions.iter().map(|it| it.consumer.id);
        let all = holders.chain(sessions).chain([asking.id]);
        (all.collect::<std::collections::BTreeSet<_>>().len() / 4).max(1)
    }

    /// The ready messages that a consumer with room can take: ordinary ones, and those that it
    /// would get alone.
    fn offers(&self, consumer: Consumer) -> (Vec<&Message>, Vec<&Message>) {
        let is_shut = self.pauses(Paused::Delivery) || self.has_no_place();
        if is_shut || self.probing().contains(&consumer.id) {
            return (Vec::new(), Vec::new());
        }
        let mut ready = self.ready();
        if let Some(session) = self.selecting(consumer.id) {
            ready.retain(|it| session.selects(it.offset));
        }
        if self.spec.rules.single_consumer && ready.first().is_some_and(|it| it.is_handed_over) {
            ready.truncate(1);
        }
        ready
            .into_iter()
            .partition(|it| !it.goes_alone_to(consumer))
    }

    /// The messages of which a consumer with room may get one next.
    pub(crate) fn choices(&self, consumer: Consumer) -> Vec<u64> {
        let (ordinary, suspects) = self.offers(consumer);
        // The order is open between a message with a due time and those that came while it waited.
        let is_first = |it: &Message| {
            ordinary.iter().all(|other| {
                other.priority < it.priority
                    || other.priority == it.priority && other.arrival > it.offset
            })
        };
        let is_oldest = |it: &Message| {
            self.spec.rules.oldest_percent > 0
                && self.selecting(consumer.id).is_none()
                && ordinary.iter().all(|other| other.arrival > it.offset)
        };
        let allowed = ordinary.iter().filter(|it| is_first(it) || is_oldest(it));
        let mut choices: Vec<u64> = allowed.map(|it| it.offset).collect();
        if self.holds(consumer.id) == 0 && self.probing().len() < self.probing_max(consumer) {
            choices.extend(suspects.iter().map(|it| it.offset));
        }
        choices
    }

    /// A message that a consumer with room should have got.
    pub(crate) fn owed(&self, consumer: Consumer) -> Option<&Message> {
        let (ordinary, suspects) = self.offers(consumer);
        let is_idle = self.holds(consumer.id) == 0;
        if is_idle && self.probing().is_empty() && !suspects.is_empty() {
            return suspects.first().copied();
        }
        // A busy stream may get nothing new, so that it becomes idle for a suspect.
        let is_session = self.sessions.iter().any(|it| it.consumer == consumer);
        let is_drained = is_session && !is_idle && !suspects.is_empty();
        ordinary.first().copied().filter(|_| !is_drained)
    }

    pub(crate) fn has_room(&self, session: &Session) -> bool {
        let id = session.consumer.id;
        let is_listening = session.ends.is_none() && !session.is_stalled && !session.is_cancelled;
        let has_turn = self.turn.is_none_or(|turn| turn == id);
        is_listening && has_turn && self.holds(id) < session.window as usize
    }

    /// Ends the messages at their limit of deliveries that the engine was about to deliver.
    pub(crate) fn end_exhausted(&mut self, consumer: Consumer, engine: &Queue) {
        while self
            .messages
            .iter()
            .any(|it| it.state == State::Waiting && self.is_exhausted(it))
        {
            let has_ended = |offset: &u64| {
                let state = engine.state_of(at(*offset)).map(|view| view.state);
                matches!(
                    state,
                    None | Some(MessageState::Dying | MessageState::Parked)
                ) && self.is_exhausted(self.find(*offset).unwrap())
            };
            let Some(offset) = self.choices(consumer).into_iter().find(has_ended) else {
                return;
            };
            self.chose_oldest = None;
            self.give_up(offset);
        }
    }

    /// Whether a call with the policy `Count` may get a message behind those of its key.
    fn continues_key(&self, call: Consumer, offset: u64) -> bool {
        let is_open = call.policy == FailurePolicy::Count && !self.has_no_place();
        self.find(offset).is_some_and(|message| {
            let ahead: Vec<_> = self.ahead_of(message).collect();
            (is_open && message.is_deliverable())
                && (1..KEY_BATCH).contains(&ahead.len())
                && ahead.iter().all(|it| it.is_held_by(call.id))
        })
    }

    pub(crate) fn deliver_to_call(
        &mut self,
        call: Consumer,
        got: &Delivery,
        engine: &Queue,
    ) -> Checked {
        match self.continues_key(call, got.offset.get()) {
            true => self.lease(call, got),
            false => self.deliver(call, got, engine),
        }
    }

    /// An entry lists its deliveries by session, so any order that keeps each list may have been
    /// the true one.
    pub(crate) fn deliver_to_sessions(
        &mut self,
        lists: &[(u64, &[Delivery])],
        engine: &Queue,
    ) -> Checked {
        let mut result = Ok(());
        for (index, (id, deliveries)) in lists.iter().enumerate() {
            let Some((first, rest)) = deliveries.split_first() else {
                continue;
            };
            let (mut tried, mut others) = (self.clone(), lists.to_vec());
            others[index].1 = rest;
            result = tried
                .deliver_to_session(*id, first, engine)
                .and_then(|()| tried.deliver_to_sessions(&others, engine));
            if result.is_ok() {
                *self = tried;
                break;
            }
        }
        result
    }

    fn deliver_to_session(&mut self, id: u64, got: &Delivery, engine: &Queue) -> Checked {
        let session = self
            .sessions
            .iter()
            .find(|it| it.consumer.id == id)
            .copied();
        let has_room = session.is_some_and(|it| self.has_room(&it));
        require!(
            has_room,
            "only a session with room and turn gets messages",
            "{session:?}"
        );
        self.check_preference(&session.unwrap())?;
        if self.spec.rules.single_consumer {
            self.turn = Some(id);
        }
        self.deliver(session.unwrap().consumer, got, engine)
    }

    fn deliver(&mut self, consumer: Consumer, got: &Delivery, engine: &Queue) -> Checked {
        self.end_exhausted(consumer, engine);
        let (offset, choices) = (got.offset.get(), self.choices(consumer));
        let is_ready = self.ready().iter().any(|it| it.offset == offset);
        require!(
            is_ready,
            "only a ready message is delivered",
            "{:?}",
            self.find(offset)
        );
        require!(
            !choices.is_empty(),
            "a queue that has to wait delivers nothing",
            "{offset}"
        );
        require!(
            choices.contains(&offset),
            "messages go in order",
            "{offset} for {choices:?}"
        );
        if self.selecting(consumer.id).is_some() {
            self.effects.insert(Dimension::Selector);
            return self.lease(consumer, got);
        }
        let ready = self.ready();
        let is_plain = ready
            .iter()
            .all(|it| !it.is_suspect() && !it.is_handed_over);
        let is_contest = is_plain
            && choices.len() == 2
            && choices[1] < choices[0]
            && ready[0].priority > self.find(choices[1]).unwrap().priority;
        let chose_oldest = is_contest.then(|| offset == choices[1]);
        if is_contest {
            self.effects.insert(Dimension::Oldest);
            let alternates = chose_oldest != self.chose_oldest;
            require!(
                alternates,
                "the oldest message gets its share",
                "{offset} of {choices:?}"
            );
        }
        self.chose_oldest = chose_oldest;
        self.lease(consumer, got)
    }

    fn lease(&mut self, holder: Consumer, got: &Delivery) -> Checked {
        let (offset, length) = (got.offset.get(), self.spec.lease_ms);
        let is_exhausted = self.is_exhausted(self.find(offset).unwrap());
        let is_last = self.is_last_attempt(self.find(offset).unwrap());
        let (until, blame) = (self.now.elapsed + length, Blame::Undecided);
        let message = self.message(offset);
        require!(!is_exhausted, "no delivery beyond the limit", "{message:?}");
        message.state = State::InFlight(Lease {
            holder,
            until,
            length,
            blame,
        });
        (message.last_holder, message.is_handed_over) = (None, false);
        message.deliveries += 1;
        message.policy = holder.policy;
        let told = (got.acquired, got.attempts, got.lease_ms);
        let is_true = told == (message.deliveries, message.failures, length)
            && got.is_last_attempt == is_last;
        require!(
            is_true,
            "a delivery tells the truth",
            "{got:?} for {message:?}"
        );
        Ok(())
    }

    /// Notes the settings that hold messages back.
    pub(super) fn note_waiting(&mut self) {
        let has_ready = !self.ready().is_empty();
        let is_blocked = self
            .messages
            .iter()
            .any(|it| self.ahead_of(it).next().is_some());
        let is_parked = self.messages.iter().any(|it| it.state == State::Parked);
        let is_dying = self
            .messages
            .iter()
            .any(|it| it.route() == Some(super::Route::Dead));
        let effects = [
            (Dimension::Pause, has_ready && self.pauses(Paused::Delivery)),
            (Dimension::InFlight, has_ready && self.has_no_place()),
            (
                Dimension::Single,
                has_ready && self.turn.is_some() && self.sessions.len() > 1,
            ),
            (
                Dimension::Order,
                if self.spec.rules.parks_failed {
                    is_parked
                } else {
                    is_blocked
                },
            ),
            (Dimension::DeadQueue, is_dying),
        ];
        self.effects
            .extend(effects.iter().filter(|it| it.1).map(|it| it.0));
    }
}
