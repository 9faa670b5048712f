//! The messages that were lost with their queue. No object is left whose verdict could tell of
//! them, so they are a finding of their own, for as long as other losses are. Pure.

use std::collections::BTreeMap;

use millrace_types::{Address, Wall};

use super::timing::Timing;

/// Upper bound of the queues that a node remembers. The oldest make way.
const QUEUES_MAX: usize = 1_000;

/// A queue, and the cause of its loss.
type Key = (Address, &'static str);

/// The time of the last loss, and the number of messages.
#[derive(Clone, Debug, Default)]
pub(super) struct DeletionLosses(BTreeMap<Key, (Wall, u64)>);

impl DeletionLosses {
    pub(super) fn add(&mut self, new: BTreeMap<Key, u64>, timing: &Timing, now: Wall) {
        (self.0).retain(|_, (at, _)| timing.is_within(timing.missed, Some(*at), now));
        for ((address, cause), messages) in new {
            // A queue and its own dead-letter queue have the same labels in metrics.
            let queue = Address::Queue {
                namespace: address.namespace().to_owned(),
                name: address.name().to_owned(),
            };
            let known = self.0.entry((queue, cause)).or_insert((now, 0));
            *known = (now, known.1.saturating_add(messages));
        }
        if self.0.len() > QUEUES_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut self.0));
            all.sort_by_key(|(_, (at, _))| *at);
            self.0.extend(all.into_iter().rev().take(QUEUES_MAX));
        }
    }

    pub(super) fn by_queue(&self) -> impl Iterator<Item = (&Key, u64)> {
        self.0.iter().map(|(key, (_, messages))| (key, *messages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_queues_are_remembered_for_an_hour_after_their_last_loss() {
        let mut deleted = DeletionLosses::default();
        let mut sum = |minute: u64, names: std::ops::Range<usize>, letters: u64| -> u64 {
            let key = |it| (format!("queue/a/{it}").parse().unwrap(), "queue_expired");
            let new = names.map(|it: usize| (key(it), letters));
            let now = Wall::from_millis(minute * 60_000);
            deleted.add(new.collect(), &Timing::default(), now);
            deleted.by_queue().map(|it| it.1).sum()
        };
        assert_eq!(sum(0, 1..QUEUES_MAX + 1, 1), 1_000);
        assert_eq!(sum(1, 0..1, 5), 1_004);
        assert_eq!(sum(30, 0..1, 2), 1_006);
        assert_eq!(sum(89, 0..0, 0), 7);
        assert_eq!(sum(90, 0..0, 0), 0);
    }
}
