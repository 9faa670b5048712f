//! Tells which settlements can wait a moment for the next sync without holding up a delivery.

use millrace_engine::command::{Command, Settle, Settlement};

use super::DataShard;

/// A command with more settlements is worth a sync of its own.
const SETTLEMENTS_MAX: usize = 8;
/// A consumer has caught up if it accepts one of this many last messages of the queue. With a
/// steady flow, the next message has often arrived by then.
const NEWEST: u64 = 2;

impl DataShard {
    /// True for a few accepts of a connected consumer that has nothing else to do.
    pub(crate) fn has_caught_up(&self, command: &Command) -> bool {
        let Command::Settle { queue, settlements } = command else {
            return false;
        };
        let (Some(queue), Some(last)) = (self.shard().queue(*queue), settlements.last()) else {
            return false;
        };
        let is_accept = |it: &Settlement| it.settle == Settle::Accept;
        settlements.len() <= SETTLEMENTS_MAX
            && settlements.iter().all(is_accept)
            && queue.end().get().saturating_sub(last.held.offset.get()) <= NEWEST
            && self.work.connections.contains_key(&last.owner)
            && self.holds_nothing_back(command)
    }

    /// True if this replica leads, and no message of the settlement's queue waits for a consumer.
    pub(crate) fn holds_nothing_back(&self, command: &Command) -> bool {
        let Command::Settle { queue, .. } = command else {
            return false;
        };
        let queue = self.shard().queue(*queue);
        self.log.leads() && queue.is_some_and(|it| it.stats().ready == 0 && it.blocked() == 0)
    }
}
