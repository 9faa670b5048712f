//! Watches queues and partitions with many dedup ids, so that operators are warned before the limit
//! is reached.

use millrace_types::LogId;

use super::DataShard;
use crate::model::dedup_windows::TOLD_FROM;

impl DataShard {
    /// Notes that a message with a dedup id was stored.
    pub(super) fn note_dedup_id(&mut self, log: LogId) {
        if self.log.leads() && self.state.shard.dedup_ids_of(log) >= TOLD_FROM {
            self.work.many_ids.insert(log);
        }
    }

    /// Checks all queues and partitions that had many dedup ids.
    pub(super) fn check_dedup_ids(&mut self) {
        let (shard, windows) = (&self.state.shard, &self.core.figures.dedup_windows);
        self.work.many_ids.retain(|log| {
            let queue = shard.queue(*log).map(millrace_engine::Queue::address);
            let address = queue.or_else(|| Some(shard.partition(*log)?.topic()));
            let known = address.zip(shard.dedup_reach(*log));
            let again = known.is_some_and(|(address, reach)| windows.look(address, *log, reach));
            if !again {
                windows.forget(*log);
            }
            again
        });
    }

    /// Stops watching, because this replica does not lead any more.
    pub(super) fn forget_dedup_ids(&mut self) {
        for log in std::mem::take(&mut self.work.many_ids) {
            self.core.figures.dedup_windows.forget(log);
        }
    }
}
