//! The roster: the nodes of the cluster, and for each shard the replicas that it should have and
//! those that it has. This file has the queries; `roster/command.rs` defines the commands, and
//! `roster/change.rs` applies them.
//!
//! Replica ids are never reused, and a removed replica never returns. A report about a shard never
//! replaces a later one. The roster does not decide where replicas belong: the planner proposes
//! that, and the roster records it.

mod availability;
mod change;
mod command;
mod directory;
mod emptied;
mod refound;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{
    BACKUP_LEVEL, DIRECTORY_LEVEL, EMPTY_SHARD_LEVEL, GROWTH_LEVEL, LogIndex, NodeId, ReplicaId,
    SHARDS_MAX, ShardId,
};
use serde::{Deserialize, Serialize};

pub use command::{Founded, Registration, RosterCommand, WantedReplica};
use directory::Directory;
pub use directory::{NODE_ADDRESSES_MAX, NodeAddress};
use emptied::Emptied;

use super::class::ShardClass;
use crate::codec::DecodeError;
use crate::codec::fields::{Numbered as _, Parts, numbered};

/// Upper bound of nodes in a cluster. Each node has a replica of the metadata shard, whose leader
/// replicates to all of them.
pub const NODES_MAX: usize = 32;
/// Upper bound of voters of a data shard. More voters make commits slower and nothing safer.
pub const REPLICATION_MAX: u32 = 5;
/// Upper bound of replicas in a target or report: one on each node, and as many that are being
/// removed.
pub const REPLICAS_MAX: usize = 2 * NODES_MAX;
/// Upper bound of a node's address in bytes: a DNS name, a colon and a port.
pub(super) const NODE_ADDRESS_BYTES_MAX: usize = 262;
/// Upper bound of a zone's name in bytes, which is that of a Kubernetes label value.
pub(super) const ZONE_BYTES_MAX: usize = 63;
/// Upper bound of a node's version in bytes; it is only shown to people.
pub(super) const VERSION_BYTES_MAX: usize = 64;
/// Upper bound of former replicas that are remembered for each shard, so that their nodes learn
/// that they can delete them. Replacements are rare. A node that was away for longer learns it
/// otherwise: the id of its replica was assigned, but neither the target nor the report names it.
pub(super) const GONE_MAX: usize = 64;
/// Feature level from which on reports after a recovery outrank earlier ones, unless they come from
/// a removed replica. A leader of an earlier version could never outrank such a report.
pub const RECOVERIES_LEVEL: u32 = 6;

/// Whether a replica takes part in elections and majorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// The replica votes.
    Voter,
    /// The replica gets all entries but does not vote.
    Learner,
}

/// A replica of a shard and the node it is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Assigned {
    /// Id of the replica.
    pub replica: ReplicaId,
    /// The node that has the replica.
    pub node: NodeId,
    /// Whether the replica votes.
    pub role: Role,
}

/// The replicas that a shard should have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub(super) revision: u64,
    pub(super) replicas: Vec<Assigned>,
    pub(super) leader: Option<NodeId>,
}

/// The replicas that a shard has, as its leader reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub(super) index: LogIndex,
    pub(super) members: Vec<Assigned>,
}

/// The replicas of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicas {
    /// The replicas that the shard should have.
    pub(super) target: Target,
    /// The replicas that the shard has.
    pub(super) actual: Report,
    /// Former replicas, the latest at the end.
    pub(super) gone: VecDeque<ReplicaId>,
    /// The class that was required of the shard when it was added.
    pub(super) class: ShardClass,
    /// The first replicas of a shard that was added after the founding. Each of them starts with
    /// all of these as voters. Shards of the founding take theirs from the founding record.
    pub(super) born: Vec<Assigned>,
}

/// Whether a node may have replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hosting {
    /// The node may have replicas.
    Open,
    /// The node gets no new replicas, and those that it has are moved away.
    Cordoned,
    /// Another node has registered with the address of this one. So this node's disk is lost, and
    /// its replicas are replaced.
    Replaced {
        /// The node that has the address now.
        by: NodeId,
    },
}

/// Whether a node may lead shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Leading {
    /// The node may lead shards.
    Allowed,
    /// The node hands over the shards that it leads, and gets no others.
    Drained,
}

/// What a node reports about itself when it registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The address for other nodes.
    pub peer_address: String,
    /// The address for clients; empty until the node has registered.
    pub client_address: String,
    /// The failure zone of the node; empty if none is configured.
    pub zone: String,
    /// Version of the node's build, only shown to people.
    pub version: String,
    /// Level of the features that the node supports; 0 until it has registered.
    pub feature_level: u32,
}

/// A node of the cluster, as the roster knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownNode {
    /// What the node reported last.
    pub facts: NodeFacts,
    /// Whether the node may have replicas.
    pub hosting: Hosting,
    /// Whether the node may lead shards.
    pub leading: Leading,
    /// Replicas on this node that have lost data. They have to be replaced by replicas with new
    /// ids.
    pub lost: BTreeMap<ShardId, ReplicaId>,
}

