//! Shards with one replica: names what is lost with their node, and lets them begin empty.

use std::collections::BTreeSet;

use millrace_engine::catalogue::{CatalogueCommand, Hosting, Roster, Topology};
use millrace_types::{ErrorCode, LogIndex, NodeId, Refusal, ShardId};

use super::Broker;
use crate::base::retry::RetryPolicy;
use crate::model::placement::standing::{Blocker, BlockerReason};
use crate::shards::peers::fence::LEASE_AWAITED;
use crate::shards::worker::bereft::RecoveredShard;

/// Upper bound of the names in a message, which has to fit into a condition of a resource.
const NAMES_MAX: usize = 10;

impl Broker {
    /// Lets shards whose only replica is lost begin empty on this node: all of them, or none. This
    /// cannot be undone: a lost replica that returns is deleted. Returns when such a replica can
    /// confirm nothing any more.
    ///
    /// # Errors
    /// `NODE_IN_USE` unless each shard has one voter, which is damaged, or whose node is replaced,
    /// or is cordoned and does not answer; `INVALID_ARGUMENT` below feature level 5; `NOT_LEADER`.
    #[crate::boxed]
    pub async fn begin_empty(&self, shards: &[ShardId]) -> Result<Vec<RecoveredShard>, Refusal> {
        let shards: BTreeSet<ShardId> = shards.iter().copied().collect();
        let command = CatalogueCommand::BeginEmpty {
            shards: shards.clone(),
            node: self.node_id(),
        };
        self.core.await_level(command.needs()).await?;
        let (all, answered) = self.ask_all().await?;
        let roster = self.core.roster();
        let mut emptied = Vec::new();
        for found in all.iter().filter(|it| shards.contains(&it.shard)) {
            let shard = found.shard;
            let holder = roster.only_copy(shard).map(|it| it.node);
            let is_sound = |node: &NodeId| {
                let known = roster.node(*node);
                answered.contains(node) && known.is_some_and(|it| !it.lost.contains_key(&shard))
            };
            if let Some(node) = found.leader.or(holder).filter(is_sound) {
                let text =
                    format!("shard {shard} is not lost: node {node} has it; nothing was changed");
                return Err(Refusal::new(ErrorCode::NodeInUse, text));
            }
            let (last, lost) = (LogIndex::default(), Vec::from_iter(holder));
            emptied.push(RecoveredShard { shard, last, lost });
        }
        let order = || self.core.order_catalogue(command.clone());
        self.core.awaiting_leader(order).await?;
        for shard in shards {
            // The worker replaces the replica later. Until then, clients hear of the old damage.
            let mut retry = self.core.retry(RetryPolicy::ELECTION);
            while !self.core.hosts(shard) && retry.pause().await {}
            tracing::warn!(%shard, "the shard begins empty: its only replica is lost");
        }
        let mut holders = emptied.iter().flat_map(|it| &it.lost);
        if holders.any(|node| !answered.contains(node)) {
            self.core.host.sleep(LEASE_AWAITED).await;
        }
        Ok(emptied)
    }
}

/// What would be lost with a node that is cordoned or replaced. Other nodes are expected to return.
pub(super) fn only_copies(node: NodeId, roster: &Roster, topology: &Topology) -> Vec<Blocker> {
    if roster
        .node(node)
        .is_none_or(|it| it.hosting == Hosting::Open)
    {
        return Vec::new();
    }
    let blocker = |shard: ShardId| {
        roster.only_copy(shard).filter(|it| it.node == node)?;
        let mut hosted = topology.hosted_by(shard);
        let named = hosted.by_ref().take(NAMES_MAX);
        let mut names: Vec<String> = named.map(ToString::to_string).collect();
        if let more @ 1.. = hosted.count() {
            names.push(format!("{more} more queues and topics"));
        }
        if shard.get() <= roster.founding_shards() {
            names.push("some consumer groups, sessions and retained messages".into());
        }
        (!names.is_empty()).then(|| Blocker {
            shard,
            reason: BlockerReason::OnlyCopy,
            message: format!("the node has the only copy of {}", names.join(", ")),
        })
    };
    roster
        .shards()
        .filter_map(|(shard, _)| blocker(shard))
        .collect()
}
