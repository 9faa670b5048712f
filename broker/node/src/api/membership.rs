//! Identity of this node, registration of other nodes, and recovery after the loss of a majority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Expired;
use millrace_engine::catalogue::{CatalogueCommand, NodeFacts, Registration, RosterCommand};
use millrace_storage::{Cluster, DataDir, RecoveryOrder};
use millrace_types::{ErrorCode, NodeId, RESTORE_LEVEL, Refusal, ReplicaId, ShardId, Wall};

use super::{Broker, Failure};
use crate::base::reply::Reply;
use crate::shards::worker::bereft::{RecoveredShard, Recovery, RecoveryOutcome, renumbering};
use crate::shards::worker::input::Input;
use crate::view::leaders::Led;

/// Retry delay for a node that is registered and has no replica yet: the planner assigns one within
/// this time.
const PLACED_WITHIN_MS: u64 = 200;

/// Upper bound of the time until this node leads the shards that it recovered alone. Elections need
/// no other voters, so this is mostly the time to replay the log.
const ALONE_WITHIN: Duration = Duration::from_secs(60);
/// Interval at which this node checks whether it leads the shards that it recovered alone.
const ALONE_LOOK_EVERY: Duration = Duration::from_millis(50);

/// The answer to a node that has been registered.
#[derive(Clone, Debug)]
pub struct Registered {
    /// Identity and settings of the cluster.
    pub cluster: Cluster,
    /// The node's replica of the metadata shard.
    pub metadata: ReplicaId,
    /// All known nodes, including the new one.
    pub nodes: Vec<(NodeId, NodeFacts)>,
}