/// The nodes of the cluster and the replicas of its shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    revision: u64,
    feature_level: u32,
    /// Number of voters of a data shard, if there are enough nodes.
    replication: u32,
    /// The replica id that was assigned last.
    minted: u64,
    nodes: BTreeMap<NodeId, KnownNode>,
    /// Empty before the command `Found`.
    shards: BTreeMap<ShardId, Replicas>,
    /// Empty below feature level 3.
    #[serde(skip)]
    directory: Directory,
    /// After a restore, upper bound of the voters that a shard waits for; 0 once all have theirs.
    #[serde(skip)]
    awaited_voters: u32,
    /// Number of the founding's data shards once ordinary ones were added; 0 until then.
    #[serde(skip)]
    raised_from: u32,
    /// The nodes that did not answer when logs or shards were last placed.
    #[serde(skip)]
    absent: BTreeSet<NodeId>,
    /// The shards that have begun empty after the loss of their only replica.
    #[serde(skip)]
    emptied: BTreeMap<ShardId, Emptied>,
}

numbered! { struct Roster {
    1: directory since DIRECTORY_LEVEL,
    280: awaited_voters since BACKUP_LEVEL,
    320: raised_from since GROWTH_LEVEL,
    321: absent since GROWTH_LEVEL,
    340: emptied since EMPTY_SHARD_LEVEL,
} }

impl Target {
    /// Revision of the target; it grows by one with each new target of the shard.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The replicas of the target, in order of their ids.
    #[must_use]
    pub fn replicas(&self) -> &[Assigned] {
        &self.replicas
    }

    /// The node that should lead the shard.
    #[must_use]
    pub const fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// A replica of the target by its id.
    #[must_use]
    pub fn find(&self, replica: ReplicaId) -> Option<Assigned> {
        find(&self.replicas, replica)
    }
}

impl Report {
    /// The index of the report, as in `RosterCommand::ReportMembers`; 0 for the founding.
    #[must_use]
    pub const fn index(&self) -> LogIndex {
        self.index
    }

    /// The replicas of the report, in order of their ids.
    #[must_use]
    pub fn members(&self) -> &[Assigned] {
        &self.members
    }

    /// A replica of the report by its id.
    #[must_use]
    pub fn find(&self, replica: ReplicaId) -> Option<Assigned> {
        find(&self.members, replica)
    }
}

fn find(among: &[Assigned], replica: ReplicaId) -> Option<Assigned> {
    among.iter().copied().find(|it| it.replica == replica)
}

impl Replicas {
    /// The replicas that the shard should have.
    #[must_use]
    pub const fn target(&self) -> &Target {
        &self.target
    }

    /// The replicas that the shard has.
    #[must_use]
    pub const fn actual(&self) -> &Report {
        &self.actual
    }

    /// The class that was required of the shard when it was added.
    #[must_use]
    pub const fn class(&self) -> ShardClass {
        self.class
    }

    /// The members with which a replica starts, if it is one of the first replicas of a shard that
    /// was added after the founding. `None` for later replicas, and for shards of the founding.
    #[must_use]
    pub fn born(&self, replica: ReplicaId) -> Option<&[Assigned]> {
        find(&self.born, replica).map(|_| &*self.born)
    }

    /// Whether the shard has no replicas yet.
    #[must_use]
    pub fn is_unborn(&self) -> bool {
        self.target.replicas.is_empty() && self.actual.members.is_empty()
    }

    /// Whether the shard has exactly the replicas that it should have.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.target.replicas == self.actual.members
    }

    /// Whether the target or the report names a replica.
    #[must_use]
    pub fn names(&self, replica: ReplicaId) -> bool {
        self.target.find(replica).is_some() || self.actual.find(replica).is_some()
    }

    /// The nodes of the replicas in the target and in the report; some appear twice.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        let both = self.target.replicas.iter().chain(&self.actual.members);
        both.map(|it| it.node)
    }
}

impl KnownNode {
    /// Whether new replicas may be placed on this node.
    #[must_use]
    pub fn takes_replicas(&self) -> bool {
        self.hosting == Hosting::Open && self.facts.feature_level > 0
    }

    /// Whether this node may be asked to lead a shard.
    #[must_use]
    pub fn may_lead(&self) -> bool {
        self.hosting == Hosting::Open && self.leading == Leading::Allowed
    }
}

impl Roster {
    /// The revision of the roster; it grows by one with each change.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Level of the features that all nodes support; it never goes down.
    #[must_use]
    pub const fn feature_level(&self) -> u32 {
        self.feature_level
    }

    /// Number of voters of a data shard, if there are enough nodes.
    #[must_use]
    pub const fn replication(&self) -> u32 {
        self.replication
    }

