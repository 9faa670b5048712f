//! The membership of this node in its cluster, also before it has one. This is the only way by
//! which a founding record reaches the disk. Cheap to clone.
//!
//! Promises: the reported cluster is stored on disk. While the node waits for a cluster, no other
//! code uses the data directory, and after `leave` this type does not use it any more.

use std::fmt;
use std::sync::Arc;

use millrace_node::{Broker, Cluster, DiskFacts, Registered, Registration};
use millrace_storage::{BelongError, Claim, DataDir, RestoreRecord};
use millrace_types::{ErrorCode, Founding, NodeId, Refusal, ReplicaId, ShardId};
use tokio::sync::{Mutex, watch};

use super::plan::Way;
use super::restoring::plan::{OwnRestore, RestoreReport, RestoreTerms};
use super::restoring::{RestoreFailure, Restorer};
use super::settings::Settings;
use crate::mesh::Mesh;
use crate::state::StateCell;
use crate::vouching::Memory;
use crate::vouching::verdict::Verdict;

/// Approximate time until a node that has just started can answer.
const RETRY_AFTER_MS: u64 = 500;

/// The membership of this node in its cluster.
#[derive(Clone)]
pub(crate) struct Seat(Arc<SeatState>);

struct SeatState {
    node: NodeId,
    settings: Settings,
    cluster: watch::Sender<Option<Cluster>>,
    stage: Arc<Mutex<DirectoryOwner>>,
    memory: Memory,
    mesh: Mesh,
    /// The backup that the node was started with.
    restorer: Option<Restorer>,
    /// The last founding record that a node with a backup was sent. It is not stored: the operator
    /// repeats it until the node has a cluster.
    order: watch::Sender<Option<Founding>>,
    /// The source from which the cluster was restored. Set before `cluster`.
    restored_from: watch::Sender<Option<String>>,
    access_digest: watch::Sender<Vec<u8>>,
}

/// The current owner of the data directory.
enum DirectoryOwner {
    /// This type: the node waits for a cluster.
    Waits(DataDir),
    /// The broker, which is starting.
    Starts,
    /// The broker, which is running.
    Runs(Broker),
}

impl fmt::Debug for Seat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node();
        f.debug_struct("Seat")
            .field("node", &node)
            .finish_non_exhaustive()
    }
}

impl Seat {
    /// Creates the membership of a node whose broker does not run yet.
    pub(crate) fn new(
        dir: DataDir,
        (settings, restorer): (Settings, Option<Restorer>),
        memory: Memory,
        mesh: &Mesh,
    ) -> Self {
        Self(Arc::new(SeatState {
            node: dir.node(),
            settings,
            cluster: watch::Sender::new(dir.cluster()),
            restorer,
            order: watch::Sender::default(),
            access_digest: watch::Sender::default(),
            restored_from: watch::Sender::new(dir.restored_from()),
            stage: Arc::new(Mutex::new(DirectoryOwner::Waits(dir))),
            memory,
            mesh: mesh.clone(),
        }))
    }

    /// Id of this node.
    pub(crate) fn node(&self) -> NodeId {
        self.0.node
    }

    /// SHA-256 of the access file in use, for the operator. Empty until the broker runs.
    pub(crate) fn access_digest(&self) -> &watch::Sender<Vec<u8>> {
        &self.0.access_digest
    }

    /// The records of the starts of all nodes.
    pub(crate) fn memory(&self) -> &Memory {
        &self.0.memory
    }

