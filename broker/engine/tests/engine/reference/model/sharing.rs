//! Exclusive, preferred and cancelled consumers, and those with selectors.

use millrace_engine::command::Sharing;

use super::{Dimension, Message, Model, Session};
use crate::reference::{Checked, require};

impl Model {
    /// The sessions that count as consumers, with or without a connection.
    pub(super) fn consumers(&self) -> impl Iterator<Item = &Session> {
        self.sessions.iter().filter(|it| !it.is_cancelled)
    }

    /// Whether the queue takes one more consumer.
    pub(crate) fn admits_consumer(&self, new: Sharing) -> bool {
        let mut old = self.consumers();
        old.all(|it| !it.sharing.is_exclusive && !new.is_exclusive)
    }

    pub(crate) fn promises_order(&self) -> bool {
        self.is_ordered()
            || self.spec.rules.single_consumer
            || self.messages.iter().any(|it| it.key.is_some())
    }

    /// The session of a consumer, if it has a selector.
    pub(super) fn selecting(&self, id: u64) -> Option<&Session> {
        self.sessions
            .iter()
            .find(|it| it.consumer.id == id && it.parity.is_some())
    }

    pub(crate) fn cancel_consumer(&mut self, id: u64) {
        self.session(id).unwrap().is_cancelled = true;
        self.turn.take_if(|turn| *turn == id);
        self.effects.insert(Dimension::Sharing);
    }

    /// Checks that no consumer with a higher priority has room for the message that one gets.
    pub(super) fn check_preference(&mut self, chosen: &Session) -> Checked {
        let priority = chosen.sharing.priority;
        if self.consumers().any(|it| it.sharing.priority != priority) {
            self.effects.insert(Dimension::Sharing);
        }
        // A consumer with room may be kept free for a suspect, or work on one.
        let is_open = self.messages.iter().any(Message::is_suspect);
        let is_preferred = |it: &&Session| {
            it.sharing.priority > priority
                && it.parity.or(chosen.parity).is_none()
                && self.has_room(it)
        };
        let preferred = self.consumers().find(is_preferred);
        require!(
            is_open || preferred.is_none(),
            "a preferred consumer with room goes first",
            "{chosen:?} before {preferred:?}"
        );
        Ok(())
    }

    /// Checks that a free turn has gone to the highest priority among those that can take it.
    pub(super) fn check_election(&self, elected: &Session) -> Checked {
        let mut able = self.consumers();
        let preferred = able.find(|it| {
            it.ends.is_none() && !it.has_lost_turn && it.sharing.priority > elected.sharing.priority
        });
        require!(
            preferred.is_none(),
            "a preferred consumer gets a free turn",
            "{elected:?} before {preferred:?}"
        );
        Ok(())
    }
}
