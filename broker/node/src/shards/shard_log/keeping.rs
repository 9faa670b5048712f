//! Keeps journal entries that a checkpoint covers while the shard's leader may need them for
//! followers that were away for a short time. Such a follower then gets the missing entries instead
//! of a snapshot. `ShardLog::progress` also uses the record of active followers that this module
//! keeps.

use std::collections::{BTreeMap, BTreeSet};

use millrace_replica::{Entry, Progress};
use millrace_types::{LogIndex, NodeId, ReplicaId};

use super::ShardLog;

/// How long to keep entries for a silent follower, in ticks: one minute, in which a restarted pod
/// is back.
const WAITED_TICKS: u64 = 600;
/// How often to check which followers are active, in ticks. Raft resets this information every
/// eight ticks.
const NOTICED_EVERY: u64 = 4;
/// How long a follower counts as active after a check has seen it, in ticks. This spans two checks,
/// because one of them may come right after Raft's reset.
const LATELY_TICKS: u64 = 8;
/// How long a follower has to be silent until its node counts as absent, in ticks: 5 s, which is
/// longer than a busy node is not scheduled.
const ABSENT_TICKS: u64 = 50;

/// Whether to keep entries for followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeps {
    ForFollowers,
    /// The disk is short of room. Followers that lack entries get a snapshot.
    Nothing,
}

/// The entries that are kept, and the followers that may need them.
#[derive(Debug, Default)]
pub(super) struct Keeping {
    /// The last entry that a checkpoint on this node covers.
    covered: LogIndex,
    /// The last entry that the journal was allowed to drop.
    gone: LogIndex,
    ticks: u64,
    /// When each follower was last seen active, in ticks.
    there: BTreeMap<ReplicaId, u64>,
    /// The first check at which this replica led, in ticks; `None` while it does not lead.
    leading_since: Option<u64>,
}

impl Keeping {
    /// Notes which followers are active.
    fn notice(&mut self, followers: &[Progress]) {
        let now = self.ticks;
        self.leading_since = (!followers.is_empty()).then(|| self.leading_since.unwrap_or(now));
        self.there.retain(|_, then| now - *then <= WAITED_TICKS);
        let active = followers.iter().filter(|follower| follower.active);
        self.there
            .extend(active.map(|follower| (follower.replica, now)));
    }

    /// Whether a follower was active a moment ago.
    pub(super) fn was_there(&self, follower: ReplicaId) -> bool {
        let then = self.there.get(&follower);
        then.is_some_and(|then| self.ticks - then <= LATELY_TICKS)
    }

    /// Ticks for which a follower has not answered this leader.
    fn silence(&self, follower: ReplicaId) -> u64 {
        let heard = self.there.get(&follower).copied().unwrap_or(0);
        self.ticks - heard.max(self.leading_since.unwrap_or(self.ticks))
    }

    /// Notes that a checkpoint covers all entries up to `index`.
    pub(super) fn covered(&mut self, index: LogIndex) {
        self.covered = index.max(self.covered);
    }
}

impl ShardLog {
    /// Counts a tick, and regularly checks which followers are active.
    pub(super) fn notice_followers(&mut self) {
        self.keeping.ticks += 1;
        if self.keeping.ticks.is_multiple_of(NOTICED_EVERY) {
            self.keeping.notice(&self.replica.progress());
        }
    }

    /// The nodes of the followers that have been silent for a while. A new leader has not waited
    /// that long yet, so the nodes in `before` stay absent until they answer.
    pub(crate) fn absent_nodes(&self, before: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let progress = self.replica.progress();
        let silent = progress
            .iter()
            .filter(|it| !it.active && !self.keeping.was_there(it.replica));
        let silent = silent.filter_map(|it| self.replica.members().find(it.replica));
        let absent = silent.filter(|it| {
            before.contains(&it.node) || self.keeping.silence(it.replica) >= ABSENT_TICKS
        });
        absent.map(|it| it.node).collect()
    }

    /// Releases entries that a checkpoint covers and no follower needs. Returns the last released
    /// entry, if there are new ones.
    pub(crate) fn let_go(&mut self, keeps: Keeps) -> Option<LogIndex> {
        let mut upto = self.keeping.covered;
        if keeps == Keeps::ForFollowers {
            let followers = self.replica.progress();
            self.keeping.notice(&followers);
            let there = followers
                .iter()
                .filter(|p| self.keeping.there.contains_key(&p.replica));
            let least = there.map(|p| p.has).min();
            upto = least.map_or(upto, |least| least.min(upto));
        }
        if upto <= self.keeping.gone {
            return None;
        }
        self.keeping.gone = upto;
        self.replica.compact(upto);
        Some(upto)
    }

    /// Whether any entries are kept only for followers.
    pub(crate) fn keeps_some(&self) -> bool {
        self.keeping.gone < self.keeping.covered
    }

    /// Passes on entries that were read for a follower; empty if they are gone.
    pub(crate) fn loaded(&mut self, from: LogIndex, entries: Vec<Entry>) {
        self.news = true;
        // The log may have released the entries while they were read.
        if let Err(error) = self.replica.entries_loaded(from, entries)
            && from > self.keeping.gone
        {
            let shard = self.replica.shard();
            tracing::warn!(%shard, %error, "the journal has other entries than the log");
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_replica::Flow;

    use super::*;

    #[test]
    fn a_follower_is_there_for_a_while_after_it_was_heard_of_and_no_longer() {
        let follower = |active| Progress {
            replica: ReplicaId::new(7),
            matched: LogIndex::new(1),
            has: LogIndex::new(1),
            flow: Flow::Replicating,
            active,
        };
        let mut keeping = Keeping::default();
        assert!(!keeping.was_there(ReplicaId::new(7)));

        keeping.notice(&[follower(true)]);
        keeping.ticks += NOTICED_EVERY;
        keeping.notice(&[follower(false)]);
        assert!(keeping.was_there(ReplicaId::new(7)));

        keeping.ticks += LATELY_TICKS;
        assert!(!keeping.was_there(ReplicaId::new(7)));
    }
}
