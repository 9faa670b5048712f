//! The commands that change nodes and replicas.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{LogIndex, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

use super::{Assigned, NodeAddress, NodeFacts, Role};

/// A change of nodes or replicas. Variants keep their positions, as those of `Command` do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RosterCommand {
    /// Records the first replicas of all shards, as the first leader of the metadata shard knows
    /// them. A repetition has no effect.
    Found(Founded),
    /// A node reports its addresses and version: at each start, and when any of them changes.
    RegisterNode(Registration),
    /// Gives a node no new replicas, and moves those that it has away.
    CordonNode {
        /// Id of the node.
        node: NodeId,
    },
    /// Allows a cordoned node to have replicas again.
    UncordonNode {
        /// Id of the node.
        node: NodeId,
    },
    /// Makes a node hand over the shards that it leads, and gives it no others.
    DrainNode {
        /// Id of the node.
        node: NodeId,
    },
    /// Allows a drained node to lead shards again.
    UndrainNode {
        /// Id of the node.
        node: NodeId,
    },
    /// Removes a node that has no replicas from the roster. It may register again.
    ForgetNode {
        /// Id of the node.
        node: NodeId,
    },
    /// Sets the number of voters that each data shard has, if there are enough nodes.
    SetReplication {
        /// Number of voters.
        replication: u32,
    },
    /// Sets the replicas that a shard should have.
    Place {
        /// Id of the shard.
        shard: ShardId,
        /// Revision of the target that this one replaces. The command is refused if the target is
        /// at another.
        revision: u64,
        /// All replicas of the new target.
        replicas: Vec<WantedReplica>,
        /// The node that should lead the shard.
        leader: Option<NodeId>,
    },
    /// The leader of a shard reports the replicas that the shard has.
    ReportMembers {
        /// Id of the shard.
        shard: ShardId,
        /// Orders the reports: the log index of the shard, below a count of its recoveries.
        index: LogIndex,
        /// All replicas of the shard.
        members: Vec<Assigned>,
    },
    /// A node reports its addresses for clients of other protocols and networks.
    ListAddresses {
        /// Id of the node.
        node: NodeId,
        /// All of these addresses.
        addresses: Vec<NodeAddress>,
    },
    /// The leader of the metadata shard reports the nodes that do not answer it. New logs and new
    /// shards avoid them.
    NoteAbsent {
        /// All of these nodes. Unknown ones are ignored.
        nodes: BTreeSet<NodeId>,
    },
}

/// The first nodes of the cluster and the first replicas of its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founded {
    /// Number of voters of a data shard, if there are enough nodes.
    pub replication: u32,
    /// The first nodes and their peer addresses.
    pub nodes: Vec<(NodeId, String)>,
    /// The first voters of each shard, the metadata shard first.
    pub shards: Vec<Vec<(ReplicaId, NodeId)>>,
}

/// The report of a node about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// Id of the node.
    pub node: NodeId,
    /// Its addresses, zone, version and features.
    pub facts: NodeFacts,
    /// Replicas on its disk that have lost data. Those that no target or report names are ignored.
    pub lost: Vec<(ShardId, ReplicaId)>,
}

/// A replica in a proposed target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedReplica {
    /// The node that should have the replica.
    pub node: NodeId,
    /// Whether the replica should vote.
    pub role: Role,
    /// An existing replica of the target or the report; `None` for a new one, which gets a new id.
    pub replica: Option<ReplicaId>,
}
