//! The nodes that one call asks for their samples. Each gets a moment to answer, and a silent one
//! is not asked again, so a frozen node delays the call once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::admin::AdminLayer;
use crate::base::caller::Caller;
use crate::forward::operation::{Operation, Place, operate};

const REPLY_WITHIN: Duration = Duration::from_millis(800);
/// Time for a node that leads nothing and has not answered its pings either.
const ABSENT_REPLY_WITHIN: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Reporters<'a> {
    pub(super) cluster: &'a AdminLayer,
    /// All nodes, this one first.
    pub(super) nodes: Vec<NodeId>,
    /// As this node knew them when the call began. Only that node reports a shard, so a former
    /// leader cannot make it count twice.
    pub(super) leaders: BTreeMap<ShardId, NodeId>,
    /// The nodes that are expected to answer.
    present: BTreeSet<NodeId>,
    silent: Mutex<BTreeSet<NodeId>>,
}

impl<'a> Reporters<'a> {
    pub(crate) fn new(cluster: &'a AdminLayer) -> Self {
        let broker = cluster.broker();
        let leaders = broker.map().leaders.into_iter();
        let leaders: BTreeMap<_, _> = leaders.map(|(shard, it)| (shard, it.node)).collect();
        let mut present = BTreeSet::from([broker.node_id()]);
        present.extend(broker.answering_peers());
        present.extend(leaders.values());
        Self {
            cluster,
            nodes: cluster.operating_nodes(),
            leaders,
            present,
            silent: Mutex::default(),
        }
    }

    /// Runs an operation that checks no rights; `None` if the node is silent or refuses.
    pub(super) async fn ask<O: Operation<Layer = AdminLayer>>(
        &self,
        node: NodeId,
        request: O::Request,
    ) -> Option<O::Reply> {
        if self.is_silent(node) {
            return None;
        }
        let limit = match self.present.contains(&node) {
            true => REPLY_WITHIN,
            false => ABSENT_REPLY_WITHIN,
        };
        let caller = Caller::anyone().within(limit);
        let asked = operate::<O>(self.cluster, &caller, Place::Node(node), request);
        let reply = timeout(limit, asked).await.ok().and_then(Result::ok);
        if reply.is_none() {
            self.give_up(node);
        }
        reply
    }

    /// Like `ask`, at all nodes at once.
    pub(crate) async fn ask_all<O: Operation<Layer = AdminLayer>>(
        &self,
        request: O::Request,
    ) -> BTreeMap<NodeId, Option<O::Reply>> {
        let mut asked = Vec::new();
        for node in &self.nodes {
            asked.push(self.ask::<O>(*node, request.clone()));
        }
        let replies = futures::future::join_all(asked).await;
        self.nodes.iter().copied().zip(replies).collect()
    }

    pub(super) fn give_up(&self, node: NodeId) {
        self.silent.lock().insert(node);
    }

    /// The data shards that a node leads.
    pub(super) fn shards_of(&self, node: NodeId) -> Vec<u32> {
        let led = self.leaders.iter();
        let led = led.filter(|(shard, leader)| **leader == node && **shard != ShardId::METADATA);
        led.map(|(shard, _)| shard.get()).collect()
    }

    /// True if a shard has a leader that has not been found silent.
    pub(super) fn is_led(&self, shard: ShardId) -> bool {
        let leader = self.leaders.get(&shard);
        leader.is_some_and(|node| !self.is_silent(*node))
    }

    /// True if no leader is known, and too few nodes answer pings to elect one.
    pub(super) fn is_cut_off(&self) -> bool {
        self.leaders.is_empty() && 2 * self.present.len() <= self.nodes.len()
    }

    fn is_silent(&self, node: NodeId) -> bool {
        self.silent.lock().contains(&node)
    }
}
