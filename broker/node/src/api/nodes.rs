//! Calls that manage nodes and replicas, and show their state. Any node answers them: it asks the
//! leaders of the shards for their state, and sends changes to the leader of the catalogue.

use futures::future::join_all;
use millrace_engine::catalogue::{
    CatalogueCommand, Hosting, Leading, NodeAddress, NodeFacts, RosterCommand, Target,
    WantedReplica,
};
use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};

use super::Broker;
use super::lost_shards::only_copies;
use crate::model::placement::plan::moving;
use crate::model::placement::standing::{
    self, Blocker, ReplicaCopy, ShardStanding, accepts_stops, catch_up_blockers, stop_blockers,
};

/// State of one node, from the catalogue and from the leaders of the shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    /// Id of the node.
    pub node: NodeId,
    /// Version and addresses from the node's last registration.
    pub facts: NodeFacts,
    /// The small number of the node; `None` below feature level 3.
    pub number: Option<u32>,
    /// Addresses for clients of other protocols and networks.
    pub addresses: Vec<NodeAddress>,
    /// Whether the node may have replicas.
    pub hosting: Hosting,
    /// Whether the node may lead shards.
    pub leading: Leading,
    /// Whether the node has answered this call.
    pub answers: bool,
    /// Number of shards that the node leads.
    pub leads: u32,
    /// Number of replicas that the node has or will get. A node can be forgotten when it is 0.
    pub replicas: u32,
    /// Replicas on the node that have lost data and will be replaced.
    pub lost: u32,
}

