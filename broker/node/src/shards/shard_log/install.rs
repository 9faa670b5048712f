//! Replaces a shard's log and state by a snapshot, in this order: the new state is staged and
//! synced; the replica accepts the snapshot; the journal records it; the state is replaced on disk,
//! then in memory; and last, the replica learns that the snapshot is written.
//!
//! Until then, no write after the snapshot counts as synced. Entries that were committed before the
//! snapshot are not applied any more, because the new state includes them.

use millrace_replica::{Message, Point, ReadyNumber, SnapshotChunk};
use millrace_types::{LogIndex, NodeId, ReplicaId};

use super::ShardLog;
use crate::shards::peers::snapshots::SendOutcome;

/// Progress of installing a snapshot.
#[derive(Debug, Default)]
pub(super) enum Install {
    #[default]
    None,
    /// The state is staged. The replica has not seen the snapshot.
    Offered(NodeId, Message),
    /// The replica has accepted the snapshot. The journal has not recorded it.
    Writing(ReadyNumber, Point),
    /// The journal has recorded the snapshot, and all writes up to this number.
    Written(ReadyNumber, Point),
}

impl ShardLog {
    /// Whether this replica may accept a chunk of a snapshot from a node.
    pub(crate) fn may_come(&self, from: NodeId, chunk: &SnapshotChunk) -> bool {
        let own = self.replica.id();
        let there = self.replica.members().find(chunk.from);
        // The list of members here may be outdated. A replica without members accepts any sender.
        let is_there = there.is_none_or(|member| member.node == from);
        let leader = self.replica.status().leader;
        let leads = leader.is_none_or(|leader| leader == chunk.from);
        chunk.to == own && chunk.from != own && is_there && leads
    }

    /// Keeps the Raft message of a staged snapshot until the replica can take it.
    pub(crate) fn offer(&mut self, from: NodeId, message: Message) {
        if matches!(self.install, Install::None | Install::Offered(..)) {
            self.install = Install::Offered(from, message);
        }
    }

    /// Takes the offered message, which must be passed to the replica next.
    pub(crate) fn take_offered(&mut self) -> Option<(NodeId, Message)> {
        match std::mem::take(&mut self.install) {
            Install::Offered(from, message) => Some((from, message)),
            other => {
                self.install = other;
                None
            }
        }
    }

    /// Whether the replica has accepted a snapshot that is not installed yet.
    pub(crate) const fn is_installing(&self) -> bool {
        matches!(self.install, Install::Writing(..) | Install::Written(..))
    }

    /// Begins to install a snapshot with this write. Entries that it includes are not applied any
    /// more.
    pub(super) fn begin_install(&mut self, number: ReadyNumber, point: Point) {
        let index = point.mark.index;
        self.committed.retain(|entry| entry.index > index);
        self.install = Install::Writing(number, point);
    }

    /// Decides whether a synced write counts now, or must wait for the snapshot before it.
    pub(super) fn hold_back(&mut self, number: ReadyNumber) -> WriteHold {
        match std::mem::take(&mut self.install) {
            Install::Writing(install, point) if number >= install => {
                self.install = Install::Written(number, point);
                WriteHold::Promote
            }
            Install::Written(_, point) => {
                self.install = Install::Written(number, point);
                WriteHold::Waits
            }
            other => {
                self.install = other;
                WriteHold::No
            }
        }
    }

    /// Ends the installation after the state was replaced on disk and in memory. Returns the
    /// snapshot's index.
    pub(crate) fn installed(&mut self) -> Option<LogIndex> {
        let Install::Written(number, point) = std::mem::take(&mut self.install) else {
            return None;
        };
        self.handed = point.mark.index;
        self.keeping.covered(self.handed);
        self.moved = true;
        self.replica.synced(number);
        self.news = true;
        Some(point.mark.index)
    }

    /// Tells the replica how the transfer of a snapshot to a follower has ended.
    pub(crate) fn snapshot_ended(&mut self, to: ReplicaId, fate: SendOutcome) {
        match fate {
            SendOutcome::Sent => self.replica.snapshot_sent(to),
            SendOutcome::Failed => self.replica.snapshot_failed(to),
            SendOutcome::NoCheckpoint => {
                self.wanted = true;
                self.replica.snapshot_failed(to);
            }
        }
        self.news = true;
    }
}

/// Effect of a snapshot that is being installed on a synced write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteHold {
    /// There is none. The write counts.
    No,
    /// The write counts when the snapshot is installed.
    Waits,
    /// As `Waits`, and the new state can replace the old one now.
    Promote,
}
