//! Counts what the exchanges route on this node, for the samples of its health and for the balance.

use std::collections::BTreeMap;

use millrace_engine::balance::Intake;
use millrace_node::{Counted, EventCounts, Reach, ReachCounts};
use millrace_types::Address;
use parking_lot::Mutex;

use crate::catalogue::memory_queue::is_generated;
use crate::publish::PublishLayer;

/// What the exchanges have routed since the last sample.
pub(crate) type ExchangeCounts = Mutex<BTreeMap<Address, EventCounts>>;

/// The messages of one publish to an exchange.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoutedCounts {
    pub(crate) messages: u64,
    /// The messages that no binding matches.
    pub(crate) unroutable: u64,
    /// The part of `unroutable` that was refused, and so is not lost.
    pub(crate) refused: u64,
    /// The messages that are confirmed, by their reach.
    pub(crate) reached: ReachCounts,
}

/// What becomes of a message that has no route. The balance counts it accordingly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfUnroutable {
    /// It is lost, and the publisher is not told.
    Drop,
    /// The publisher gets it back.
    Return,
    /// The message is no loss, because its protocol expects subscribers to come and go.
    Ignore,
}

impl IfUnroutable {
    /// What the reach of a message means for its publisher.
    pub(crate) const fn reach(self, reach: Reach) -> Reach {
        match (self, reach) {
            (Self::Return, Reach::Nobody | Reach::MissingQueue | Reach::MissingReplyQueue) => {
                Reach::Returned
            }
            (Self::Ignore, Reach::Nobody) => Reach::NoSubscriber,
            (Self::Ignore, reach) => reach.among_subscribers(),
            (_, reach) => reach,
        }
    }
}

impl PublishLayer {
    /// Counts messages that an exchange has taken, and those among them that have no route.
    pub(crate) fn count_routed(&self, exchange: &Address, routed: &RoutedCounts) {
        if routed.reached != ReachCounts::default() {
            (self.broker()).note_reach(exchange, Intake::Confirmed, &routed.reached);
        }
        let mut all = self.exchange_counts().lock();
        let add = |counts: &mut EventCounts| {
            counts[Counted::Published] += routed.messages;
            counts[Counted::Unroutable] += routed.unroutable;
            counts[Counted::Refused] += routed.refused;
        };
        match all.get_mut(exchange) {
            Some(counts) => add(counts),
            None => add(all.entry(exchange.clone()).or_default()),
        }
    }

    /// Counts a message for a queue that does not exist, and which a front confirms all the same.
    pub fn count_missing_queue(&self, queue: &Address, unroutable: IfUnroutable) {
        self.count_reach(
            queue,
            Intake::Confirmed,
            unroutable.reach(missing_queue(queue)),
        );
    }

    /// Counts routed copies that are confirmed, though their target was deleted before it had them.
    pub(crate) fn count_deleted(&self, target: &Address, copies: usize) {
        let mut counts = ReachCounts::default();
        (0..copies).for_each(|_| counts.count(Reach::DeletedTarget));
        (self.broker()).note_reach(target, Intake::Confirmed, &counts);
    }

    pub(crate) fn count_reach(&self, address: &Address, intake: Intake, reach: Reach) {
        (self.broker()).note_reach(address, intake, &ReachCounts::one(reach));
    }
}

/// Only replies go to a queue whose name the broker has made up.
pub(crate) fn missing_queue(queue: &Address) -> Reach {
    match is_generated(queue) {
        true => Reach::MissingReplyQueue,
        false => Reach::MissingQueue,
    }
}
