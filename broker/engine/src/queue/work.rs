//! Measures the work that a queue has for consumers, by which an autoscaler decides how many run.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use millrace_types::{Address, LogId, Offset, Stamp, Wall};

use super::Queue;
use crate::spec::BoundTopic;

/// A delayed message counts from this long before it is due: about the time that a pod needs to
/// start.
const SOON_MS: u64 = 60_000;

/// What a queue has to do for consumers. It is empty while the queue delivers nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueWork {
    /// Messages that are ready, in flight, or due within a minute.
    pub messages: u64,
    /// Since when the oldest message that is ready or in flight has been due, or slightly earlier.
    pub waiting_since: Option<Wall>,
    /// Upper bound of the consumers that can have a message at the same time.
    pub consumers_max: u32,
    /// By topic and partition, the cursors behind which more work waits to be copied.
    pub uncopied: Vec<(Address, BTreeMap<LogId, Offset>)>,
}

impl Queue {
    pub(crate) fn work(&self, now: Stamp) -> QueueWork {
        if self.is_stopped || self.paused().stops_delivery() {
            return QueueWork::default();
        }
        let soon = Stamp {
            wall: now.wall.plus_millis(SOON_MS),
            elapsed: now.elapsed.plus_millis(SOON_MS),
        };
        let at_hand = self.ledger.ready().saturating_add(self.ledger.leased());
        let messages = at_hand.saturating_add(self.ledger.due_until(soon));
        // A binding that cannot fill a queue without work waits for something else than consumers.
        if messages == 0 {
            return QueueWork::default();
        }
        QueueWork {
            messages,
            waiting_since: self.ledger.at_hand_since(),
            consumers_max: match self.spec.rules.single_consumer {
                true => 1,
                false => self.spec.in_flight_max,
            },
            uncopied: self.uncopied(),
        }
    }

    /// It is unknown how many messages behind a cursor will pass a filter. They count only while
    /// the queue's limit may hold them back, since the queue itself then understates the work.
    fn uncopied(&self) -> Vec<(Address, BTreeMap<LogId, Offset>)> {
        if self.paused().stops_publishing() {
            return Vec::new();
        }
        let is_half = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used >= limit / 2);
        let is_filling = is_half(self.ledger.unsettled(), self.spec.messages_max)
            || is_half(self.ledger.spans().bytes(), self.spec.bytes_max);
        let counted = self.spec.bindings.iter();
        let counted = counted.filter(|it| it.end().is_none() && (is_filling || takes_all(it)));
        let cursors = |bound: &BoundTopic| {
            let mut cursors = self.cursors_in(bound);
            cursors.retain(|partition, _| !self.starts.contains_key(partition));
            (bound.topic.clone(), cursors)
        };
        counted.map(cursors).collect()
    }
}

fn takes_all(bound: &BoundTopic) -> bool {
    bound.timed_filters().any(|(filter, times)| {
        filter.pattern == "#"
            && filter.headers.is_empty()
            && filter.selector.is_none()
            && times.until.is_none()
    })
}
