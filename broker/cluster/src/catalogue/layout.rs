//! Where partitions and nodes are, for protocols whose clients choose a node for each partition.
//! All of it comes from this node's copy of the catalogue, so fronts can ask for each request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::catalogue::{Ancestor, NodeFacts};
use millrace_node::{Object, Route};
use millrace_types::{Address, ErrorCode, LogId, Refusal, ShardId};

use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;

/// The partitions of a topic, or a queue as one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The topic or queue.
    pub address: Address,
    /// Shard and log by partition; never empty.
    pub partitions: Vec<(ShardId, LogId)>,
    /// Upper bound of one message.
    pub message_bytes_max: u32,
    /// True for a topic that keeps only the newest message of each key.
    pub is_compacted: bool,
    /// The encoded `millrace.v1.TopologyObject`.
    pub declared: Bytes,
    /// Set for a topic that comes from a link or a backup.
    pub ancestor: Option<Arc<Ancestor>>,
}

/// The nodes as the clients of one listener see them, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeDirectory {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Number of this node; `None` until it has registered.
    pub own: Option<u32>,
    /// `HOST:PORT` of the listener at each node that has told it, and that leads or answers.
    pub addresses: BTreeMap<u32, String>,
    /// Shards without a known leader are missing.
    pub leaders: BTreeMap<ShardId, u32>,
    /// The nodes that have a replica of each shard, or will get one.
    pub replicas: BTreeMap<ShardId, Vec<u32>>,
}

impl Layout {
    fn of(address: &Address, object: &Object<'_>) -> Self {
        let partitions = object.partitions().iter().copied();
        Self {
            address: address.clone(),
            partitions: object.queue().into_iter().chain(partitions).collect(),
            message_bytes_max: object.message_bytes_max,
            is_compacted: object.is_compacted,
            declared: object.wire.clone(),
            ancestor: object.ancestor.cloned(),
        }
    }
}

impl CatalogueLayer {
    /// The layout of a topic or queue to which the caller has any right.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, `NO_SUCH_QUEUE`, `WRONG_KIND`; a retryable refusal if the catalogue cannot
    /// be read now.
    #[crate::boxed]
    pub async fn layout(&self, caller: &Caller, address: &Address) -> Result<Layout, Refusal> {
        self.admit_lookup(caller, address).await?;
        let find = || self.broker().find(address);
        self.awaiting_catalogue(caller, find).await?;
        self.present_layout(address)
    }

    /// The layout of the object that the refusal for a handover names. Only a caller with a right
    /// to the object gets that refusal.
    #[must_use]
    pub fn layout_before_handover(&self, refusal: &Refusal) -> Option<Layout> {
        let address = refusal.metadata.get("address")?.parse().ok()?;
        self.present_layout(&address).ok()
    }