impl Broker {
    /// The id of this node, generated at its first start.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.core.id()
    }

    /// The cluster of this node.
    ///
    /// # Errors
    /// None in practice: a node does not run without a cluster.
    pub fn cluster(&self) -> Result<Cluster, Refusal> {
        let none = || Refusal::new(ErrorCode::Internal, "this node belongs to no cluster");
        self.core.disk.data_dir.cluster().ok_or_else(none)
    }

    /// Number of the last journal batch that was on the disk when the node started.
    #[must_use]
    pub fn recovered(&self) -> u64 {
        self.core.disk.journal.recovered()
    }

    /// Number of the last synced journal batch.
    #[must_use]
    pub fn synced(&self) -> u64 {
        self.core.disk.journal.synced()
    }

    /// Takes away the votes of all replicas on this node for good, because the node's disk is older
    /// than what they had synced. A replica that is the only voter of its shard keeps its vote.
    /// Must be called before the node is connected to others.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the disk fails; the node stops then.
    #[crate::boxed]
    pub async fn disown(&self) -> Result<(), Refusal> {
        if millrace_types::mutant!(RestoredVotes) {
            return Ok(());
        }
        for inbox in &self.core.workers.inboxes {
            let (reply, pending) = Reply::channel();
            inbox.send(Input::Disown(reply));
            pending.answer().await?;
        }
        Ok(())
    }

    /// Recovers shards that have lost a majority of their voters: they continue with this node's
    /// replicas alone. This cannot be undone: if the lost replicas return, they are no longer
    /// members of the shard.
    ///
    /// # Errors
    /// `NODE_IN_USE` if no shard has lost a majority.
    #[crate::boxed]
    pub async fn recover(&self, recovery: Recovery) -> Result<Vec<RecoveredShard>, Refusal> {
        let recovery = Arc::new(recovery);
        let mut all = RecoveryOutcome::default();
        for inbox in &self.core.workers.inboxes {
            let (reply, pending) = Reply::channel();
            inbox.send(Input::GoOnAlone(Arc::clone(&recovery), reply));
            let outcome = pending.answer().await?;
            all.recovered.extend(outcome.recovered);
            all.refused.extend(outcome.refused);
        }
        if all.recovered.is_empty() {
            let text = "every shard on this node has a leader";
            let led = || Refusal::new(ErrorCode::NodeInUse, text);
            return Err(all.refused.into_iter().next().unwrap_or_else(led));
        }
        all.recovered.sort_by_key(|recovered| recovered.shard);
        Ok(all.recovered)
    }

    /// Records an order to recover shards from this node's replicas, although `disown` has taken
    /// away their votes, and stops the node. The next start carries the order out.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the disk fails.
    pub fn recover_at_next_start(&self, order: &RecoveryOrder) -> Result<(), Refusal> {
        let ordered = self.core.disk.data_dir.order_recovery(order);
        ordered.map_err(|failure| {
            let text = failure.to_string();
            Refusal::new(ErrorCode::ShardUnavailable, text)
        })?;
        self.core.fail(Failure::RESTART.into());
        Ok(())
    }

    /// Carries out the order of `recover_at_next_start`, if there is one. Must be called before the
    /// node is connected to others. Returns whether there was an order.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the disk fails, or a shard does not get a leader.
    #[crate::boxed]
    pub async fn go_on_from_here(&self) -> Result<bool, Refusal> {
        let dir = &self.core.disk.data_dir;
        let failed = |text: String| Refusal::new(ErrorCode::ShardUnavailable, text);
        let Some(RecoveryOrder { shards, at }) = dir.recovery_order() else {
            return Ok(false);
        };
        let recovery = Recovery {
            answering: BTreeMap::new(),
            shards: Some(shards.clone()),
            at,
        };
        // A refusal means that the shards have leaders already: an earlier start carried out the
        // order and then crashed.
        self.recover(recovery).await.ok();
        // A damaged replica never leads, and must not keep the others from serving.
        let is_led = |shard: &ShardId| {
            !self.core.hosts(*shard) || self.core.peers.leaders.get(*shard) == Led::Here
        };
        let until = self.core.host.now() + ALONE_WITHIN;
        while !shards.iter().all(is_led) {
            if self.core.host.now() >= until {
                return Err(failed("a shard has no leader after its recovery".into()));
            }
            self.core.host.sleep(ALONE_LOOK_EVERY).await;
        }
        dir.end_recovery().map_err(|it| failed(it.to_string()))?;
        Ok(true)
    }

    /// Ends the use of all numbers that a shard may have given before a restore. The shard must
    /// have a leader, which may be on any node.
    ///
    /// # Errors
    /// If the shard has no leader, or the cluster's feature level is too low.
    #[crate::boxed]
    pub async fn begin_anew(&self, shard: ShardId, at: Wall) -> Result<(), Refusal> {
        if shard == ShardId::METADATA {
            let command = CatalogueCommand::BeginAnew { at };
            return self.core.order_catalogue(command).await.map(drop);
        }
        let command = renumbering(at, Expired::Keep, self.core.roster().feature_level());
        self.core.check_level(command.needs())?;
        let ordered = self.core.order(shard, command, Bytes::new());
        ordered.await.map(drop)
    }

    /// Does `begin_anew` for the shards that go on from this node's old disk without an order,
    /// because they have no other voter.
    ///
    /// # Errors
    /// If the disk takes no entries.
    #[crate::boxed]
    pub async fn renumber_only_copies(&self) -> Result<(), Refusal> {
        let (core, own, at) = (&self.core, self.node_id(), self.wall());
        let roster = core.roster();
        for (shard, replicas) in roster.shards() {
            let is_only_copy = match roster.only_copy(shard) {
                Some(voter) => voter.node == own,
                None => replicas.nodes().all(|it| it == own),
            };
            if !is_only_copy || !core.hosts(shard) || !core.has_level(RESTORE_LEVEL) {
                continue;
            }
            let begun = core.awaiting_leader(|| self.begin_anew(shard, at));
            match core.in_time(Duration::ZERO, begun).await {
                // The shard has got more voters than its last report names.
                Err(refusal) if refusal.code == ErrorCode::NotLeader => {}
                begun => begun?,
            }
        }
        Ok(())
    }

    /// Sets whether the node confirms no messages, because its disk may be an old copy.
    pub fn set_awaits_disk_check(&self, awaits: bool) {
        self.core.peers.fence.set_awaits_disk_check(awaits);
    }

    /// True while the node confirms no messages: its disk is not checked, or it has not heard from
    /// the others whether its replicas still count.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.core.peers.fence.is_closed(self.core.host.now())
    }

    /// The time of day by this node's clock.
    #[must_use]
    pub fn wall(&self) -> Wall {
        self.core.time_of_day().wall()
    }

    /// Shards whose replica on this node was disowned and has not been replaced yet.
    #[must_use]
    pub fn outdated(&self) -> Vec<ShardId> {
        let is_outdated = |shard: &ShardId| self.core.disk.data_dir.is_outdated(*shard);
        DataDir::shards().filter(is_outdated).collect()
    }

    /// Registers a node in the catalogue, from any node of the cluster. Until the new node has a
    /// replica of the metadata shard, the call is refused and should be repeated.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`: try again later; other refusals come from the catalogue.
    #[crate::boxed]
    pub async fn register(&self, registration: Registration) -> Result<Registered, Refusal> {
        let cluster = self.cluster()?;
        if !self.core.catalogue.view.borrow().roster().is_founded() {
            // Refuse before proposing: each attempt would add an entry to the log.
            let message = "the cluster is being founded";
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, message);
            return Err(refusal.retry_after_millis(PLACED_WITHIN_MS));
        }
        let node = registration.node;
        let command = RosterCommand::RegisterNode(registration);
        let command = CatalogueCommand::Roster(Box::new(command));
        self.core.order_catalogue(command).await?;
        // This view may not show the registration yet, because the leader of the catalogue may be
        // ahead of it.
        let view = self.core.view();
        let roster = view.roster();
        let Some(metadata) = roster.wanted(ShardId::METADATA, node) else {
            let message = format!("node {node} is registered and gets a replica in a moment");
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, message);
            return Err(refusal.retry_after_millis(PLACED_WITHIN_MS));
        };
        let nodes = roster.nodes().map(|(id, node)| (id, node.facts.clone()));
        let nodes = nodes.collect();
        Ok(Registered {
            cluster,
            metadata,
            nodes,
        })
    }
}
