//! Compares a queue of the engine with its model, once both have done all that is due.

use millrace_engine::outcome::{DeadLetter, MessageState, MessageView};
use millrace_engine::{Exit, FailurePolicy, Queue, Semantics};
use millrace_types::SessionId;

use super::{Consumer, Message, Model, Route, State};
use crate::reference::{Checked, require};
use crate::support::at;

impl Model {
    pub(crate) fn compare(&mut self, engine: &Queue) -> Checked {
        let usage = self.usage;
        require!(
            usage.is_abandoned == engine.is_abandoned(),
            "only a queue without use is abandoned",
            "{usage:?}"
        );
        self.compare_turn(engine)?;
        for session in self.sessions.clone() {
            if self.has_room(&session) {
                self.end_exhausted(session.consumer, engine);
            }
        }
        self.compare_messages(engine)?;
        self.compare_sums(engine)?;
        let plain = self.sessions.iter().filter(|it| it.parity.is_none());
        for session in plain.filter(|it| self.has_room(it)) {
            let owed = self.owed(session.consumer);
            require!(
                owed.is_none(),
                "sessions get what is ready",
                "{session:?}, {owed:?}"
            );
        }
        if self.has_waiting_call && !self.spec.rules.single_consumer {
            let (id, policy) = (0, FailurePolicy::Suspect);
            let owed = self.owed(Consumer { id, policy });
            require!(owed.is_none(), "waiting calls are woken", "{owed:?}");
        }
        self.note_waiting();
        Ok(())
    }

    /// The engine chooses who gets a free turn.
    fn compare_turn(&mut self, engine: &Queue) -> Checked {
        let (active, turn) = (engine.active_session().map(SessionId::get), self.turn);
        let is_kept = turn.is_none() || turn == active;
        require!(
            is_kept,
            "a single consumer keeps its turn",
            "{active:?} for {turn:?}"
        );
        if turn != active {
            let session = self.session(active.unwrap()).copied();
            let is_able = session.is_some_and(|it| !it.has_lost_turn && !it.is_cancelled);
            require!(is_able, "a single consumer loses its turn", "{session:?}");
            self.check_election(&session.unwrap())?;
            self.turn = active;
        }
        Ok(())
    }

    fn shows(&self, message: &Message, state: MessageState) -> bool {
        let is_blocked = || self.ahead_of(message).next().is_some();
        match (message.state, state) {
            (State::Waiting, MessageState::Delayed) => !message.is_deliverable(),
            (State::Waiting, MessageState::Blocked) => is_blocked(),
            // A queue shows a message as ready until it has looked at its key.
            (State::Waiting, MessageState::Ready) => message.is_deliverable(),
            (State::InFlight(_), MessageState::InFlight)
            | (State::Backoff { .. }, MessageState::Delayed)
            | (State::Parked, MessageState::Parked)
            | (State::Leaving { .. }, MessageState::Dying) => true,
            _ => false,
        }
    }

    fn compare_messages(&self, engine: &Queue) -> Checked {
        let views: Vec<MessageView> = engine.unsettled(at(0)).collect();
        let held: Vec<u64> = views.iter().map(|view| view.offset.get()).collect();
        let expected = self.offsets(|_| true);
        require!(
            held == expected,
            "the same messages stay",
            "{held:?} for {expected:?}"
        );
        for (view, message) in views.iter().zip(&self.messages) {
            let is_shown = self.shows(message, view.state);
            require!(
                is_shown,
                "each message has its state",
                "{view:?} for {message:?}"
            );
            // The rules leave open whether a rejection is a failure; it decides nothing.
            let has_ended = matches!(message.state, State::Parked | State::Leaving { .. });
            let is_rejected = has_ended && view.attempts == message.failures + 1;
            let failures = message.failures + u32::from(is_rejected);
            let is_counted = (view.acquired, view.attempts) == (message.deliveries, failures);
            require!(
                is_counted,
                "failures are counted",
                "{view:?} for {message:?}"
            );
        }
        Ok(())
    }

    fn compare_sums(&self, engine: &Queue) -> Checked {
        let stats = engine.stats();
        let bytes: u64 = self.messages.iter().map(|it| u64::from(it.body.size)).sum();
        require!(
            stats.bytes == bytes,
            "a queue knows its bytes",
            "{stats:?} for {bytes}"
        );
        if engine.semantics() == Semantics::Legacy {
            // Such a queue counts no exits, which would hide all its other faults.
            return Ok(());
        }
        let left = self.left;
        require!(
            stats.removed == left,
            "each message has its exit",
            "{stats:?} for {left:?}"
        );
        let held = stats.ready + stats.in_flight + stats.delayed + stats.dying + engine.blocked();
        let left: u64 = Exit::ALL.into_iter().map(|exit| left.by(exit)).sum();
        let entered = self.entered;
        require!(
            entered == held + left,
            "entered = held + left",
            "{stats:?} of {entered}"
        );
        let count = |state: fn(&Message) -> bool| self.offsets(state).len() as u64;
        let in_flight = count(|it| it.lease().is_some());
        let expected = (
            in_flight,
            count(|it| it.route().is_some()),
            count(|it| it.state == State::Parked),
        );
        let shown = (stats.in_flight, stats.dying, stats.parked);
        require!(
            shown == expected,
            "states are counted",
            "{stats:?} for {expected:?}"
        );
        Ok(())
    }

    /// Checks the content of an outbox. Messages that left by the same entry may be in any order.
    pub(crate) fn compare_outbox(&self, route: Route, letters: &[DeadLetter]) -> Checked {
        let since = |letter: &DeadLetter| match self.find(letter.offset.get())?.state {
            State::Leaving {
                route: to,
                since_entry,
            } if to == route => Some(since_entry),
            _ => None,
        };
        let entries: Option<Vec<u64>> = letters.iter().map(since).collect();
        let expected = self.offsets(|it| it.route() == Some(route));
        let is_right = entries.is_some_and(|it| it.is_sorted() && it.len() == expected.len());
        require!(
            is_right,
            "messages leave in order",
            "{letters:?} for {expected:?}"
        );
        Ok(())
    }
}
