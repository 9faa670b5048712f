//! A queue of a restored shard. On hold, it takes messages and consumers, but delivers nothing,
//! ends no message because of time, and is not abandoned. Its own pauses are not touched.

use alloc::vec::Vec;

use millrace_types::Elapsed;

use super::Queue;
use crate::restored::HoldStage;

impl Queue {
    /// Tells a new or decoded queue about the hold of its shard.
    pub(crate) const fn set_hold(&mut self, stage: HoldStage) {
        self.is_on_hold = matches!(stage, HoldStage::Held);
        self.update_stopped();
    }

    /// Has to follow every change of `frozen`.
    pub(crate) const fn update_stopped(&mut self) {
        self.is_stopped = self.frozen || self.is_on_hold;
    }

    /// Follows the beginning or the end of the shard's hold.
    pub(crate) fn change_hold(&mut self, stage: HoldStage, now: Elapsed) {
        self.set_hold(stage);
        self.configure_usage(now);
        self.reopen();
    }

    /// Ends all leases and sessions, because their consumers belong to another cluster. No delivery
    /// counts as failed or lost.
    pub(crate) fn drop_consumers(&mut self, now: Elapsed) {
        let leased: Vec<_> = self.ledger.leases().map(|(offset, ..)| offset).collect();
        for offset in leased {
            self.release(offset);
        }
        for session in self.sessions.ids().collect::<Vec<_>>() {
            self.close_session(session, now);
        }
    }
}