    fn present_layout(&self, address: &Address) -> Result<Layout, Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        let layout = Layout::of(address, &view.require(address)?);
        if layout.partitions.is_empty() {
            let text = format!("{address} keeps no messages, so it has no partitions");
            return Err(Refusal::new(ErrorCode::WrongKind, text));
        }
        Ok(layout)
    }

    /// The layout of `first`, or of `second` if the caller finds no `first`. The catalogue's leader
    /// is only asked if this node knows neither.
    ///
    /// # Errors
    /// As `layout` for `first`.
    #[crate::boxed]
    pub async fn layout_of_either(
        &self,
        caller: &Caller,
        first: &Address,
        second: &Address,
    ) -> Result<Layout, Refusal> {
        let is_known = |address| self.broker().catalogue().borrow().lookup(address).is_some();
        if !is_known(first) && is_known(second) {
            match self.layout(caller, second).await {
                Err(refusal) if is_missing(&refusal) => return self.layout(caller, first).await,
                found => return found,
            }
        }
        match self.layout(caller, first).await {
            // A look at a `second` that does not exist would be a refusal in the audit log.
            Err(missing) if is_missing(&missing) && is_known(second) => {
                match self.layout(caller, second).await {
                    Err(refusal) if is_missing(&refusal) => Err(missing),
                    found => found,
                }
            }
            found => found,
        }
    }

    /// The topics of a namespace that the caller may browse, in order of their names. Orphans are
    /// left out.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`; a retryable refusal if the catalogue cannot be read
    /// now.
    #[crate::boxed]
    pub async fn topic_layouts(
        &self,
        caller: &Caller,
        namespace: &str,
    ) -> Result<Vec<Layout>, Refusal> {
        let caller = self.admit_known(caller).await?;
        let before = Address::Topic {
            namespace: namespace.to_owned(),
            name: String::new(),
        };
        // No topic has an empty name, so looking for it brings this node's catalogue up to date.
        // If that fails, the copy of this node has to do.
        drop(self.broker().find(&before).await);
        let view = self.broker().catalogue().borrow().clone();
        let topics = view.topology()?.iter_after(&before);
        let all: Vec<Layout> = topics
            .take_while(|(address, _)| address.namespace() == namespace)
            .filter(|(_, topic)| !topic.orphaned)
            .map(|(address, topic)| Layout::of(address, &topic))
            .filter(|layout| !layout.partitions.is_empty())
            .collect();
        let mut visible = Vec::with_capacity(all.len());
        for layout in all {
            if self.may_see(&caller, &layout.address).await {
                visible.push(layout);
            }
        }
        Ok(visible)
    }

    /// The topics of any namespace whose partition 0, for a copy that of its ancestor, has one of
    /// these logs, and to which the caller has any right. Orphans are left out.
    ///
    /// # Errors
    /// As `topic_layouts`, and `AUTHORIZATION_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn layouts_of_logs(
        &self,
        caller: &Caller,
        logs: &BTreeSet<LogId>,
    ) -> Result<Vec<Layout>, Refusal> {
        self.admit_known(caller).await?;
        let before = Address::Topic {
            namespace: String::new(),
            name: String::new(),
        };
        // As in `topic_layouts`, this brings the catalogue up to date.
        drop(self.broker().find(&before).await);
        let view = self.broker().catalogue().borrow().clone();
        let mut found = Vec::new();
        for (address, topic) in view.topology()?.iter_after(&before) {
            let own = topic.partitions().first().map(|it| it.1);
            let first = topic.ancestor.map(|it| it.log).or(own);
            if !topic.orphaned && first.is_some_and(|log| logs.contains(&log)) {
                found.push(Layout::of(address, &topic));
            }
        }
        let mut visible = Vec::with_capacity(found.len());
        for layout in found {
            match self.admit_lookup(caller, &layout.address).await {
                Ok(()) => visible.push(layout),
                Err(refusal) if is_missing(&refusal) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(visible)
    }

    /// The ancestor of the topic whose partition 0 has the log `first`.
    #[must_use]
    pub fn ancestor(&self, topic: &Address, first: LogId) -> Option<Arc<Ancestor>> {
        let view = self.broker().catalogue().borrow().clone();
        let topic = view.lookup(topic)?;
        let is_meant = topic.partitions().first()?.1 == first;
        topic.ancestor.filter(|_| is_meant).cloned()
    }

    /// The ancestors that have one of these logs, each with the log of its copy's partition 0.
    /// Looks at all topics.
    #[must_use]
    pub fn descendants(&self, logs: &BTreeSet<LogId>) -> Vec<(Arc<Ancestor>, LogId)> {
        let view = self.broker().catalogue().borrow().clone();
        let before = Address::Topic {
            namespace: String::new(),
            name: String::new(),
        };
        let topology = view.topology().ok().filter(|_| !logs.is_empty());
        let topics = topology.into_iter().flat_map(|it| it.iter_after(&before));
        let found = topics.filter_map(|(_, topic)| {
            let ancestor = topic.ancestor.filter(|it| logs.contains(&it.log))?;
            Some((Arc::clone(ancestor), topic.partitions().first()?.1))
        });
        found.collect()
    }

    /// The nodes with their addresses in a network, which is the name of a listener.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    #[crate::boxed]
    pub async fn node_directory(
        &self,
        caller: &Caller,
        network: &str,
    ) -> Result<NodeDirectory, Refusal> {
        let map = self.map(caller).await?;
        let view = self.broker().catalogue().borrow().clone();
        let roster = view.roster();
        let mut running = BTreeSet::from([map.node]);
        running.extend(self.broker().answering_peers());
        running.extend(map.leaders.values().map(|leader| leader.node));
        let addresses = running.into_iter().filter_map(|node| {
            let mut all = roster.addresses(node).iter();
            let found = all.find(|it| it.network == network && it.protocol != "grpc")?;
            Some((roster.number(node)?, found.address.clone()))
        });
        let leaders = map.leaders.iter();
        let leaders = leaders.filter_map(|(shard, it)| Some((*shard, roster.number(it.node)?)));
        let replicas = roster.shards().map(|(shard, replicas)| {
            let numbers = replicas.nodes().filter_map(|node| roster.number(node));
            let mut numbers: Vec<u32> = numbers.collect();
            numbers.sort_unstable();
            numbers.dedup();
            (shard, numbers)
        });
        Ok(NodeDirectory {
            own: roster.number(map.node),
            addresses: addresses.collect(),
            leaders: leaders.collect(),
            replicas: replicas.collect(),
            cluster_id: map.cluster_id,
        })
    }

    /// True if calls about a shard are executed on this node, and not forwarded.
    #[must_use]
    pub fn leads_shard(&self, shard: ShardId) -> bool {
        self.broker().route_of_shard(shard) == Route::Here
    }
}

fn is_missing(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::NoSuchTopic | ErrorCode::NoSuchQueue
    )
}

/// The first label of a node's host, which is the name of its pod; or else its address.
pub(crate) fn broker_name(facts: &NodeFacts) -> String {
    let mut addresses = [&facts.peer_address, &facts.client_address].into_iter();
    let named = addresses.find(|it| {
        !it.is_empty() && !it.starts_with("localhost:") && it.parse::<SocketAddr>().is_err()
    });
    match named.and_then(|address| address.split(['.', ':']).next()) {
        Some(host) => host.to_owned(),
        None => facts.client_address.clone(),
    }
}
