//! Changes the topology, and shows how far changes have been applied.

use std::sync::Arc;

use millrace_engine::catalogue::{
    self, CatalogueCommand, Declared, FileDigest, Object, Origin, Removed, Topology,
};
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::sync::oneshot;

use super::Broker;
use crate::model::facts::{DeclaredBy, Metadata, ObjectState, Problem};
use crate::view::catalogue_view::CatalogueView;

/// A change of the topology.
#[derive(Clone, Debug)]
pub struct TopologyDelta {
    /// Refused unless this is the cluster's id; `None` skips the check.
    pub cluster_id: Option<String>,
    /// The revision that the change is based on: `Metadata::revision`, or the revision that the
    /// previous change returned. Changes by clients do not count.
    pub base_revision: u64,
    /// New and changed queues and topics.
    pub upserts: Vec<Declared>,
    /// Queues and topics whose resource is gone.
    pub removals: Vec<Removed>,
}

impl Broker {
    /// Changes the topology atomically. Returns the new revision once the metadata shard has stored
    /// it; `metadata` tells when all shards have applied it.
    ///
    /// # Errors
    /// `WRONG_CLUSTER`, `REVISION_CONFLICT`, `INVALID_ARGUMENT`, `SHARD_UNAVAILABLE`, `DRAINING`.
    #[crate::boxed]
    pub async fn apply_topology(&self, delta: TopologyDelta) -> Result<u64, Refusal> {
        self.core.check_serving()?;
        let cluster = self.core.cluster_id();
        if let Some(expected) = delta.cluster_id.as_ref().filter(|it| **it != cluster) {
            return Err(Refusal::new(
                ErrorCode::WrongCluster,
                format!("this is cluster {cluster}, not {expected}"),
            ));
        }
        catalogue::check_size(&delta.upserts, &delta.removals)?;
        for declared in &delta.upserts {
            let allowed = self.core.await_level(declared.needs()).await;
            allowed.map_err(|mut refusal| {
                let address = declared.address.to_string();
                refusal.message = format!("{address}: {}", refusal.message);
                refusal.with("address", address)
            })?;
        }
        self.core.await_defaults(&delta.upserts).await;
        let sources = self.dead_letter_sources(&delta).await;
        let command = CatalogueCommand::ApplyTopology {
            base_revision: delta.base_revision,
            upserts: delta.upserts,
            removals: delta.removals,
        };
        if sources.is_empty() {
            return self.core.change_catalogue(command).await;
        }
        // The wait can outlast the caller's deadline. If it ended with the call, every retry would
        // begin it anew, and no delta would ever be applied.
        let (core, (answer, answered)) = (Arc::clone(&self.core), oneshot::channel());
        self.core.spawn(async move {
            core.await_outboxes(&sources).await;
            drop(answer.send(core.change_catalogue(command).await));
        });
        let stopped = || Refusal::new(ErrorCode::Draining, "the broker is stopping").unknown();
        answered.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// The queues that a delta deletes, and whose dead letters have to leave first.
    async fn dead_letter_sources(&self, delta: &TopologyDelta) -> Vec<Address> {
        let mut view = self.core.view();
        let known = view.topology().map_or(0, Topology::resources_revision);
        if !delta.removals.is_empty() && known < delta.base_revision {
            view = self.core.current_view().await.unwrap_or(view);
        }
        let is_source = |queue: &&Address| {
            view.topology().is_ok_and(|it| {
                it.is_deleted_with_resource(queue) && view.passes_on_dead_letters(queue)
            })
        };
        let removed = delta.removals.iter().map(|it| &it.address);
        removed.filter(is_source).cloned().collect()
    }

    /// The catalogue, including everything that was declared before this call.
    ///
    /// # Errors
    /// A retryable refusal while the catalogue has no leader.
    #[crate::boxed]
    pub async fn current_catalogue(&self) -> Result<Arc<CatalogueView>, Refusal> {
        self.core.current_view().await
    }

    /// Lets the cluster remember that its topology is now that of a file. Does nothing below
    /// feature level 4.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`, `NOT_LEADER`, `DRAINING`.
    #[crate::boxed]
    pub async fn note_topology_file(&self, digest: FileDigest) -> Result<(), Refusal> {
        let command = CatalogueCommand::FileApplied { digest };
        if self.core.await_level(command.needs()).await.is_err() {
            return Ok(());
        }
        self.core.change_catalogue(command).await.map(drop)
    }

    /// The identity of the cluster and the state of its topology.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`; `NOT_LEADER` if this node has no catalogue yet.
    #[crate::boxed]
    pub async fn metadata(&self) -> Result<Metadata, Refusal> {
        let (dir, view) = (&self.core.disk.data_dir, self.core.first_view().await);
        let topology = view.topology()?;
        let object = |(address, object): (&Address, Object<'_>)| ObjectState {
            address: address.clone(),
            uid: object.uid.to_owned(),
            generation: object.generation,
            applied: topology.is_applied(address),
            orphaned: object.orphaned,
            expires_at: object.expires_at,
            problems: self.problems(topology, address, &object),
            declared_by: DeclaredBy::of(&object),
            adopted: matches!(object.origin, Origin::Adopted { .. }),
        };
        let revision = topology.resources_revision();
        Ok(Metadata {
            cluster_id: self.core.cluster_id(),
            node_id: dir.node(),
            shards: self.core.data_shards(),
            revision,
            applied_revision: topology.applied_revision().min(revision),
            digest: view.digest(),
            objects: topology.iter().map(object).collect(),
        })
    }

    /// Reasons why an object does not work as declared: those that the catalogue knows, and those
    /// that only this node knows, such as a stalled pump or a shard that does not serve.
    fn problems(
        &self,
        topology: &Topology,
        address: &Address,
        object: &Object<'_>,
    ) -> Vec<Problem> {
        let problems = topology.problems(address).into_iter();
        let mut problems: Vec<Problem> = problems
            .map(|problem| Problem {
                reason: problem.kind.reason().into(),
                message: problem.message,
            })
            .collect();
        if let Some((shard, log)) = object.queue() {
            problems.extend(self.services().pumps.problems(shard, log));
        }
        let queue = object.queue().map(|(_, log)| log).into_iter();
        let logs = queue.chain(object.partitions().iter().map(|(_, log)| *log));
        problems.extend(self.core.figures.dedup_windows.problem(logs));
        let partitions = object.partitions().iter().map(|(shard, _)| *shard);
        let shards = object
            .queue()
            .map(|(shard, _)| shard)
            .into_iter()
            .chain(partitions);
        let mut refusals = shards.filter_map(|shard| self.core.slots.serving(shard).err());
        // `NOT_LEADER` only says that the replicas are on other nodes.
        let down = refusals.find(|it| it.code != ErrorCode::NotLeader);
        problems.extend(down.map(|refusal| Problem {
            reason: "ShardUnavailable".into(),
            message: refusal.message,
        }));
        problems
    }
}
