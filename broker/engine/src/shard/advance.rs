//! Moves the cursors of many queues over messages that none of their bindings selects.

use alloc::vec::Vec;

use millrace_types::LogId;

use super::{Shard, own};
use crate::outcome::Outcome;
use crate::routing::{Scan, TopicIndex};

impl Shard {
    /// The filters of all bound queues.
    #[must_use]
    pub const fn topic_index(&self) -> &TopicIndex {
        &self.topic_index
    }

    /// Applies `Command::Advance`. Its work is bounded by the limit of queues for one topic.
    #[inline(never)]
    pub(super) fn pass_scanned(&mut self, partition: LogId, scan: Option<&Scan>) -> Outcome {
        let Some(scan) = scan else {
            return Outcome::Done;
        };
        let is_cleared = |log: &LogId| {
            let queue = self.queue(*log).filter(|queue| !queue.is_resting());
            let place = queue.and_then(|it| Some((it.revision(), it.cursor(partition)?)));
            place.is_some_and(|(revision, at)| at < scan.to && scan.clears(*log, revision, at))
        };
        let bound = self.topic_index.queues(&scan.topic);
        let cleared: Vec<LogId> = bound.filter(is_cleared).collect();
        for log in cleared {
            if let Some(queue) = own(&mut self.queues, log) {
                queue.skip_to(partition, scan.to);
            }
        }
        Outcome::Done
    }
}
