//! Turns the catalogue of a backup into that of a new cluster, before any node runs it.
//!
//! Promises: nothing that names a node of the earlier cluster is left, so the new cluster never
//! contacts it. Shards keep their numbers, classes and objects.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{Address, NodeId, Refusal, ReplicaId, ShardId, Wall};

use super::{Catalogue, DELTA_OBJECTS_MAX, DeletionStep};

/// The first node of a cluster that is restored from a backup, and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refounding {
    /// The node that has restored the backup.
    pub node: NodeId,
    /// Its address for other nodes; empty if it accepts none.
    pub peer_address: String,
    /// Its replica of each shard in the backup.
    pub replicas: BTreeMap<ShardId, ReplicaId>,
    /// Number of voters of a data shard, if there are enough nodes.
    pub replication: u32,
    /// Number of nodes with which the cluster begins, including those that have yet to join.
    pub nodes: u32,
    /// Time of the restore, as in `CatalogueCommand::BeginAnew`.
    pub at: Wall,
}

impl Catalogue {
    /// Forgets the nodes of the earlier cluster with their backups and the queues of their
    /// connections, gives every shard to one new node, and does what `BeginAnew` does. It follows
    /// `mark_restored`, which has removed their watchers.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the replicas are not those of this catalogue's shards, or a setting is
    /// out of bounds. The catalogue must not be used then.
    pub fn refound(&mut self, new: &Refounding) -> Result<(), Refusal> {
        self.roster = self.roster.refounded(new)?.into();
        let owned = self.topology.owned().map(|(queue, _)| queue.clone());
        let owned: Vec<Address> = owned.collect();
        for some in owned.chunks(DELTA_OBJECTS_MAX) {
            let last = self.last_log;
            self.delete(some, DeletionStep::RemoveSeen { last }, new.at)?;
        }
        self.forget_backups();
        self.begin_anew(new.at);
        Ok(())
    }
}