impl Broker {
    /// The feature level that the cluster has reached: all nodes support it. It never goes down.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.core.catalogue.view.borrow().roster().feature_level()
    }

    /// The shards whose replicas move, or are due to, by this node's copy of the catalogue.
    #[must_use]
    pub fn moving_shards(&self) -> Vec<ShardId> {
        let view = self.core.view();
        moving(view.roster())
    }

    /// All nodes, by id.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the catalogue cannot be read.
    #[crate::boxed]
    pub async fn nodes(&self) -> Result<Vec<NodeState>, Refusal> {
        let (shards, answered) = self.ask_all().await?;
        let view = self.core.view();
        let state = |(node, known): (NodeId, &millrace_engine::catalogue::KnownNode)| {
            let leads = shards.iter().filter(|it| it.leader == Some(node));
            let on_it = |it: &&ShardStanding| {
                // Count a node if either the catalogue or the leader still lists it: the leader
                // learns of a removal first, and `forget_node` asks the catalogue.
                let known = view.roster().shard(it.shard);
                let known = known.is_some_and(|it| it.nodes().any(|other| other == node));
                known || it.members.iter().any(|member| member.node == node)
            };
            NodeState {
                node,
                facts: known.facts.clone(),
                number: view.roster().number(node),
                addresses: view.roster().addresses(node).into(),
                hosting: known.hosting,
                leading: known.leading,
                answers: answered.contains(&node),
                leads: count(leads.count()),
                replicas: count(shards.iter().filter(on_it).count()),
                lost: count(known.lost.len()),
            }
        };
        Ok(view.roster().nodes().map(state).collect())
    }

    /// All shards with their members, the metadata shard first.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the catalogue cannot be read.
    #[crate::boxed]
    pub async fn shards(&self) -> Result<Vec<ShardStanding>, Refusal> {
        Ok(self.ask_all().await?.0)
    }

    /// The shards that one node leads; none if it does not answer.
    #[crate::boxed]
    pub async fn shards_led_by(&self, node: NodeId) -> Vec<ShardStanding> {
        match node == self.node_id() {
            true => self.core.standing_here().await,
            false => self.core.standing_of(node).await.unwrap_or_default(),
        }
    }

    /// The shards that this node copies to others.
    #[must_use]
    pub fn copies(&self) -> Vec<ReplicaCopy> {
        self.core.peers.snapshots.copies(self.core.host.now())
    }

    /// Reasons why a node must not stop now; empty if it can.
    ///
    /// # Errors
    /// `NO_SUCH_NODE`; `SHARD_UNAVAILABLE` when the catalogue cannot be read.
    #[crate::boxed]
    pub async fn can_stop(&self, node: NodeId) -> Result<Vec<Blocker>, Refusal> {
        self.check_node(node)?;
        let mut shards = self.shards().await?;
        let view = self.core.view();
        shards.retain(|it| !accepts_stops(view.roster(), it.shard));
        let mut blockers = only_copies(node, view.roster(), view.topology()?);
        blockers.extend(stop_blockers(node, &shards, view.roster()));
        Ok(blockers)
    }

    /// Replicas that a node still lacks or that are behind; empty if it has caught up.
    ///
    /// # Errors
    /// As `can_stop`.
    #[crate::boxed]
    pub async fn caught_up(&self, node: NodeId) -> Result<Vec<Blocker>, Refusal> {
        self.check_node(node)?;
        let shards = self.shards().await?;
        let view = self.core.view();
        Ok(catch_up_blockers(node, &shards, view.roster()))
    }

    /// Makes a node hand over its leaderships and keeps it from leading again. Returns when the
    /// catalogue has the change; `can_stop` tells when the hand-over is complete. Repeating the
    /// call has no effect.
    ///
    /// # Errors
    /// `NO_SUCH_NODE`, `NOT_LEADER`.
    #[crate::boxed]
    pub async fn drain_node(&self, node: NodeId) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::DrainNode { node }).await
    }

    /// Lets a node lead again.
    ///
    /// # Errors
    /// As `drain_node`.
    #[crate::boxed]
    pub async fn undrain_node(&self, node: NodeId) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::UndrainNode { node }).await
    }

    /// Moves all replicas of a node to other nodes and gives it no new ones.
    ///
    /// # Errors
    /// `NO_SUCH_NODE`; `NODE_IN_USE` if no other node could take the replicas; `NOT_LEADER`.
    #[crate::boxed]
    pub async fn cordon_node(&self, node: NodeId) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::CordonNode { node }).await
    }

    /// Lets a node have replicas again.
    ///
    /// # Errors
    /// As `drain_node`.
    #[crate::boxed]
    pub async fn uncordon_node(&self, node: NodeId) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::UncordonNode { node })
            .await
    }

    /// Removes a node without replicas from the catalogue.
    ///
    /// # Errors
    /// `NO_SUCH_NODE`; `NODE_IN_USE` if the node still has replicas; `NOT_LEADER`.
    #[crate::boxed]
    pub async fn forget_node(&self, node: NodeId) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::ForgetNode { node }).await
    }

    /// Sets the number of voting replicas of data shards, as far as there are enough nodes.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `NOT_LEADER`.
    #[crate::boxed]
    pub async fn set_replication(&self, replication: u32) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::SetReplication { replication })
            .await
    }

    /// Raises the number of ordinary data shards. Returns when the catalogue has them; they get
    /// their replicas and leaders a moment later. Repeating the call has no effect.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a lower number, and below feature level 4; `LIMIT_REACHED`,
    /// `NOT_LEADER`.
    #[crate::boxed]
    pub async fn set_shards(&self, shards: u32) -> Result<(), Refusal> {
        let command = CatalogueCommand::SetShards { shards };
        // A leader of an earlier version could not read the command, and so not say why it fails.
        self.core.await_level(command.needs()).await?;
        let order = || self.core.order_catalogue(command.clone());
        self.core.awaiting_leader(order).await.map(drop)
    }

    /// Hands the leadership of a shard to a node and makes that node the preferred leader. Returns
    /// when the hand-over has begun or is not needed. Because leaders are spread over the nodes by
    /// count or by load, this or another shard may later move in the opposite direction.
    ///
    /// # Errors
    /// `NO_SUCH_NODE`; `INVALID_ARGUMENT` if the node has no voting replica; `NODE_IN_USE` if it is
    /// drained or cordoned; `NOT_LEADER`.
    #[crate::boxed]
    pub async fn transfer_leader(&self, shard: ShardId, node: NodeId) -> Result<(), Refusal> {
        self.check_node(node)?;
        let view = self.core.view();
        if !view
            .roster()
            .node(node)
            .is_some_and(|known| known.may_lead())
        {
            let text = format!("node {} is drained or cordoned", standing::name(node));
            return Err(Refusal::new(ErrorCode::NodeInUse, text));
        }
        let target = self.target(shard)?;
        if target.leader() != Some(node) {
            let wishes = kept(&target).collect();
            self.order_place(shard, target.revision(), wishes, Some(node))
                .await?;
        }
        let hand_over = || self.core.hand_over(shard, node);
        self.core.awaiting_leader(hand_over).await
    }

    /// Moves the replica of a shard from one node to another. Returns when the move is planned; it
    /// may take long. Because replicas are spread evenly over the nodes, another one may move in
    /// the opposite direction.
    ///
    /// # Errors
    /// `NO_SUCH_NODE`; `INVALID_ARGUMENT` if `from` has no replica or `to` has one; `NODE_IN_USE`
    /// if `to` accepts no replicas; `REVISION_CONFLICT` if replicas of the shard are moving
    /// already; `NOT_LEADER`.
    #[crate::boxed]
    pub async fn move_replica(
        &self,
        shard: ShardId,
        from: NodeId,
        to: NodeId,
    ) -> Result<(), Refusal> {
        self.check_node(from)?;
        self.check_node(to)?;
        let view = self.core.view();
        let target = self.target(shard)?;
        let is_on = |node| target.replicas().iter().any(|it| it.node == node);
        if !is_on(from) || is_on(to) {
            let (from, to) = (standing::name(from), standing::name(to));
            let text = format!("shard {shard} has to be on node {from} and not on node {to}");
            return Err(Refusal::new(ErrorCode::InvalidArgument, text));
        }
        let replicas = view.roster().shard(shard);
        if !replicas.is_some_and(|replicas| replicas.is_converged()) {
            let text = format!("replicas of shard {shard} are moving already");
            return Err(Refusal::new(ErrorCode::RevisionConflict, text));
        }
        let moved = |wish: WantedReplica| match wish.node == from {
            true => WantedReplica {
                node: to,
                replica: None,
                ..wish
            },
            false => wish,
        };
        let wishes = kept(&target).map(moved).collect();
        let leader = target.leader().filter(|leader| *leader != from);
        self.order_place(shard, target.revision(), wishes, leader)
            .await
    }

    async fn order_place(
        &self,
        shard: ShardId,
        revision: u64,
        replicas: Vec<WantedReplica>,
        leader: Option<NodeId>,
    ) -> Result<(), Refusal> {
        self.order_roster(RosterCommand::Place {
            shard,
            revision,
            replicas,
            leader,
        })
        .await
    }

    async fn order_roster(&self, command: RosterCommand) -> Result<(), Refusal> {
        let order = || self.core.order_catalogue(command.clone().into());
        self.core.awaiting_leader(order).await.map(drop)
    }

    fn target(&self, shard: ShardId) -> Result<Target, Refusal> {
        let view = self.core.view();
        view.topology()?;
        let replicas = view.roster().shard(shard);
        replicas.map(|it| it.target().clone()).ok_or_else(|| {
            let text = format!("there is no shard {shard}");
            Refusal::new(ErrorCode::InvalidArgument, text)
        })
    }

    fn check_node(&self, node: NodeId) -> Result<(), Refusal> {
        let view = self.core.view();
        view.topology()?;
        if view.roster().node(node).is_some() {
            return Ok(());
        }
        let name = standing::name(node);
        let text = format!("node {name} is not known");
        Err(Refusal::new(ErrorCode::NoSuchNode, text).with("node", name))
    }

    /// Asks all nodes concurrently for the state of the shards that they lead. Returns the shards
    /// and the nodes that answered.
    pub(super) async fn ask_all(&self) -> Result<(Vec<ShardStanding>, Vec<NodeId>), Refusal> {
        let view = self.core.view();
        view.topology()?;
        let roster = view.roster();
        let own = self.core.id();
        let others = roster
            .nodes()
            .map(|(node, _)| node)
            .filter(|node| *node != own);
        let ask = |node| async move { (node, self.core.standing_of(node).await) };
        let asked = join_all(others.map(ask)).await;
        let mut told = self.core.standing_here().await;
        let mut answered = vec![own];
        for (node, answer) in asked {
            if let Ok(shards) = answer {
                answered.push(node);
                told.extend(shards);
            }
        }
        Ok((standing::complete(told, roster), answered))
    }
}

fn kept(target: &Target) -> impl Iterator<Item = WantedReplica> + '_ {
    target.replicas().iter().map(|it| WantedReplica {
        node: it.node,
        role: it.role,
        replica: Some(it.replica),
    })
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
