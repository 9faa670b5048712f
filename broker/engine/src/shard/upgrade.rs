//! Switches a shard and its queues to newer rules.

use alloc::vec::Vec;

use millrace_types::LogId;

use super::{Changes, Shard};
use crate::outcome::Outcome;
use crate::semantics::Semantics;

impl Shard {
    /// The rules by which the shard applies the next entry.
    #[must_use]
    pub const fn semantics(&self) -> Semantics {
        self.semantics
    }

    /// Applies `Command::Upgrade`. This happens once in the life of a shard, so one entry may visit
    /// all its queues.
    pub(super) fn upgrade(&mut self, semantics: Semantics, changes: &mut Changes) -> Outcome {
        if semantics <= self.semantics {
            return Outcome::Done;
        }
        self.semantics = semantics;
        let logs: Vec<LogId> = self.queues.keys().copied().collect();
        for log in logs {
            self.on_queue(log, changes, |queue, _| {
                queue.upgrade(semantics);
                Outcome::Done
            });
        }
        Outcome::Done
    }
}
