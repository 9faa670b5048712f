//! Tests verdicts, the last hour and sums with scripted samples, at the real times.

mod everyday;
mod history;
mod parts;
mod verdicts;

use std::sync::Arc;

use millrace_node::Counted;
use millrace_types::{LogId, Wall};

use super::observation::Observation;
use super::shard::ShardTrackers;
use super::timing::Timing;
use super::{WatchedName, WatchedObject, WatchedShard};

/// The beginning of a minute.
const START_MS: u64 = 1_800_000_000_000;
/// Seconds from one sample to the next.
const STEP: u64 = 5;

/// A shard whose leader began at second 0.
struct Script {
    trackers: ShardTrackers,
    published: WatchedShard,
}

impl Script {
    fn new() -> Self {
        Self {
            trackers: ShardTrackers::of_shard(at(0)),
            published: WatchedShard::default(),
        }
    }

    fn sample(&mut self, second: u64, found: impl IntoIterator<Item = (u64, Observation)>) {
        let time = self.trackers.time(Timing::default(), at(second));
        for (number, mut seen) in found {
            seen.log = Some(LogId::new(number));
            self.trackers.observe(name(number), seen, &time);
        }
        self.published = self.trackers.publish(&time, 1);
    }

    fn object(&self, number: u64) -> Option<Arc<WatchedObject>> {
        self.published.object(&name(number)).cloned()
    }
}

const fn at(second: u64) -> Wall {
    Wall::from_millis(START_MS + second * 1_000)
}

fn name(number: u64) -> WatchedName {
    WatchedName::Address(format!("queue/shop/q{number}").parse().unwrap())
}

/// Two consumers that accept all of 10 messages a second.
fn healthy() -> Observation {
    let mut seen = Observation {
        consumers: 2,
        ..Observation::default()
    };
    for event in [Counted::Published, Counted::Delivered, Counted::Accepted] {
        seen.counts[event] = 10 * STEP;
    }
    seen
}

/// Messages that wait, and nothing else.
fn waiting(ready: u64) -> Observation {
    Observation {
        ready,
        ..Observation::default()
    }
}
