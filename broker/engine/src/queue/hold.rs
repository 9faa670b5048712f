//! A queue of a restored shard. On hold, it takes messages and consumers, but delivers nothing,
//! ends no message because of time, and is not abandoned. Its own pauses are not touched.

use alloc::vec::Vec;

use millrace_types::{Elapsed, Offset, Wall, mutant};

use super::Queue;
use crate::mirror::Demotion;
use crate::restored::HoldStage;

impl Queue {
    /// Tells a new or decoded queue about the hold of its shard.
    pub(crate) fn set_hold(&mut self, stage: HoldStage) {
        self.is_on_hold = matches!(stage, HoldStage::Held);
        self.update_stopped();
    }

    /// Has to follow every change of `frozen` and of the role.
    pub(crate) fn update_stopped(&mut self) {
        self.is_stopped = self.frozen || self.is_on_hold || self.has_reached(Demotion::Draining);
    }

    /// Follows the beginning or the end of the shard's hold.
    pub(crate) fn change_hold(&mut self, stage: HoldStage, now: Elapsed) {
        self.set_hold(stage);
        self.configure_usage(now);
        self.reopen();
    }

    /// Gives the next message an offset of at least `first`, because later ones may be lost.
    pub(crate) fn skip_offsets(&mut self, first: Offset) {
        if !self.link.as_mut().is_some_and(|it| it.defers_jump(first)) {
            self.ledger.skip_to(first);
        }
    }

    /// Keeps the messages that have expired by this time, or none.
    pub(crate) fn keep_expired(&mut self, by: Option<Wall>) {
        self.kept_since = by.filter(|by| self.expiring_by(*by) > 0);
    }

    /// Number of expired messages that a restore has kept.
    #[must_use]
    pub fn kept_expired(&self) -> u64 {
        self.kept_since.map_or(0, |since| self.expiring_by(since))
    }

    /// Ends all leases and sessions, because their consumers belong to another cluster. No delivery
    /// counts as failed or lost. Pinned leases stay, because their commit may be decided.
    pub(crate) fn drop_consumers(&mut self, now: Elapsed) {
        let leases = self.ledger.leases();
        let leases = leases.filter(|(.., it)| !it.is_pinned() || mutant!(RestoreReleasesPin));
        let leased: Vec<_> = leases.map(|(offset, ..)| offset).collect();
        for offset in leased {
            self.release(offset);
        }
        for session in self.sessions.ids().collect::<Vec<_>>() {
            self.close_session(session, now);
        }
    }
}
