//! Targets that are being planned, and the number of replicas or leaders that they give each node.

use std::collections::BTreeMap;

use millrace_engine::catalogue::{Role, Roster, RosterCommand, WantedReplica};
use millrace_types::{NodeId, ShardId};

/// The target of one shard while it is planned.
#[derive(Debug)]
pub(super) struct Draft {
    revision: u64,
    /// The planned replicas: in the order of the present target, new ones at the end.
    pub(super) wishes: Vec<WantedReplica>,
    /// The node that should lead.
    pub(super) leader: Option<NodeId>,
    before: (Vec<WantedReplica>, Option<NodeId>),
}

impl Draft {
    /// The planned replicas that vote.
    pub(super) fn voters(&self) -> impl Iterator<Item = &WantedReplica> {
        self.wishes.iter().filter(|wish| wish.role == Role::Voter)
    }

    /// Whether a replica is planned on a node.
    pub(super) fn is_on(&self, node: NodeId) -> bool {
        self.wishes.iter().any(|wish| wish.node == node)
    }

    /// Sets the node that should lead.
    pub(super) const fn lead(&mut self, leader: Option<NodeId>) {
        self.leader = leader;
    }

    /// Whether the draft differs from the present target.
    pub(super) fn is_changed(&self) -> bool {
        self.before.0 != self.wishes || self.before.1 != self.leader
    }

    /// Number of planned voters in a zone.
    pub(super) fn voters_in(&self, roster: &Roster, zone: &str) -> usize {
        let there = self.voters().filter(|w| zone_of(roster, w.node) == zone);
        there.count()
    }
}

/// The zone of a node; empty if none is configured.
pub(super) fn zone_of(roster: &Roster, node: NodeId) -> &str {
    roster.node(node).map_or("", |known| &known.facts.zone)
}

/// The targets of all shards while they are planned.
#[derive(Debug)]
pub(super) struct Drafts(BTreeMap<ShardId, Draft>);

impl Drafts {
    /// Starts with the present targets.
    pub(super) fn of(roster: &Roster) -> Self {
        let drafts = roster.shards().map(|(shard, replicas)| {
            let target = replicas.target();
            let wishes = target.replicas().iter().map(|it| WantedReplica {
                node: it.node,
                role: it.role,
                replica: Some(it.replica),
            });
            let wishes: Vec<WantedReplica> = wishes.collect();
            let leader = target.leader();
            let draft = Draft {
                revision: target.revision(),
                before: (wishes.clone(), leader),
                wishes,
                leader,
            };
            (shard, draft)
        });
        Self(drafts.collect())
    }

    /// All drafts, in order of shard id.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Draft> {
        self.0.values()
    }

    /// The draft for one shard.
    pub(super) fn get_mut(&mut self, shard: ShardId) -> Option<&mut Draft> {
        self.0.get_mut(&shard)
    }

    /// The drafts for data shards.
    pub(super) fn data(&self) -> impl Iterator<Item = (ShardId, &Draft)> {
        let data = self.0.iter().filter(|(id, _)| **id != ShardId::METADATA);
        data.map(|(shard, draft)| (*shard, draft))
    }

    /// The commands that make the changed drafts the new targets.
    pub(super) fn commands(self) -> Vec<RosterCommand> {
        let changed = self.0.into_iter().filter(|(_, draft)| draft.is_changed());
        let place = |(shard, draft): (ShardId, Draft)| RosterCommand::Place {
            shard,
            revision: draft.revision,
            replicas: draft.wishes,
            leader: draft.leader,
        };
        changed.map(place).collect()
    }
}

/// Counts replicas or leaders by node.
#[derive(Debug, Default)]
pub(super) struct NodeLoads(BTreeMap<NodeId, usize>);

impl NodeLoads {
    pub(super) fn of(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, node: NodeId) {
        *self.0.entry(node).or_default() += 1;
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        if let Some(count) = self.0.get_mut(&node) {
            *count = count.saturating_sub(1);
        }
    }
}

impl Extend<NodeId> for NodeLoads {
    fn extend<T: IntoIterator<Item = NodeId>>(&mut self, nodes: T) {
        nodes.into_iter().for_each(|node| self.add(node));
    }
}
