//! Sums up the times that producers gave the messages of a batch.

use millrace_engine::command::ProducedTimes;
use millrace_node::produced_time;
use millrace_proto::v1;
use millrace_types::{Count, Wall};

/// The `produced_at` of the messages so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProducedTally {
    latest: Wall,
    /// Number of messages that have one.
    count: Count,
}

impl ProducedTally {
    #[inline]
    pub(crate) fn add(&mut self, message: &v1::Message) {
        if let Some(time) = &message.produced_at {
            self.latest = self.latest.max(produced_time(time));
            self.count += 1;
        }
    }

    /// The times of a batch with this many messages; `None` if none of them has one.
    pub(crate) fn of_batch(self, count: Count) -> Option<ProducedTimes> {
        (self.count > 0).then_some(ProducedTimes {
            latest: self.latest,
            is_partial: self.count < count,
        })
    }
}
