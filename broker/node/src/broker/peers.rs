//! What this node receives from other nodes: messages, questions, and reports on connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_replica::{Lane, ShardMessage};
use millrace_types::{NodeId, Wall};

use super::Broker;
use crate::node::start::worker_of;
use crate::worker::input::Input;

impl Broker {
    /// Takes messages that a node sent in one lane, in their order. Resolves when the workers have
    /// room for them; until then, the caller must read nothing more of that lane from that node. If
    /// the future is dropped early, some of the messages may have been taken.
    #[must_use]
    pub fn received(
        &self,
        from: NodeId,
        lane: Lane,
        messages: Vec<ShardMessage>,
    ) -> BoxFuture<'static, ()> {
        let node = Arc::clone(&self.node);
        async move {
            let mut bundles: BTreeMap<usize, Vec<ShardMessage>> = BTreeMap::new();
            for message in messages {
                let worker = worker_of(message.shard, node.workers.inlets.len());
                bundles.entry(worker).or_default().push(message);
            }
            for (worker, messages) in bundles {
                node.workers.inlets[worker]
                    .enter(from, lane, messages)
                    .await;
            }
        }
        .boxed()
    }

    /// Reports that messages to a node in one lane were probably lost.
    pub fn unreachable(&self, node: NodeId, lane: Lane) {
        self.tell_workers(|| Input::Unreachable(node, lane));
    }

    /// Reports that an established connection to a node has ended.
    pub fn disconnected(&self, node: NodeId) {
        self.tell_workers(|| Input::Disconnected(node));
    }

    /// Reports the time of day on another node.
    pub fn heard_clock(&self, node: NodeId, wall: Wall) {
        self.node.wall_clock.heard(node, wall, self.node.host.now());
    }

    /// The other nodes that have answered a ping within the last ten seconds.
    #[must_use]
    pub fn answering_peers(&self) -> Vec<NodeId> {
        self.node.wall_clock.witnesses(self.node.host.now())
    }

    /// Answers a question of another node.
    #[must_use]
    pub fn answer(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        crate::peers::calls::answer(&self.node, from, request)
    }
}
