//! The watchers of one exchange on this node, and the index of their subscriptions.

use std::sync::Arc;

use millrace_types::{ErrorCode, FilterIndex, Qos, Refusal, SubjectFilter, SubjectSubscription};

use super::backlog::Backlog;
use super::delivery::LiveDelivery;
use super::message::LiveMessage;
use super::watcher::{Takes, WATCHER_SUBSCRIPTIONS_MAX, WatchOptions};

#[derive(Default)]
pub(super) struct WatcherIndex {
    /// For each subscription, the slot of its watcher and its position there.
    filters: FilterIndex<(usize, usize)>,
    slots: Vec<Option<IndexedWatcher>>,
    free_slots: Vec<usize>,
    subscription_count: usize,
}

struct IndexedWatcher {
    options: WatchOptions,
    subscriptions: Vec<SubjectSubscription>,
    /// The positions in `subscriptions`, in the order of their filters.
    sorted: Vec<usize>,
    backlog: Arc<Backlog>,
}

impl IndexedWatcher {
    /// The delivery for the subscriptions at these positions, whose filters match.
    fn delivery(
        &self,
        message: &Arc<LiveMessage>,
        positions: impl Iterator<Item = usize>,
    ) -> Option<LiveDelivery> {
        let matched = positions.map(|at| &self.subscriptions[at]);
        let delivery =
            LiveDelivery::of_matched(message, self.options.client_id.as_deref(), matched);
        delivery.filter(|it| self.options.takes == Takes::All || it.qos == Qos::AtMostOnce)
    }

    /// The index of a filter in `sorted`; as an error, where it would be inserted.
    fn rank(&self, filter: &SubjectFilter) -> Result<usize, usize> {
        (self.sorted).binary_search_by(|at| self.subscriptions[*at].filter.cmp(filter))
    }
}

impl WatcherIndex {
    /// Adds a watcher without subscriptions, and returns its slot.
    pub(super) fn add(&mut self, options: WatchOptions, backlog: Arc<Backlog>) -> usize {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(IndexedWatcher {
            options,
            subscriptions: Vec::new(),
            sorted: Vec::new(),
            backlog,
        });
        slot
    }

    pub(super) fn remove(&mut self, slot: usize) {
        let Some(watcher) = self.slots[slot].take() else {
            return;
        };
        for (at, subscription) in watcher.subscriptions.iter().enumerate() {
            self.filters.remove(&subscription.filter, &(slot, at));
        }
        self.subscription_count -= watcher.subscriptions.len();
        self.free_slots.push(slot);
    }

    /// Returns the subscription with the same filter that is replaced.
    pub(super) fn subscribe(
        &mut self,
        slot: usize,
        subscription: SubjectSubscription,
    ) -> Result<Option<SubjectSubscription>, Refusal> {
        let watcher = self.slots[slot].as_mut();
        let watcher = watcher.expect("a watcher has its slot until it is dropped");
        let rank = match watcher.rank(&subscription.filter) {
            Ok(rank) => {
                let place = &mut watcher.subscriptions[watcher.sorted[rank]];
                return Ok(Some(std::mem::replace(place, subscription)));
            }
            Err(rank) => rank,
        };
        let at = watcher.subscriptions.len();
        if at >= WATCHER_SUBSCRIPTIONS_MAX {
            let text = format!("a subscriber has at most {WATCHER_SUBSCRIPTIONS_MAX} filters");
            let refusal = Refusal::new(ErrorCode::LimitReached, text);
            return Err(refusal.with("limit", WATCHER_SUBSCRIPTIONS_MAX.to_string()));
        }
        self.filters.insert(&subscription.filter, (slot, at));
        if at == 0 {
            // Most devices have one subscription.
            watcher.subscriptions.reserve_exact(1);
        }
        watcher.subscriptions.push(subscription);
        watcher.sorted.insert(rank, at);
        self.subscription_count += 1;
        Ok(None)
    }

    /// Returns false if the watcher has no subscription with this filter.
    pub(super) fn unsubscribe(&mut self, slot: usize, filter: &SubjectFilter) -> bool {
        let Some(watcher) = &mut self.slots[slot] else {
            return false;
        };
        let Ok(rank) = watcher.rank(filter) else {
            return false;
        };
        let (at, last) = (watcher.sorted.remove(rank), watcher.subscriptions.len() - 1);
        self.filters.remove(filter, &(slot, at));
        let moved = &watcher.subscriptions[last].filter;
        if let Ok(rank) = watcher.rank(moved) {
            watcher.sorted[rank] = at;
            self.filters.remove(moved, &(slot, last));
            self.filters.insert(moved, (slot, at));
        }
        watcher.subscriptions.swap_remove(at);
        if last < watcher.subscriptions.capacity() / 4 {
            watcher.subscriptions.shrink_to_fit();
            watcher.sorted.shrink_to_fit();
        }
        self.subscription_count -= 1;
        true
    }

    pub(super) fn subscription(
        &self,
        slot: usize,
        filter: &SubjectFilter,
    ) -> Option<&SubjectSubscription> {
        let watcher = self.slots[slot].as_ref()?;
        Some(&watcher.subscriptions[watcher.sorted[watcher.rank(filter).ok()?]])
    }

    pub(super) fn subscriptions(&self, slot: usize) -> &[SubjectSubscription] {
        let watcher = self.slots[slot].as_ref();
        watcher.map_or(&[], |watcher| &watcher.subscriptions)
    }

    pub(super) const fn subscription_count(&self) -> usize {
        self.subscription_count
    }

    pub(super) fn watcher_count(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    /// Calls `deliver` once for each watcher that takes the message.
    pub(super) fn each_delivery(
        &self,
        message: &Arc<LiveMessage>,
        mut deliver: impl FnMut(&Backlog, LiveDelivery),
    ) {
        // The matches of watchers that may have more than one.
        let mut several = Vec::new();
        let mut offer = |matches: &[(usize, usize)]| {
            if let Some(watcher) = &self.slots[matches[0].0]
                && let Some(delivery) = watcher.delivery(message, matches.iter().map(|it| it.1))
            {
                deliver(&watcher.backlog, delivery);
            }
        };
        self.filters.visit(&message.subject, |&(slot, at)| {
            match self.subscriptions(slot).len() {
                1 => offer(&[(slot, at)]),
                _ => several.push((slot, at)),
            }
        });
        several.sort_unstable();
        several.chunk_by(|a, b| a.0 == b.0).for_each(offer);
    }

    pub(super) fn end_all(&self, refusal: &Refusal) {
        for watcher in self.slots.iter().flatten() {
            watcher.backlog.end(refusal.clone());
        }
    }

    /// Ends the watchers that get messages with QoS 1 or 2, and returns their number.
    pub(super) fn end_assured(&self, refusal: &Refusal) -> u64 {
        let assured = self.slots.iter().flatten().filter(|watcher| {
            let mut subscriptions = watcher.subscriptions.iter();
            watcher.options.takes == Takes::All && subscriptions.any(|it| it.qos > Qos::AtMostOnce)
        });
        let ended = assured.map(|watcher| u64::from(watcher.backlog.end(refusal.clone())));
        ended.sum()
    }
}
