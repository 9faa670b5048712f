//! Counts what the exchanges route on this node, for the samples of its health.

use std::collections::BTreeMap;

use millrace_node::{Counted, EventCounts};
use millrace_types::Address;
use parking_lot::Mutex;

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
}

impl PublishLayer {
    /// Counts messages that an exchange has taken, and those among them that have no route.
    pub(crate) fn count_routed(&self, exchange: &Address, routed: RoutedCounts) {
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
}
