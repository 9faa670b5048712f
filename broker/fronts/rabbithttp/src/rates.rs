//! Rates of queues, as the difference between two readings of their counters. A node keeps the
//! readings that requests have caused, and takes none by itself.

use std::collections::HashMap;
use std::time::Duration;

use millrace_types::Address;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

/// A rate is measured over at least this time.
pub(crate) const SPAN_MIN: Duration = Duration::from_secs(1);
/// Readings are kept this far apart, so frequent requests get the rate of 5 to 10 seconds.
const SPAN_USUAL: Duration = Duration::from_secs(5);
/// Twice the interval at which KEDA asks, and a little more.
const SPAN_MAX: Duration = Duration::from_secs(65);
/// Upper bound for the queues with readings. Each request for another one takes two.
const QUEUES_MAX: usize = 20_000;

/// The counters of a queue at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) at: Instant,
    /// Messages that have entered the queue.
    pub(crate) arrived: u64,
    /// Messages that consumers have accepted.
    pub(crate) accepted: u64,
}

/// The two latest readings of queues, the newer one first.
#[derive(Debug, Default)]
pub(crate) struct Samples(Mutex<HashMap<Address, [Reading; 2]>>);

impl Samples {
    /// Records readings, and returns for each an earlier one that gives its rate.
    pub(crate) fn exchange(&self, readings: &[(&Address, Reading)]) -> Vec<Option<Reading>> {
        let mut all = self.0.lock();
        if all.len() + readings.len() > QUEUES_MAX {
            all.retain(|_, kept| kept[0].at.elapsed() <= SPAN_MAX);
        }
        let one = |&(address, now): &(&Address, Reading)| {
            let Some(kept) = all.get_mut(address) else {
                if all.len() < QUEUES_MAX {
                    all.insert(address.clone(), [now; 2]);
                }
                return None;
            };
            if now.at - kept[0].at >= SPAN_USUAL {
                *kept = [now, kept[0]];
            }
            if !now.follows(kept[1]) {
                *kept = [now; 2];
            }
            Some(kept[1]).filter(|base| (SPAN_MIN..=SPAN_MAX).contains(&(now.at - base.at)))
        };
        readings.iter().map(one).collect()
    }
}

impl Reading {
    /// False if the counters have begun again, because the queue is a new one.
    const fn follows(self, earlier: Self) -> bool {
        self.arrived >= earlier.arrived && self.accepted >= earlier.accepted
    }

    /// RabbitMQ's `message_stats`; `None` if `base` is of another queue with the same name.
    #[expect(clippy::cast_precision_loss, reason = "a rate needs few digits")]
    pub(crate) fn since(self, base: Self) -> Option<Value> {
        let seconds = (self.at - base.at).as_secs_f64();
        let details =
            |count: u64| json!({"rate": (count as f64 / seconds * 100.0).round() / 100.0});
        self.follows(base).then(|| {
            json!({
                "publish": self.arrived,
                "publish_details": details(self.arrived - base.arrived),
                "ack": self.accepted,
                "ack_details": details(self.accepted - base.accepted),
                "deliver_get": self.accepted,
                "deliver_get_details": details(self.accepted - base.accepted),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_an_earlier_reading_of_the_same_queue_that_is_not_too_old() {
        let (samples, start) = (Samples::default(), Instant::now());
        let queue: Address = "queue/shop/orders".parse().unwrap();
        for (second, arrived, expected) in [
            (0, 100, None),
            (0, 110, None),
            (2, 120, Some(10.0)),
            (30, 400, Some(10.0)),
            (32, 740, Some(20.0)),
            (40, 450, Some(5.0)),
            (41, 3, None),
            (43, 5, Some(1.0)),
            (200, 9, None),
        ] {
            let at = start + Duration::from_secs(second);
            let accepted = 0;
            let now = Reading {
                at,
                arrived,
                accepted,
            };
            let stats = samples.exchange(&[(&queue, now)])[0].and_then(|base| now.since(base));
            let rate = stats.and_then(|it| it["publish_details"]["rate"].as_f64());
            assert_eq!(rate, expected, "at {second} s");
        }
    }
}
