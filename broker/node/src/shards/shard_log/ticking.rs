//! Raft's ticks: the time by which it counts heartbeats and elections.
//!
//! All leaders of a worker send heartbeats in the same ticks. Thus each peer gets one frame for all
//! shards and wakes up once.

use super::ShardLog;

/// Ticks between two heartbeats.
const HEARTBEAT_TICKS: u64 = millrace_replica::HEARTBEAT_TICKS as u64;

impl ShardLog {
    /// Advances Raft time by one tick. `number` counts the ticks of the worker.
    pub(crate) fn tick(&mut self, number: u64) {
        // A new leader skips ticks until the next common heartbeat. This is harmless, because the
        // other members have just heard from it.
        self.in_step |= number % HEARTBEAT_TICKS == 1 % HEARTBEAT_TICKS;
        if self.in_step {
            self.replica.tick();
            self.news = true;
        }
        self.notice_followers();
        self.has_kept_up = self.has_kept_up || self.is_level_with_leader();
    }

    /// Whether this process has applied the whole log of a leader while that was in office. The
    /// shard has then had no outage since which this node's clock could not measure.
    pub(crate) const fn has_kept_up(&self) -> bool {
        self.has_kept_up
    }

    fn is_level_with_leader(&self) -> bool {
        let (status, last) = (self.replica.status(), self.replica.last_mark());
        status.leader.is_some()
            && last.term == status.term
            && last.index == self.replica.applied_to()
    }

    /// Whether Raft time matters. It does not for a replica without other members.
    pub(crate) fn needs_ticks(&self) -> bool {
        self.replica.members().len() > 1
    }
}
