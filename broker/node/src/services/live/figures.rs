//! Counts the watchers of a node and their messages.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Live;

/// The watchers of one node. The counters begin at its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiveFigures {
    /// Open watchers, with or without subscriptions.
    pub watchers: u64,
    /// Subscriptions of these watchers.
    pub subscriptions: u64,
    /// Memory of the messages that wait for watchers; each message counts once.
    pub backlog_bytes: u64,
    /// Messages that were published on this node for watchers and inboxes.
    pub published: u64,
    /// Messages that watchers of this node have been given.
    pub delivered: u64,
    /// Messages with QoS 0 for which a watcher, or the lane to another node, had no room.
    pub dropped: u64,
    /// Watchers that were ended because they would have missed a message with QoS 1 or 2.
    pub watchers_ended: u64,
}

#[derive(Debug, Default)]
pub(super) struct LiveCounters {
    pub(super) published: AtomicU64,
    pub(super) delivered: AtomicU64,
    pub(super) dropped: AtomicU64,
    pub(super) watchers_ended: AtomicU64,
}

/// Adds to a counter, which all threads share, unless there is nothing to add.
pub(super) fn count(counter: &AtomicU64, more: u64) {
    if more > 0 {
        counter.fetch_add(more, Ordering::Relaxed);
    }
}

impl Live {
    pub(crate) fn live_figures(&self) -> LiveFigures {
        let counters = &self.counters;
        let backlogs: usize = self.budgets.lock().values().map(|it| it.used()).sum();
        let mut figures = LiveFigures {
            watchers: 0,
            subscriptions: 0,
            backlog_bytes: backlogs as u64,
            published: counters.published.load(Ordering::Relaxed),
            delivered: counters.delivered.load(Ordering::Relaxed),
            dropped: counters.dropped.load(Ordering::Relaxed),
            watchers_ended: counters.watchers_ended.load(Ordering::Relaxed),
        };
        for hub in self.hubs() {
            let index = hub.watchers();
            figures.watchers += index.watcher_count() as u64;
            figures.subscriptions += index.subscription_count() as u64;
        }
        figures
    }
}