    /// Whether the founding record has been applied, so that the first replicas of the shards are
    /// known.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        !self.shards.is_empty()
    }

    /// All nodes, in order of their ids.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &KnownNode)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// A node by its id.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&KnownNode> {
        self.nodes.get(&node)
    }

    /// The small number of a node, which stays the same for as long as the node exists. `None` for
    /// an unknown node, and below feature level 3.
    #[must_use]
    pub fn number(&self, node: NodeId) -> Option<u32> {
        self.directory.number(node)
    }

    /// The addresses of a node for clients of other protocols and networks.
    #[must_use]
    pub fn addresses(&self, node: NodeId) -> &[NodeAddress] {
        self.directory.addresses(node)
    }

    /// The numbered fields of the roster, encoded; empty below feature level 3. Nodes send them
    /// behind the roster, because serde leaves them out.
    #[must_use]
    pub fn numbered_fields(&self) -> Vec<u8> {
        Parts::of(self).into_bytes()
    }

    /// Sets what `numbered_fields` of another roster has returned.
    ///
    /// # Errors
    /// If the bytes are malformed, or a newer broker has written them.
    pub fn read_numbered_fields(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        self.read(bytes)
    }

    /// The replicas of all shards, the metadata shard first.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Replicas)> {
        self.shards.iter().map(|(id, replicas)| (*id, replicas))
    }

    /// The replicas of a shard.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> Option<&Replicas> {
        self.shards.get(&shard)
    }

    /// The class of a shard; the ordinary one if the shard is unknown.
    pub(super) fn class_of(&self, shard: ShardId) -> ShardClass {
        let replicas = self.shards.get(&shard);
        replicas.map(Replicas::class).unwrap_or_default()
    }

    /// Number of data shards for queues and topics without a replication of their own.
    #[must_use]
    pub fn ordinary_shards(&self) -> u32 {
        let data = self.shards().filter(|(id, _)| *id != ShardId::METADATA);
        data.map(|(_, it)| u32::from(it.class.is_ordinary())).sum()
    }

    /// Number of data shards with which the cluster was founded. Groups, client sessions and last
    /// values are spread over these by a hash, so a restored cluster needs the same number.
    #[must_use]
    pub fn founding_shards(&self) -> u32 {
        if self.raised_from > 0 {
            return self.raised_from;
        }
        let ordinary = self.shards().take_while(|(_, it)| it.class.is_ordinary());
        ordinary.last().map_or(0, |(shard, _)| shard.get())
    }

    /// Adds a shard after the founding. It gets its first replicas with its first target.
    pub(super) fn add_shard(&mut self, shard: ShardId, class: ShardClass) {
        if class.is_ordinary() {
            self.raised_from = self.founding_shards();
        }
        let replicas = Replicas {
            class,
            ..Replicas::default()
        };
        self.shards.insert(shard, replicas);
        self.revision = self.revision.saturating_add(1);
    }

    /// The replica of a shard that a node should have.
    #[must_use]
    pub fn wanted(&self, shard: ShardId, node: NodeId) -> Option<ReplicaId> {
        let target = &self.shards.get(&shard)?.target;
        let here = target.replicas.iter().find(|it| it.node == node);
        here.map(|it| it.replica)
    }

    /// Whether a replica was removed from its shard for good, or was planned and will never be
    /// added. False also if this roster is older than the replica.
    #[must_use]
    pub fn is_gone(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let Some(replicas) = self.shards.get(&shard) else {
            return false;
        };
        let was_there = replicas.gone.contains(&replica) || replica.get() <= self.minted;
        was_there && !replicas.names(replica)
    }

    /// Whether the target or report of any shard names a node.
    #[must_use]
    pub fn is_in_use(&self, node: NodeId) -> bool {
        let mut shards = self.shards.values();
        shards.any(|replicas| replicas.nodes().any(|other| other == node))
    }

    /// Checks a roster that was read from disk or received.
    ///
    /// # Errors
    /// How the roster contradicts itself.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.nodes.len() > NODES_MAX {
            return Err("there are too many nodes");
        }
        let highest = self.shards.keys().next_back();
        if highest.is_some_and(|shard| shard.get() > SHARDS_MAX) {
            return Err("there are too many shards");
        }
        if self.raised_from > self.ordinary_shards() {
            return Err("there are fewer shards than at the founding");
        }
        if !self.directory.is_consistent() {
            return Err("two nodes have the same number");
        }
        for replicas in self.shards.values() {
            let replication = replicas.class.replication;
            if replication.is_some_and(|it| !(1..=REPLICATION_MAX).contains(&it)) {
                return Err("a shard has an invalid replication");
            }
            let (target, actual) = (&replicas.target.replicas, &replicas.actual.members);
            for all in [target, actual, &replicas.born] {
                if all.len() > REPLICAS_MAX || !all.is_sorted_by(|a, b| a.replica < b.replica) {
                    return Err("a shard's replicas are not in order");
                }
            }
            if replicas.gone.len() > GONE_MAX {
                return Err("a shard has too many former replicas");
            }
            if !replicas.nodes().all(|node| self.nodes.contains_key(&node)) {
                return Err("a replica is on an unknown node");
            }
        }
        Ok(())
    }
}
