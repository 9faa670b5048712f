//! Histograms of the time that messages have waited in queues for their first delivery, by
//! namespace. The time begins at the leader's clock, and ends at that of the consumer's node.

use std::collections::BTreeMap;

use millrace_cluster::Delivered;

/// Upper bounds of the buckets, in milliseconds: from a consumer that waits for the message to a
/// queue that is emptied each night.
pub const WAIT_BOUNDS_MS: [u64; 12] = [
    5, 25, 100, 250, 1_000, 5_000, 15_000, 60_000, 300_000, 900_000, 3_600_000, 86_400_000,
];
/// Upper bound for the namespaces with a histogram of their own, for each protocol.
const NAMESPACES_MAX: usize = 100;
/// Stands for all namespaces beyond a bound. No namespace can have this name.
pub const OTHER_NAMESPACES: &str = "(other)";

/// The waits of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitHistogram {
    /// Number of messages for each of [`WAIT_BOUNDS_MS`], not cumulative, and of longer waits.
    pub buckets: [u64; WAIT_BOUNDS_MS.len() + 1],
    /// Sum of all waits.
    pub total_ms: u64,
}

/// The waits of all namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waits(pub BTreeMap<String, WaitHistogram>);

impl Waits {
    /// Adds the first deliveries among these. `now_ms` is the Unix time.
    pub(crate) fn add(&mut self, namespace: &str, delivered: &[Delivered], now_ms: u64) {
        let add_to = |histogram: &mut WaitHistogram| {
            for one in delivered.iter().filter(|one| one.acquired == 1) {
                let waited = now_ms.saturating_sub(one.stored_at.as_millis());
                histogram.buckets[WAIT_BOUNDS_MS.partition_point(|bound| *bound < waited)] += 1;
                histogram.total_ms = histogram.total_ms.saturating_add(waited);
            }
        };
        if let Some(known) = self.0.get_mut(namespace) {
            return add_to(known);
        }
        let name = match self.0.len() < NAMESPACES_MAX {
            true => namespace,
            false => OTHER_NAMESPACES,
        };
        add_to(self.0.entry(name.to_owned()).or_default());
    }

    /// Adds the waits of another protocol.
    pub fn merge(&mut self, other: &Self) {
        for (namespace, more) in &other.0 {
            let sum = self.0.entry(namespace.clone()).or_default();
            sum.total_ms = sum.total_ms.saturating_add(more.total_ms);
            for (bucket, count) in sum.buckets.iter_mut().zip(more.buckets) {
                *bucket += count;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use millrace_types::{Offset, Wall};

    use super::*;

    fn delivered(stored_ms: u64, acquired: u32) -> Delivered {
        Delivered {
            tag: Bytes::new(),
            offset: Offset::default(),
            attempts: 0,
            acquired,
            lease: Duration::ZERO,
            time_left: None,
            stored_at: Wall::from_millis(stored_ms),
            first_delivered_at: None,
            is_last_attempt: false,
            message: Bytes::new(),
            may_be_seen: false,
        }
    }

    #[test]
    fn first_deliveries_count_and_a_clock_that_is_behind_gives_no_wait() {
        let mut waits = Waits::default();
        let all = [delivered(900, 1), delivered(2_000, 1), delivered(0, 2)];
        waits.add("shop", &all, 1_000);
        assert_eq!(waits.0["shop"].buckets[..4], [1, 0, 1, 0]);
        assert_eq!(waits.0["shop"].total_ms, 100);
    }

    #[test]
    fn namespaces_beyond_the_bound_share_a_histogram() {
        let mut waits = Waits::default();
        for number in 0..NAMESPACES_MAX + 3 {
            waits.add(&number.to_string(), &[delivered(0, 1)], 0);
        }
        assert_eq!(waits.0.len(), NAMESPACES_MAX + 1);
        assert_eq!(waits.0[OTHER_NAMESPACES].buckets[0], 3);
    }
}
