//! What this node exchanges with other nodes: messages, calls, reports on connections, and what
//! namespaces use, for quotas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_replica::{Lane, ShardMessage};
use millrace_types::{NodeId, Wall};

use super::{Broker, dispatch};
use crate::services::usage::{ClientUsage, NodeUsage};
use crate::shards::worker::input::Input;
use crate::shards::worker::workers::worker_of;

impl Broker {
    /// Takes messages that a node sent in one lane, in their order. Resolves when the workers have
    /// room for them; until then, the caller must read nothing more of that lane from that node. If
    /// the future is dropped early, some of the messages may have been taken.
    pub fn received(
        &self,
        from: NodeId,
        lane: Lane,
        messages: Vec<ShardMessage>,
    ) -> BoxFuture<'static, ()> {
        let core = Arc::clone(&self.core);
        async move {
            let mut bundles: BTreeMap<usize, Vec<ShardMessage>> = BTreeMap::new();
            for message in messages {
                let worker = worker_of(message.shard, core.workers.inlets.len());
                bundles.entry(worker).or_default().push(message);
            }
            for (worker, messages) in bundles {
                core.workers.inlets[worker]
                    .enter(from, lane, messages)
                    .await;
            }
        }
        .boxed()
    }

    /// Reports that messages to a node in one lane were probably lost.
    pub fn unreachable(&self, node: NodeId, lane: Lane) {
        self.core.workers.tell(|| Input::Unreachable(node, lane));
    }

    /// Reports that an established connection to a node has ended.
    pub fn disconnected(&self, node: NodeId) {
        self.core.workers.tell(|| Input::Disconnected(node));
    }

    /// Reports the time of day on another node.
    pub fn heard_clock(&self, node: NodeId, wall: Wall) {
        self.core.wall_clock.heard(node, wall, self.core.host.now());
    }

    /// The other nodes that have answered a ping within the last ten seconds.
    #[must_use]
    pub fn answering_peers(&self) -> Vec<NodeId> {
        self.core.wall_clock.witnesses(self.core.host.now())
    }

    /// Answers a call of another node.
    pub fn answer(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        dispatch::answer(Arc::clone(&self.running.services), from, request).boxed()
    }

    /// Sets the function that counts the clients of this node. Only the first call has an effect.
    pub fn count_clients(&self, count: impl Fn() -> Vec<ClientUsage> + Send + Sync + 'static) {
        let counter = &self.services().usage.client_counter;
        counter.get_or_init(|| Box::new(count));
    }

    /// Sets the quota for copies from topics of other namespaces. `count` gets the namespace of a
    /// queue and the bytes just copied, and returns how many may follow; `None` for no limit. Only
    /// the first call has an effect.
    pub fn limit_copies(&self, count: impl Fn(&str, u64) -> Option<u64> + Send + Sync + 'static) {
        let quota = &self.services().pumps.copy_quota;
        quota.get_or_init(|| Box::new(count));
    }

    /// Sets the function that tells how many more bytes a namespace may keep; `None` for no limit.
    /// Only the first call has an effect.
    pub fn watch_quotas(&self, left: impl Fn(&str) -> Option<u64> + Send + Sync + 'static) {
        self.core.quota_left.get_or_init(|| Box::new(left));
    }

    /// What namespaces use at this node.
    #[crate::boxed]
    pub async fn usage(&self) -> NodeUsage {
        self.services().usage.usage().await
    }

    /// What namespaces use at the other nodes. Nodes that do not answer within half a second are
    /// left out.
    #[crate::boxed]
    pub async fn usage_elsewhere(&self) -> Vec<NodeUsage> {
        self.services().usage.usage_elsewhere().await
    }
}
