//! Turns the catalogue of a backup into that of a new cluster, before any node runs it.
//!
//! Promises: no address of a node of the earlier cluster is left, so the new cluster never
//! contacts it. Shards keep their numbers, classes and objects.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use millrace_types::{LogId, NodeId, Refusal, ReplicaId, ShardId, Wall};

use super::{Catalogue, HANDOVER_LEVEL};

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
    /// Forgets the nodes of the earlier cluster and its backups, gives every shard to one new node,
    /// and does what `BeginAnew` does. It follows `mark_restored`, which has removed the watchers.
    /// Queues of the earlier nodes' connections end as those of any node that is not in the roster.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the replicas are not those of this catalogue's shards, or a setting is
    /// out of bounds. The catalogue must not be used then.
    pub fn refound(&mut self, new: &Refounding) -> Result<(), Refusal> {
        self.roster = self.roster.refounded(new)?.into();
        self.forget_backups();
        self.begin_anew(new.at);
        Ok(())
    }

    /// Applies `CatalogueCommand::BeginAnew`.
    pub(super) fn begin_anew(&mut self, at: Wall) {
        let next = at.as_millis();
        let revision = self.topology.revision.saturating_add(1).max(next);
        self.last_log = self.last_log.max(LogId::new(next));
        if self.roster.feature_level() >= HANDOVER_LEVEL {
            self.topology.end_unfinished_handovers();
        }
        self.configure_all(revision);
        self.topology.links.pause(revision);
        self.topology.list_all_homes();
        Arc::make_mut(&mut self.roster).begin_anew(next);
        Arc::make_mut(&mut self.backups).begin_anew(at);
        if self.roster.feature_level() >= crate::RENUMBER_LEVEL {
            self.renumber(at);
        }
    }
}
