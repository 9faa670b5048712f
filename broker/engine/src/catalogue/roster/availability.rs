//! Decides which shards can have a leader, so that new queues and partitions avoid the others.
//!
//! A shard is unavailable if it has no majority without its lost replicas and those on absent
//! nodes. An election alone does not count: it is over before a new queue is used, and the queue
//! stays on its shard for ever. Below feature level 4 every shard counts as available, as it does
//! for brokers of earlier versions.

use alloc::collections::BTreeSet;

use millrace_types::{GROWTH_LEVEL, NodeId, ShardId};

use super::{Assigned, Hosting, Replicas, Role, Roster};
use crate::catalogue::ShardClass;

impl Roster {
    /// The nodes that did not answer when logs or shards were last placed. They may be back.
    #[must_use]
    pub const fn absent(&self) -> &BTreeSet<NodeId> {
        &self.absent
    }

    /// Applies `RosterCommand::NoteAbsent`, and returns whether it changed anything.
    pub(super) fn note_absent(&mut self, nodes: &BTreeSet<NodeId>) -> bool {
        let known = nodes.iter().filter(|node| self.nodes.contains_key(*node));
        let absent: BTreeSet<NodeId> = known.copied().collect();
        let is_other = absent != self.absent;
        self.absent = absent;
        is_other
    }

    /// The shards that cannot have a leader. One that has no replicas yet is not among them.
    pub(in crate::catalogue) fn unavailable_shards(&self) -> BTreeSet<ShardId> {
        if self.feature_level < GROWTH_LEVEL {
            return BTreeSet::new();
        }
        let born = self.shards().filter(|(_, it)| !it.is_unborn());
        let unavailable = born.filter(|(shard, it)| !self.has_majority(*shard, it));
        unavailable.map(|(shard, _)| shard).collect()
    }

    /// True unless a new shard of this class would have no majority because of absent nodes.
    pub(in crate::catalogue) fn has_nodes_for(&self, class: ShardClass) -> bool {
        let open = || self.nodes().filter(|(_, node)| node.takes_replicas());
        let replication = class.replication.unwrap_or(self.replication);
        let voters = open().count().min(replication as usize);
        let present = open().filter(|(id, _)| !self.absent.contains(id)).count();
        self.absent.is_empty() || present * 2 > voters
    }

    fn has_majority(&self, shard: ShardId, replicas: &Replicas) -> bool {
        let members = replicas.actual.members.iter();
        let voters = members.filter(|it| it.role == Role::Voter);
        let working = voters.clone().filter(|it| self.is_working(shard, it));
        working.count() * 2 > voters.count()
    }

    fn is_working(&self, shard: ShardId, member: &Assigned) -> bool {
        self.node(member.node).is_some_and(|node| {
            !self.absent.contains(&member.node)
                && !matches!(node.hosting, Hosting::Replaced { .. })
                && node.lost.get(&shard) != Some(&member.replica)
        })
    }
}
