//! The parts of a shard that client sessions change besides their own state, during one entry.

use alloc::boxed::Box;

use millrace_types::{Offset, Stamp, Wall};

use super::{CLIENT_WORK_MAX, ClientCounts, ClientNews};
use crate::guard::{Skip, proven};
use crate::held::HeldBodies;
use crate::outbox::Outbox;
use crate::outcome::Effect;
use crate::restored::HoldStage;
use crate::shard::Changes;

/// The time of an entry, what it may change, and what it has done so far.
pub(crate) struct Work<'a> {
    pub(super) held: &'a mut HeldBodies,
    pub(super) outbox: &'a mut Outbox,
    pub(super) changes: &'a mut Changes,
    pub(super) stamp: Stamp,
    /// The time of day that has come for certain, by which messages expire.
    pub(super) proven: Wall,
    pub(super) is_on_hold: bool,
    pub(super) news: ClientNews,
    pub(super) counts: ClientCounts,
    /// What is left of `CLIENT_WORK_MAX`.
    budget: usize,
}

impl<'a> Work<'a> {
    pub(crate) fn new(
        held: &'a mut HeldBodies,
        outbox: &'a mut Outbox,
        changes: &'a mut Changes,
        stamp: Stamp,
        skip: Option<Skip>,
    ) -> Self {
        Self {
            held,
            outbox,
            changes,
            stamp,
            proven: proven(stamp.wall, skip),
            is_on_hold: false,
            news: ClientNews::default(),
            counts: ClientCounts::default(),
            budget: CLIENT_WORK_MAX,
        }
    }

    /// No message expires while the shard is on hold.
    pub(crate) fn with_hold(mut self, stage: HoldStage) -> Self {
        if stage == HoldStage::Held {
            (self.is_on_hold, self.proven) = (true, Wall::default());
        }
        self
    }

    pub(super) fn release(&mut self, body: Offset) {
        self.spend(1);
        self.held.release(body, self.changes);
    }

    pub(super) const fn spend(&mut self, amount: usize) {
        self.budget = self.budget.saturating_sub(amount);
    }

    pub(super) const fn is_spent(&self) -> bool {
        self.budget == 0
    }

    /// Turns the news into an effect, and returns what was counted.
    pub(super) fn finish(self) -> ClientCounts {
        let mut news = self.news;
        news.grown.sort_unstable();
        news.grown.dedup();
        if !news.grown.is_empty() || !news.ended.is_empty() {
            self.changes.effects.push(Effect::Clients(Box::new(news)));
        }
        self.counts
    }
}
