//! Finds shards, queues and partitions: the nodes that have them, and the nodes that lead them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use millrace_types::{Address, LogId, NodeId, Refusal, ShardId};

use super::Core;
use crate::base::refusals::not_leader;
use crate::view::leaders::Led;

impl Core {
    /// The leader of a shard, as this node's replica knows it. If this node has no replica that
    /// serves, returns another node with a replica, which leads the shard or knows its leader. If
    /// there is no such node and the replica here is damaged, returns `Led::Here`, so that this
    /// node reports the damage.
    pub(crate) fn led(&self, shard: ShardId) -> Led {
        // Tags of clients may name shards that do not exist.
        let Some(slot) = self.slots.find(shard) else {
            return Led::Here;
        };
        match self.peers.leaders.get(shard) {
            Led::Nobody if slot.check().is_err() => match self.candidate(shard) {
                Some(node) => Led::There(node),
                None if slot.damage().is_some() => Led::Here,
                None => Led::Nobody,
            },
            led => led,
        }
    }

    /// Whether this node has a replica of a shard that serves.
    pub(crate) fn hosts(&self, shard: ShardId) -> bool {
        self.slots.serving(shard).is_ok()
    }

    /// The shard of a queue or partition, even if this node has no replica of that shard; `None` if
    /// the log does not exist, or is not configured yet.
    ///
    /// # Errors
    /// If the catalogue cannot be read.
    pub(crate) fn home(&self, log: LogId) -> Result<Option<ShardId>, Refusal> {
        if let Some(shard) = self.catalogue.logs.shard(log) {
            return Ok(Some(shard));
        }
        let view = self.view();
        let home = view.topology()?.home(log);
        Ok(home.filter(|shard| !self.hosts(*shard) && self.led(*shard) != Led::Here))
    }

    /// Another node that has a replica of a shard. It leads the shard, or knows the leader.
    fn candidate(&self, shard: ShardId) -> Option<NodeId> {
        let view = self.catalogue.view.borrow();
        let replicas = view.roster().shard(shard)?;
        let own = self.id();
        let preferred = replicas.target().leader();
        let preferred = preferred.filter(|node| replicas.nodes().any(|other| other == *node));
        let others = preferred.into_iter().chain(replicas.nodes());
        others.into_iter().find(|node| *node != own)
    }

    /// The next other node with a replica of a shard, in the order of ids after `node`. After the
    /// highest id, the search continues with the lowest.
    pub(crate) fn candidate_after(&self, shard: ShardId, node: NodeId) -> Option<NodeId> {
        let view = self.catalogue.view.borrow();
        let own = self.id();
        let others = view.roster().shard(shard)?.nodes();
        let others: BTreeSet<NodeId> = others.filter(|other| *other != own).collect();
        let after = others.range((Bound::Excluded(node), Bound::Unbounded));
        after.chain(&others).next().copied()
    }

    /// The address at which another node takes calls of clients, if it is known.
    pub(crate) fn client_address(&self, node: NodeId) -> Option<Arc<str>> {
        if let Some(client) = self.peers.directory.borrow().get(&node) {
            return Some(Arc::clone(client));
        }
        let view = self.catalogue.view.borrow();
        let client = view.roster().node(node)?.facts.client_address.as_str();
        (!client.is_empty()).then(|| client.into())
    }

    /// The addresses at which nodes take calls of clients, as far as they are known.
    pub(crate) fn client_addresses(&self) -> BTreeMap<NodeId, Arc<str>> {
        let view = self.view();
        let registered = view.roster().nodes().map(|(node, _)| node);
        let told: Vec<NodeId> = self.peers.directory.borrow().keys().copied().collect();
        let all = registered.chain(told);
        all.filter_map(|node| Some((node, self.client_address(node)?)))
            .collect()
    }

    /// Has an unknown queue entered in the catalogue, if it exists. Returns true in that case.
    pub(crate) async fn list_unknown(&self, address: &Address) -> Result<bool, Refusal> {
        match self.catalogue.lister.get().and_then(|list| list(address)) {
            Some(listing) => listing.await,
            None => Ok(false),
        }
    }

    /// Refuses if this node does not lead a shard.
    pub(crate) fn check_leads(&self, shard: ShardId) -> Result<(), Refusal> {
        match self.led(shard) {
            Led::Here => Ok(()),
            Led::There(node) => Err(not_leader(shard, Some(node))),
            Led::Nobody => Err(not_leader(shard, None)),
        }
    }
}
