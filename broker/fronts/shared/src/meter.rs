//! Counts the messages that the clients of one protocol publish and get, and times their publishes.
//! A message counts at the node that its client is connected to, whichever node stores it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use millrace_cluster::{Delivered, Times, TimesSeen};
use millrace_types::Address;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::waits::Waits;

/// The meter of one protocol. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<MeterCounters>);

/// The values of a meter at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MeterReading {
    /// Messages that were acknowledged.
    pub published: u64,
    /// Messages that were sent to consumers of queues and readers of topics.
    pub delivered: u64,
    /// Durations of the publishes with an acknowledged message.
    pub publishes: TimesSeen,
    /// Times that the messages of queues have waited for their first delivery.
    pub waits: Waits,
}

#[derive(Debug, Default)]
struct MeterCounters {
    published: AtomicU64,
    delivered: AtomicU64,
    publishes: Times,
    waits: Mutex<Waits>,
}

impl Meter {
    /// Counts the acknowledged messages of a publish that the front read at `since`. A publish that
    /// was refused as a whole is not timed, because quick refusals would hide a slow disk.
    pub fn published(&self, messages: u64, since: Instant) {
        if messages > 0 {
            self.0.published.fetch_add(messages, Ordering::Relaxed);
            self.0.publishes.add(since.elapsed());
        }
    }

    /// Counts messages that are sent to a consumer or reader.
    pub fn delivered(&self, messages: usize) {
        let messages = messages as u64;
        self.0.delivered.fetch_add(messages, Ordering::Relaxed);
    }

    /// Records how long messages of a queue have waited. Dead letters wait for a person, and are
    /// left out.
    pub fn waited(&self, queue: &Address, delivered: &[Delivered]) {
        if delivered.is_empty() || matches!(queue, Address::DeadLetter { .. }) {
            return;
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        self.waits().add(queue.namespace(), delivered, now_ms);
    }

    fn waits(&self) -> MutexGuard<'_, Waits> {
        self.0.waits.lock()
    }

    pub(crate) fn read(&self) -> MeterReading {
        MeterReading {
            published: self.0.published.load(Ordering::Relaxed),
            delivered: self.0.delivered.load(Ordering::Relaxed),
            publishes: self.0.publishes.seen(),
            waits: self.waits().clone(),
        }
    }
}
