//! Decides when an unused queue is abandoned.

use super::{Dimension, Model};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UseState {
    /// Shard time of the last call, declaration or consumer.
    pub(crate) used_at: u64,
    pub(crate) is_abandoned: bool,
    had_sessions: bool,
}

impl Model {
    pub(super) fn follow_usage(&mut self) {
        let has_sessions = self.consumers().next().is_some();
        let (usage, rules, now) = (&mut self.usage, &self.spec.rules, self.now.elapsed);
        let had_sessions = std::mem::replace(&mut usage.had_sessions, has_sessions);
        if had_sessions || has_sessions {
            usage.used_at = now;
        }
        let is_left = rules.auto_delete && had_sessions && !has_sessions;
        let is_unused = rules
            .unused_ttl_ms
            .is_some_and(|ttl| usage.used_at + ttl <= now);
        if is_left || is_unused {
            usage.is_abandoned = true;
            self.effects.insert(Dimension::Life);
        }
    }
}
