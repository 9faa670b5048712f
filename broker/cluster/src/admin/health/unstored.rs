//! Finds the losses of queues and inboxes below the feature level of the balance, from counters
//! that begin anew with each leader.

use std::collections::BTreeMap;

use millrace_engine::balance::Fate;
use millrace_node::DropTotals;
use millrace_types::{Address, LogId};

/// The counters of one shard, as of the last sample of each object.
#[derive(Debug, Default)]
pub(super) struct DropCounters {
    totals: DropTotals,
    /// False if the totals at the beginning are not known, so that a missing entry does not mean 0.
    is_known: bool,
    /// Dropped messages whose rejection may only be counted in the next sample.
    unexplained: BTreeMap<LogId, u64>,
}

/// A queue in a sample.
pub(super) struct CountedQueue {
    pub(super) log: LogId,
    /// In the order of `DropTotals::of_queue`.
    pub(super) totals: [u64; 3],
    /// The rejections since the previous sample, if the queue has nowhere to send dead letters.
    pub(super) rejected: Option<u64>,
}

impl DropCounters {
    pub(super) fn new(before: Option<DropTotals>) -> Self {
        Self {
            is_known: before.is_some(),
            totals: before.unwrap_or_default(),
            unexplained: BTreeMap::new(),
        }
    }

    /// What a queue has lost since its last sample.
    pub(super) fn of_queue(&mut self, queue: &CountedQueue) -> [(Fate, u64); 3] {
        let (log, known) = (queue.log, &mut self.totals.queues);
        let is_known = self.is_known || known.contains_key(&log);
        let more = increase(known, log, queue.totals);
        let [displaced, expired, dropped] = if is_known { more } else { [0; 3] };
        let dead = match queue.rejected {
            None => (Fate::DeadLetterUnroutable, dropped),
            // A sample takes the events a moment before it reads the totals, so this is one late.
            Some(rejected) => {
                let before = self.unexplained.remove(&log).unwrap_or(0);
                let rest = dropped.saturating_sub(rejected.saturating_sub(before));
                self.unexplained.extend((rest > 0).then_some((log, rest)));
                (Fate::MaxDeliveries, before.saturating_sub(rejected))
            }
        };
        [(Fate::Overflow, displaced), (Fate::Expired, expired), dead]
    }

    pub(super) fn remove_queue(&mut self, log: LogId) {
        self.totals.queues.remove(&log);
        self.unexplained.remove(&log);
    }

    /// What the inboxes of each exchange have lost since the last call.
    pub(super) fn of_inboxes(
        &mut self,
        totals: BTreeMap<Address, [u64; 2]>,
        is_first: bool,
    ) -> Vec<(Address, Fate, u64)> {
        let (known, mut lost) = (&mut self.totals.inboxes, Vec::new());
        known.retain(|exchange, _| totals.contains_key(exchange));
        for (exchange, totals) in totals {
            let [full, expired] = increase(known, exchange.clone(), totals);
            if self.is_known || !is_first {
                lost.push((exchange.clone(), Fate::InboxFull, full));
                lost.push((exchange, Fate::InboxExpired, expired));
            }
        }
        lost
    }
}

/// Notes the totals of an object, and returns by how much they have grown. Totals of 0 have no
/// entry.
fn increase<K: Ord, const N: usize>(
    known: &mut BTreeMap<K, [u64; N]>,
    key: K,
    totals: [u64; N],
) -> [u64; N] {
    let before = match totals == [0; N] {
        true => known.remove(&key),
        false => known.insert(key, totals),
    };
    let before = before.unwrap_or([0; N]);
    std::array::from_fn(|at| totals[at].saturating_sub(before[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_no_loss_even_if_it_is_counted_a_sample_late() {
        let mut counters = DropCounters::new(Some(DropTotals::default()));
        let failed = [(3, 2), (4, 2), (4, 0), (7, 2), (7, 0)].map(|(dropped, rejected)| {
            let queue = CountedQueue {
                log: LogId::new(1),
                totals: [0, 0, dropped],
                rejected: Some(rejected),
            };
            counters.of_queue(&queue)[2].1
        });
        assert_eq!(failed, [0, 0, 0, 0, 1]);
    }
}
