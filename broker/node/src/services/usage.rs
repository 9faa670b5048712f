//! What the namespaces use of the cluster, for quotas. Each node reports the shards that it leads
//! and the clients that are connected to it. Decides nothing about quotas.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::Shard;
use millrace_engine::catalogue::{Hosting, ObjectKind};
use millrace_types::{CLIENT_OBJECTS_LEVEL, LogId, NodeId, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use crate::shards::calls::log_facts::LOGS_SLICE;
use crate::shards::calls::rpc;
use crate::shards::core::Core;
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

/// Upper bound of the wait for the report of one node. A publish may wait for it.
const REPORT_MAX: Duration = Duration::from_millis(500);

/// What namespaces use at one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUsage {
    /// Size in bytes of the messages of each namespace, by data shard that the node leads.
    pub kept: Vec<(ShardId, Vec<(String, u64)>)>,
    /// What clients do at the node.
    pub clients: Vec<ClientUsage>,
}

/// What clients do at one node, for one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientUsage {
    /// Name of the namespace.
    pub namespace: String,
    /// Messages that clients send to its queues and topics in a second, including refused ones.
    pub messages_per_second: u64,
    /// Number of open connections of its ServiceAccounts.
    pub connections: u64,
}

/// A queue or partition, and the number of its namespace.
type Log = (LogId, usize);

type ClientCounter = dyn Fn() -> Vec<ClientUsage> + Send + Sync;

/// Measures the usage on this node, and collects that of the others.
pub(crate) struct UsageMeter {
    pub(super) core: Arc<Core>,
    /// Returns what clients do at this node. The cluster API counts it.
    pub(crate) client_counter: OnceLock<Box<ClientCounter>>,
}

rpc! {
    /// What namespaces use at the node. From `CLIENT_OBJECTS_LEVEL` on.
    17: UsageRpc {} -> NodeUsage => |meter: UsageMeter| Ok(meter.usage().await);
}

impl UsageMeter {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            client_counter: OnceLock::new(),
        }
    }

    /// What namespaces use at this node. A shard that does not answer is left out.
    pub(crate) async fn usage(&self) -> NodeUsage {
        let view = self.view();
        let (namespaces, mut logs) = logs_by_shard(&view);
        let mut kept = Vec::new();
        for shard in (1..=self.data_shards()).map(ShardId::new) {
            if self.led(shard) != Led::Here {
                continue;
            }
            let logs = logs.remove(&shard).unwrap_or_default();
            if let Ok(sizes) = self.sizes_in(shard, &logs).await {
                let named = sizes.into_iter();
                let named = named.map(|(at, bytes)| (namespaces[at].to_owned(), bytes));
                let mut named: BTreeMap<String, u64> = named.collect();
                for (name, bytes) in self.ask(shard, held_sizes).await.unwrap_or_default() {
                    *named.entry(name).or_default() += bytes;
                }
                kept.push((shard, named.into_iter().collect()));
            }
        }
        let count = self.client_counter.get();
        NodeUsage {
            kept,
            clients: count.map(|count| count()).unwrap_or_default(),
        }
    }

    /// Size of the messages of each namespace in a shard, in bytes.
    async fn sizes_in(
        &self,
        shard: ShardId,
        logs: &[Log],
    ) -> Result<BTreeMap<usize, u64>, Refusal> {
        let mut sizes = BTreeMap::new();
        // Ask for a limited number of logs at a time, so that the shard can accept publishes in
        // between.
        for slice in logs.chunks(LOGS_SLICE) {
            let slice = slice.to_vec();
            let some = self
                .ask(shard, move |shard| sizes_of(shard, &slice))
                .await?;
            for (namespace, bytes) in some {
                *sizes.entry(namespace).or_default() += bytes;
            }
        }
        Ok(sizes)
    }

    /// What namespaces use at the other nodes, as far as these answer soon.
    pub(crate) async fn usage_elsewhere(&self) -> Vec<NodeUsage> {
        let roster = Arc::clone(self.catalogue.view.borrow().roster());
        if roster.feature_level() < CLIENT_OBJECTS_LEVEL {
            return Vec::new();
        }
        let own = self.id();
        let serves = |hosting: Hosting| !matches!(hosting, Hosting::Replaced { .. });
        let others = roster.nodes();
        let others = others.filter(|(node, known)| *node != own && serves(known.hosting));
        let reports = join_all(others.map(|(node, _)| self.usage_of(node))).await;
        reports.into_iter().flatten().collect()
    }

    async fn usage_of(&self, node: NodeId) -> Option<NodeUsage> {
        let usage = self.try_call(node, &UsageRpc {}, &[]);
        self.host.within(REPORT_MAX, usage).await?
    }
}

/// The names of all namespaces, and the queues and partitions of each shard.
fn logs_by_shard(view: &CatalogueView) -> (Vec<&str>, BTreeMap<ShardId, Vec<Log>>) {
    let (mut names, mut numbers) = (Vec::new(), BTreeMap::new());
    let mut logs: BTreeMap<ShardId, Vec<Log>> = BTreeMap::new();
    for (address, object) in view.iter() {
        let namespace = address.namespace();
        let number = *numbers.entry(namespace).or_insert_with(|| {
            names.push(namespace);
            names.len() - 1
        });
        let mut add = |shard, log| logs.entry(shard).or_default().push((log, number));
        match object.kind {
            ObjectKind::Topic { partitions } => {
                partitions.iter().for_each(|(shard, log)| add(*shard, *log));
            }
            ObjectKind::Queue { shard, log, .. } => {
                add(shard, log);
                let dead = address.dead_letter();
                let dead = dead.and_then(|dead| view.lookup(&dead)?.queue());
                if let Some((shard, log)) = dead {
                    add(shard, log);
                }
            }
        }
    }
    (names, logs)
}

/// Size of the last values, delayed messages, outboxes, inboxes and wills of namespaces. A message
/// counts for each of its inboxes, but these never count for more than the shard really keeps.
fn held_sizes(shard: &Shard) -> Vec<(String, u64)> {
    let namespaces = shard.last_values().namespaces();
    let mut sizes = Vec::from_iter(namespaces.map(|(name, used)| (name.to_owned(), used.bytes)));
    let delayed = shard.delays().exchanges();
    sizes.extend(delayed.map(|(it, bytes)| (it.namespace().to_owned(), bytes)));
    let deleted = shard.deleted_queues(None);
    sizes.extend(deleted.map(|(_, it)| (it.address().namespace().to_owned(), it.bytes())));
    // `sizes_of` has the lanes to this shard's own logs.
    let is_own = |log| shard.queue(log).is_some() || shard.partition(log).is_some();
    let lanes = shard.commits().lanes().filter(|(log, _)| !is_own(*log));
    sizes.extend(lanes.map(|(log, name)| (name.to_owned(), shard.outbox().bytes_for(log))));
    sizes.extend(shard.clients().namespaces().map(|(name, used)| {
        let bytes = used.inbox_bytes + used.will_bytes;
        (name.to_owned(), bytes.min(shard.held().bytes()))
    }));
    sizes
}

fn sizes_of(shard: &Shard, logs: &[Log]) -> BTreeMap<usize, u64> {
    let mut sizes = BTreeMap::new();
    for (log, namespace) in logs {
        let queue = shard.queue(*log).map(|queue| queue.stats().bytes);
        let bytes = queue.or_else(|| Some(shard.partition(*log)?.bytes()));
        *sizes.entry(*namespace).or_default() +=
            bytes.unwrap_or(0) + shard.outbox().bytes_for(*log);
    }
    sizes
}
