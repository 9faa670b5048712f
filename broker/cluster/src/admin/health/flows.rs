//! The messages that have moved between two samples, in the terms of rates.

use std::ops::Add;

use millrace_node::{Counted, EventCounts};
use millrace_proto::v1;

/// Numbers of messages, as `v1::Rates` defines them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Flows {
    pub(super) received: u64,
    pub(super) delivered: u64,
    pub(super) done: u64,
    pub(super) failed: u64,
    pub(super) dead: u64,
    pub(super) unroutable: u64,
}

impl Flows {
    pub(super) fn of(counts: &EventCounts) -> Self {
        Self {
            received: counts.sum(&[Counted::Published, Counted::Copied, Counted::Arrived]),
            delivered: counts[Counted::Delivered],
            done: counts.sum(&[Counted::Accepted, Counted::Read]),
            failed: counts.sum(&[Counted::Retried, Counted::Rejected, Counted::Lapsed]),
            dead: counts.sum(&[
                Counted::DeadFailed,
                Counted::DeadRejected,
                Counted::DeadExpired,
                Counted::DeadDisplaced,
            ]),
            unroutable: counts[Counted::Unroutable],
        }
    }

    pub(super) fn rates(self, within_ms: u64) -> v1::Rates {
        let rate = |messages| rate(messages, within_ms);
        v1::Rates {
            received: rate(self.received),
            delivered: rate(self.delivered),
            done: rate(self.done),
            failed: rate(self.failed),
            dead: rate(self.dead),
            unroutable: rate(self.unroutable),
        }
    }
}

impl Add for Flows {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            received: self.received.saturating_add(more.received),
            delivered: self.delivered.saturating_add(more.delivered),
            done: self.done.saturating_add(more.done),
            failed: self.failed.saturating_add(more.failed),
            dead: self.dead.saturating_add(more.dead),
            unroutable: self.unroutable.saturating_add(more.unroutable),
        }
    }
}

/// Messages in a second.
pub(super) fn rate(messages: u64, within_ms: u64) -> f64 {
    messages as f64 * 1_000.0 / within_ms.max(1) as f64
}
