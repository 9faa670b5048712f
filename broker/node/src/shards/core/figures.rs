//! Counters for metrics. They use relaxed atomics, because each is read by itself and none decides
//! anything.

use std::sync::atomic::{AtomicU64, Ordering};

use millrace_storage::Times;

use super::reporting::Unreported;
use crate::model::activity::tallies::NewlyMissed;
use crate::model::dedup_windows::DedupWindows;
use crate::model::missed::Missed;
use crate::model::shown::Shown;
use crate::shards::consumer::attendance::Attendance;

/// All counters of a node.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// Messages in acknowledged batches.
    pub(crate) published_messages: Counter,
    /// Bytes of the messages in acknowledged batches.
    pub(crate) published_bytes: Counter,
    /// Messages handed to consumers.
    pub(crate) delivered_messages: Counter,
    /// Leases that have ended, by the way in which they ended.
    settled_messages: [Counter; LeaseEnd::ALL.len()],
    /// Messages moved by bindings.
    pub(crate) transferred_messages: Counter,
    /// Reads of stored messages from this node's partitions by pumps.
    #[cfg(test)]
    pub(crate) partition_reads: Counter,
    /// Messages that compaction has removed from the partitions that this node leads.
    pub(crate) compacted_messages: Counter,
    /// Passes of compaction that have ended.
    pub(crate) compaction_passes: Counter,
    /// Messages that arrived in dead-letter queues.
    pub(crate) dead_lettered_messages: Counter,
    /// Dead letters that were deleted with their queue before they could leave.
    pub(crate) deleted_dead_letters: Counter,
    /// Delayed messages that had no route when they were due, or whose exchange was deleted.
    pub(crate) delayed_dropped: Counter,
    /// Commits that this node has decided.
    pub(crate) commits: Counter,
    /// Transactions of AMQP that were applied in two steps.
    pub(crate) split_commits: Counter,
    /// Messages that were trimmed before a binding had read them.
    pub(crate) missed_messages: Counter,
    /// Messages that were trimmed before a binding had read them, by queue.
    pub(crate) missed: Missed,
    pub(crate) newly_missed: NewlyMissed,
    pub(crate) due_unroutable: NewlyMissed<millrace_types::Address>,
    /// Messages that were deleted with their queue since the last sample, by queue and cause.
    pub(crate) deletion_losses:
        NewlyMissed<(millrace_types::Address, millrace_engine::balance::Fate)>,
    pub(crate) attendance: Attendance,
    pub(crate) unreported: Unreported,
    /// Durations of the workers' turns. During a turn, nothing else happens in the worker's shards.
    pub(crate) worker_turns: Times,
    /// Durations of checkpoints, from the snapshot of the state to the release of the journal.
    pub(crate) checkpoints: Times,
    /// Snapshots that have reached other nodes.
    pub(crate) snapshots_sent: Counter,
    /// Bytes of snapshots that were sent, whether or not they arrived.
    pub(crate) snapshot_sent_bytes: Counter,
    /// Snapshots of other nodes that were installed.
    pub(crate) snapshots_received: Counter,
    /// Bytes of snapshots that arrived completely.
    pub(crate) snapshot_received_bytes: Counter,
    /// Snapshots that did not arrive or were refused.
    pub(crate) snapshots_failed: Counter,
    /// Queues and partitions with many dedup ids.
    pub(crate) dedup_windows: DedupWindows,
    /// Queues and topics that the last scrapes have shown.
    pub(crate) shown: Shown,
}

/// How a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    Accepted,
    Retried,
    Rejected,
    Released,
    /// The lease ended without a settlement by its consumer.
    Expired,
}

impl LeaseEnd {
    const ALL: [Self; 5] = [
        Self::Accepted,
        Self::Retried,
        Self::Rejected,
        Self::Released,
        Self::Expired,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Retried => "retried",
            Self::Rejected => "rejected",
            Self::Released => "released",
            Self::Expired => "expired",
        }
    }
}

/// A number that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds to the number.
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Figures {
    /// Counts leases that ended.
    pub(crate) fn settled(&self, end: LeaseEnd, leases: u64) {
        self.settled_messages[end as usize].add(leases);
    }

    /// Leases that have ended, by the way in which they ended.
    pub(crate) fn settled_messages(&self) -> Vec<(&'static str, u64)> {
        let all = LeaseEnd::ALL.into_iter().zip(&self.settled_messages);
        all.map(|(end, count)| (end.name(), count.get())).collect()
    }
}
