//! Begins and ends the hold of a shard. Both examine every queue, session and group, which is
//! acceptable because restores are rare. Other commands find the hold in fields that they read
//! anyway. Retention, compaction and the expiry of groups and last values are proposed by the
//! leader, which asks [`Shard::is_on_hold`].

use alloc::vec::Vec;

use millrace_types::LogId;

use super::{Changes, Shard};
use crate::client_sessions::ClientTable;
use crate::outcome::Outcome;
use crate::queue::Queue;
use crate::restored::{HoldStage, Restored};

impl Shard {
    /// Prepares the state from a backup, before anything else is applied to it: puts the shard on
    /// hold, closes the sessions of consumers, and returns leased messages without counting a
    /// failure. Keeps every message and the applied index. The shard is on hold even if the cluster
    /// is not, until the catalogue has configured it.
    pub fn mark_restored(&mut self, _restored: &Restored) {
        // The effects concern connections of the old cluster, and no body is discarded.
        let changes = &mut Changes::default();
        self.hold = HoldStage::Never;
        self.change_hold(HoldStage::Held, changes);
        let now = self.stamp.elapsed;
        self.on_all_queues(changes, |queue| queue.drop_consumers(now));
    }

    /// How far the hold has come.
    #[must_use]
    pub const fn hold(&self) -> HoldStage {
        self.hold
    }

    /// True while the shard delivers nothing, and removes nothing because of time.
    #[must_use]
    pub const fn is_on_hold(&self) -> bool {
        matches!(self.hold, HoldStage::Held)
    }

    /// Applies `Command::Hold`. The times without use of queues, sessions and groups begin anew
    /// when the hold ends.
    #[inline(never)]
    pub(super) fn change_hold(&mut self, stage: HoldStage, changes: &mut Changes) -> Outcome {
        let was_on_hold = self.is_on_hold();
        self.hold = self.hold.max(stage);
        if was_on_hold == self.is_on_hold() {
            return Outcome::Done;
        }
        let now = self.stamp.elapsed;
        self.on_all_queues(changes, |queue| queue.change_hold(stage, now));
        self.clients.set_hold(stage);
        self.release_delayed(changes);
        if was_on_hold {
            self.groups.end_hold(now);
            self.on_clients(changes, ClientTable::end_hold);
        }
        Outcome::Done
    }

    pub(super) fn on_all_queues(&mut self, changes: &mut Changes, operation: impl Fn(&mut Queue)) {
        let logs: Vec<LogId> = self.queues.keys().copied().collect();
        for log in logs {
            self.on_queue(log, changes, |queue, _| {
                operation(queue);
                Outcome::Done
            });
        }
    }
}