    /// Checks the disk of a starting node against the records of this node.
    ///
    /// # Errors
    /// `WRONG_CLUSTER` if the node belongs to another cluster, `SHARD_UNAVAILABLE` if this node has
    /// no cluster yet or its disk fails.
    pub(crate) async fn vouch(
        &self,
        (node, cluster_id): (NodeId, &str),
        claim: Claim,
    ) -> Result<Verdict, Refusal> {
        let own = self.node();
        let Some(ours) = self.cluster() else {
            let message = format!("node {own} belongs to no cluster yet");
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, message);
            return Err(refusal.retry_after_millis(RETRY_AFTER_MS));
        };
        if cluster_id != ours.id {
            let message = format!(
                "this is node {own} of cluster {}, not of {cluster_id}",
                ours.id
            );
            return Err(Refusal::new(ErrorCode::WrongCluster, message));
        }
        self.0.memory.judge(node, claim, &self.0.mesh).await
    }

    /// Configuration of this node for its cluster.
    pub(crate) fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// The cluster that this node belongs to.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        self.0.cluster.borrow().clone()
    }

    /// The restore that this node was started with.
    pub(crate) fn restorer(&self) -> Option<&Restorer> {
        self.0.restorer.as_ref()
    }

    /// What the next step of a node without a cluster depends on, if it was started with a backup.
    pub(crate) fn own_restore(&self) -> Option<OwnRestore> {
        self.restorer().map(|restorer| OwnRestore {
            source: restorer.source(),
            founders_source: restorer.report().source,
            order: self.0.order.borrow().clone(),
        })
    }

    /// What this node reports about a restore, together with this answer of `cluster`.
    pub(crate) fn restore_report(&self, cluster: Option<&Cluster>) -> Option<RestoreReport> {
        if cluster.is_none() {
            return self.restorer().map(Restorer::report);
        }
        Some(RestoreReport {
            source: self.0.restored_from.borrow().clone()?,
            ..RestoreReport::default()
        })
    }

    /// Restores the backup, and so founds a cluster. Must not be cancelled while the process goes
    /// on.
    ///
    /// # Errors
    /// If the restore has failed for good.
    pub(crate) async fn restore(
        &self,
        terms: &RestoreTerms,
        state: &StateCell,
    ) -> Result<(), RestoreFailure> {
        let dir = match &*self.0.stage.lock().await {
            DirectoryOwner::Waits(dir) => Some(dir.clone()),
            DirectoryOwner::Starts | DirectoryOwner::Runs(_) => None,
        };
        // The lock is free meanwhile. No other call changes the directory of a node with a backup.
        if let Some((restorer, dir)) = self.restorer().zip(dir) {
            restorer.run(&dir, terms, state).await?;
            self.announce(&dir);
        }
        Ok(())
    }

    /// Free space of the disk; `None` unless the broker is running. Does not wait for the lock.
    pub(crate) fn disk(&self) -> Option<DiskFacts> {
        match &*self.0.stage.try_lock().ok()? {
            DirectoryOwner::Runs(broker) => Some(broker.disk()),
            DirectoryOwner::Waits(_) | DirectoryOwner::Starts => None,
        }
    }

    /// The running broker; `None` also for the moment in which it is being set. Does not wait.
    pub(crate) fn broker(&self) -> Option<Broker> {
        match &*self.0.stage.try_lock().ok()? {
            DirectoryOwner::Runs(broker) => Some(broker.clone()),
            DirectoryOwner::Waits(_) | DirectoryOwner::Starts => None,
        }
    }

    /// Shards whose replica on this node has given up its vote.
    pub(crate) fn outdated(&self) -> Vec<ShardId> {
        self.broker()
            .map_or_else(Vec::new, |broker| broker.outdated())
    }

    /// Whether shards wait until a person orders a restore.
    pub(crate) fn awaits_restore(&self) -> bool {
        !self.0.mesh.awaited_order().is_empty()
    }

    /// Waits until this node belongs to a cluster. Cancel-safe.
    pub(crate) async fn belongs(&self) {
        let mut cluster = self.0.cluster.subscribe();
        // `self` owns the sender, so the channel is open.
        cluster.wait_for(Option::is_some).await.ok();
    }

    /// Accepts a founding record and returns the stored one. Accepting the same record again is not
    /// an error. A node with a backup stores nothing, and takes the record as an order to restore.
    ///
    /// # Errors
    /// `WRONG_CLUSTER` if the node belongs to a cluster with another record, `INVALID_ARGUMENT` if
    /// the record does not list this node, `SHARD_UNAVAILABLE` if the disk fails.
    pub(crate) async fn found(&self, founding: Founding) -> Result<Founding, Refusal> {
        if self.restorer().is_some() || self.0.restored_from.borrow().is_some() {
            return self.take_order(founding);
        }
        let asked = founding.clone();
        let found = move |dir: &DataDir| dir.found(&asked);
        match self.write(found).await {
            Some(result) => result.map_err(|error| refusal(&error))?,
            None => self.is_founded_by(&founding)?,
        }
        let cluster = self.cluster();
        let recorded = cluster.and_then(|cluster| cluster.founding);
        Ok(recorded.unwrap_or(founding))
    }

    fn take_order(&self, order: Founding) -> Result<Founding, Refusal> {
        let (node, settings) = (self.node(), self.settings());
        let cluster = self.cluster();
        let ours = cluster.as_ref().map(|cluster| &cluster.id);
        let ours = ours.or(settings.terms.cluster_id.as_ref());
        if let Some(found) = ours.filter(|id| *id != order.cluster_id()).cloned() {
            return Err(refusal(&BelongError::Already { node, found }));
        }
        if !order.is_founder(node) {
            return Err(refusal(&BelongError::NotFounder { node }));
        }
        if matches!(settings.way, Way::Found(_)) {
            let message = format!("node {node} restores a backup with its --peers");
            return Err(Refusal::new(ErrorCode::InvalidArgument, message));
        }
        self.0.order.send_replace(Some(order.clone()));
        Ok(cluster.and_then(|it| it.founding).unwrap_or(order))
    }

    /// Joins an existing cluster, which may have been restored from a source.
    ///
    /// # Errors
    /// `WRONG_CLUSTER` and `SHARD_UNAVAILABLE`, as for `found`.
    pub(crate) async fn join(
        &self,
        cluster: Cluster,
        metadata: ReplicaId,
        source: Option<String>,
    ) -> Result<(), Refusal> {
        let join = move |dir: &DataDir| {
            if let Some(source) = source {
                let cluster_id = cluster.id.clone();
                dir.adopt_restore(RestoreRecord { source, cluster_id })?;
            }
            dir.join(cluster, metadata)
        };
        let joined = self.write(join).await;
        joined.map_or(Ok(()), |result| result.map_err(|error| refusal(&error)))
    }

    /// Changes the data directory. Returns `None` if the broker already owns it.
    async fn write(
        &self,
        change: impl FnOnce(&DataDir) -> Result<(), BelongError> + Send + 'static,
    ) -> Option<Result<(), BelongError>> {
        let stage = Arc::clone(&self.0.stage).lock_owned().await;
        let this = self.clone();
        // The caller may be cancelled, but the lock is held until the disk operation has finished.
        let work = tokio::task::spawn_blocking(move || {
            let DirectoryOwner::Waits(dir) = &*stage else {
                return None;
            };
            let result = change(dir);
            this.announce(dir);
            Some(result)
        });
        // The blocking task neither panics nor is cancelled.
        work.await.ok().flatten()
    }

    /// Reports the cluster that the directory belongs to now.
    fn announce(&self, dir: &DataDir) {
        self.0.restored_from.send_replace(dir.restored_from());
        let cluster = dir.cluster();
        self.0.cluster.send_if_modified(|known| {
            let is_new = *known != cluster;
            *known = cluster;
            is_new
        });
    }

    /// Checks whether a running node was founded by this record.
    fn is_founded_by(&self, asked: &Founding) -> Result<(), Refusal> {
        let node = self.node();
        if !asked.is_founder(node) {
            return Err(refusal(&BelongError::NotFounder { node }));
        }
        let cluster = self.cluster();
        let known = cluster.as_ref().and_then(|it| it.founding.as_ref());
        if known.is_some_and(|known| known.is_same(asked)) {
            return Ok(());
        }
        let found = cluster.map(|cluster| cluster.id).unwrap_or_default();
        Err(refusal(&BelongError::Already { node, found }))
    }

    /// Gives up the data directory, so that the broker can open it.
    pub(crate) async fn leave(&self) {
        *self.0.stage.lock().await = DirectoryOwner::Starts;
    }

    /// Records that the broker has started and now owns the data directory.
    pub(crate) async fn run(&self, broker: Broker) {
        *self.0.stage.lock().await = DirectoryOwner::Runs(broker);
    }

    /// Registers another node with the cluster.
    ///
    /// # Errors
    /// `WRONG_CLUSTER` if the node asks for another cluster, `SHARD_UNAVAILABLE` if this node
    /// belongs to none yet; otherwise the refusal of the catalogue.
    pub(crate) async fn register(
        &self,
        registration: Registration,
        cluster_id: &str,
    ) -> Result<Registered, Refusal> {
        let broker = match &*self.0.stage.lock().await {
            DirectoryOwner::Runs(broker) => broker.clone(),
            DirectoryOwner::Waits(_) | DirectoryOwner::Starts => {
                let node = self.node();
                let message = format!("node {node} does not run yet");
                let refusal = Refusal::new(ErrorCode::ShardUnavailable, message);
                return Err(refusal.retry_after_millis(RETRY_AFTER_MS));
            }
        };
        let ours = self.cluster().map(|cluster| cluster.id).unwrap_or_default();
        if !cluster_id.is_empty() && cluster_id != ours {
            let message = format!("this is cluster {ours}, not {cluster_id}");
            return Err(Refusal::new(ErrorCode::WrongCluster, message));
        }
        broker.register(registration).await
    }
}

fn refusal(error: &BelongError) -> Refusal {
    let text = error.to_string();
    match error {
        BelongError::Disk(failure) => {
            let text = crate::report(failure);
            tracing::error!(error = text, "the node's cluster cannot be recorded");
            Refusal::new(ErrorCode::ShardUnavailable, text).retry_after_millis(RETRY_AFTER_MS)
        }
        BelongError::Already { .. } => Refusal::new(ErrorCode::WrongCluster, text),
        BelongError::NotFounder { .. }
        | BelongError::Founder { .. }
        | BelongError::NoCluster { .. }
        | BelongError::NoShard { .. }
        | BelongError::NotMember { .. }
        | BelongError::Held { .. }
        | BelongError::Restoring { .. }
        | BelongError::LongSource { .. }
        | BelongError::Retired { .. } => Refusal::new(ErrorCode::InvalidArgument, text),
    }
}
