//! Tells which node leads a shard, so that fronts can forward calls and clients can find leaders.
//! This is advice only: the shard itself decides whether it takes a call.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use millrace_engine::catalogue::NodeAddress;
use millrace_engine::{FailurePolicy, Needs};
use millrace_types::{Address, NodeId, Offset, Refusal, SESSION_LEASE_LEVEL, ShardId, Term};
use tokio::sync::watch;

use super::Broker;
use crate::base::partition::partition_for;
use crate::base::refusals;
use crate::model::requests::{ConsumerOptions, Isolation, OpenConsumer, Receive};
use crate::shards::consumer::policy::NEEDS;
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::{Leadership, Led};

/// Another node and its address for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Id of the node.
    pub node: NodeId,
    /// `HOST:PORT`.
    pub client: Arc<str>,
}

/// The node that leads a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node leads the shard, or the shard has no serving replica and this node has to report
    /// the reason.
    Here,
    /// Another node leads the shard.
    There(Peer),
    /// The leader is unknown, or its address is.
    Nobody,
}

/// The leaders of all shards and the addresses of all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Id of this node.
    pub node: NodeId,
    /// The nodes whose address for clients is known.
    pub nodes: BTreeMap<NodeId, NodePlace>,
    /// Leaders by shard; shards without a known leader are missing.
    pub leaders: BTreeMap<ShardId, ShardLeader>,
    /// Feature level that the cluster has reached; 0 if it is not known yet.
    pub feature_level: u32,
}

/// Where clients find a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlace {
    /// `HOST:PORT`.
    pub client: Arc<str>,
    /// The small number of the node; `None` below feature level 3.
    pub number: Option<u32>,
    /// Addresses for clients of other protocols and networks.
    pub addresses: Vec<NodeAddress>,
}

/// The leader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLeader {
    /// Id of the node that leads.
    pub node: NodeId,
    /// The term in which it leads; `None` if this node has no replica of the shard.
    pub term: Option<Term>,
}

impl Broker {
    /// The node that leads a queue or a partition of a topic. `partition` is ignored for a queue.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `NO_SUCH_PARTITION`, `SHARD_UNAVAILABLE`.
    pub fn route(&self, address: &Address, partition: u32) -> Result<Route, Refusal> {
        let shard = if address.is_queue() {
            self.core.catalogue.view.borrow().require_queue(address)?.0
        } else {
            self.partition(address, partition)?.0
        };
        Ok(self.route_of_shard(shard))
    }

    /// The shard of a queue.
    ///
    /// # Errors
    /// As `find`; `NO_SUCH_QUEUE`, `WRONG_KIND`, `SHARD_UNAVAILABLE`.
    pub async fn queue_shard(&self, address: &Address) -> Result<ShardId, Refusal> {
        self.find(address).await?;
        let view = self.core.catalogue.view.borrow();
        view.require_queue(address).map(|(shard, _)| shard)
    }

    /// The shard of the queue that a consumer wants to open.
    ///
    /// # Errors
    /// As `queue_shard`; `INVALID_ARGUMENT` if the consumer sets a lease or a failure policy and an
    /// older broker in the cluster would ignore it.
    pub async fn consumer_shard(&self, open: &OpenConsumer) -> Result<ShardId, Refusal> {
        let needs = open.lease.map(|_| Needs {
            level: SESSION_LEASE_LEVEL,
            field: "lease",
        });
        let policy = (open.policy != FailurePolicy::Suspect).then_some(NEEDS);
        let options = (open.options != ConsumerOptions::default()).then_some(Needs {
            level: millrace_types::RULES_LEVEL,
            field: "session_ttl, exclusive or priority",
        });
        let selector = open.options.selector.as_ref().map(|_| Needs::SELECTOR);
        self.core
            .await_level(needs.max(policy).max(options).max(selector))
            .await?;
        self.queue_shard(&open.address).await
    }

    /// True if the cluster has a feature level. Waits a moment if a new cluster has none yet.
    pub async fn has_level(&self, level: u32) -> bool {
        let needs = Needs { level, field: "" };
        self.core.await_level(Some(needs)).await.is_ok()
    }

    /// The shard of the queue from which a call takes messages.
    ///
    /// # Errors
    /// As `queue_shard`; `INVALID_ARGUMENT` if an older broker in the cluster would ignore the
    /// call's failure policy.
    pub async fn receive_shard(&self, receive: &Receive) -> Result<ShardId, Refusal> {
        let needs = (receive.policy == FailurePolicy::Requeue).then_some(NEEDS);
        self.core.await_level(needs).await?;
        self.queue_shard(&receive.address).await
    }

    /// The shard of a topic's partition.
    ///
    /// # Errors
    /// As `find_partition`.
    pub async fn partition_shard(
        &self,
        address: &Address,
        partition: u32,
    ) -> Result<ShardId, Refusal> {
        self.find_partition(address, partition).await?;
        self.partition(address, partition).map(|(shard, _)| shard)
    }

    /// The node that leads a shard.
    #[must_use]
    pub fn route_of_shard(&self, shard: ShardId) -> Route {
        match self.core.led(shard) {
            Led::Here => Route::Here,
            Led::There(node) => match self.core.client_address(node) {
                Some(client) => Route::There(Peer { node, client }),
                None => Route::Nobody,
            },
            Led::Nobody => Route::Nobody,
        }
    }

    /// The shard of a queue, or the shards of a topic's partitions in their order.
    ///
    /// # Errors
    /// As `find`.
    pub async fn shards_of(&self, address: &Address) -> Result<Vec<ShardId>, Refusal> {
        self.find(address).await?;
        let view = self.core.view();
        let object = view.require(address)?;
        if object.is_exchange() {
            // Any node routes. The name chooses a shard, which spreads publishers over the nodes.
            // Only the founding shards count, so that the choice stays when shards are added.
            let shards = self.core.disk.data_dir.data_shards();
            let shard = partition_for(address.name().as_bytes(), shards);
            return Ok(vec![ShardId::new(shard + 1)]);
        }
        let queue = object.queue().map(|(shard, _)| shard);
        let partitions = object.partitions().iter().map(|(shard, _)| *shard);
        Ok(queue.into_iter().chain(partitions).collect())
    }

    /// Whether this node leads a partition of a topic.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, `NO_SUCH_PARTITION`, `WRONG_KIND`, `SHARD_UNAVAILABLE`.
    pub fn leads(&self, address: &Address, partition: u32) -> Result<bool, Refusal> {
        let (shard, _) = self.partition(address, partition)?;
        Ok(self.core.led(shard) == Led::Here)
    }

    /// The offsets of a partition that this node has applied; `None` if it has no replica that
    /// serves.
    #[must_use]
    pub fn held(&self, address: &Address, partition: u32) -> Option<Range<Offset>> {
        self.held_isolated(address, partition, Isolation::Committed)
    }

    /// The current leaders and addresses.
    #[must_use]
    pub fn map(&self) -> Map {
        let own = self.core.id();
        let shards = (0..=self.core.data_shards()).map(ShardId::new);
        let leaders = shards.filter_map(|shard| {
            let node = match self.core.led(shard) {
                Led::Here => own,
                Led::There(node) => node,
                Led::Nobody => return None,
            };
            let term = self.core.peers.leaders.term(shard);
            Some((shard, ShardLeader { node, term }))
        });
        let view = self.core.view();
        let places = self.core.client_addresses().into_iter();
        let places = places.map(|(node, client)| {
            let place = NodePlace {
                client,
                number: view.roster().number(node),
                addresses: view.roster().addresses(node).into(),
            };
            (node, place)
        });
        Map {
            cluster_id: self.core.cluster_id(),
            node: own,
            leaders: leaders.collect(),
            nodes: places.collect(),
            feature_level: self.feature_level(),
        }
    }

    /// The shards without a known leader.
    #[must_use]
    pub fn leaderless(&self) -> Vec<ShardId> {
        let shards = (0..=self.core.data_shards()).map(ShardId::new);
        let leaderless = shards.filter(|shard| self.core.led(*shard) == Led::Nobody);
        leaderless.collect()
    }

    /// Whether this node knows the leader of any shard. If not, it cannot serve clients. The leader
    /// of a shard without a replica here is a guess, which counts while most replicas answer.
    #[must_use]
    pub fn knows_leaders(&self) -> bool {
        let is_in_reach = |shard| {
            let (answering, view) = (self.answering_peers(), self.core.catalogue.view.borrow());
            view.roster().shard(shard).is_some_and(|replicas| {
                let nodes = BTreeSet::from_iter(replicas.nodes());
                let heard = nodes.iter().filter(|node| answering.contains(node));
                2 * heard.count() > nodes.len()
            })
        };
        let mut shards = (0..=self.core.data_shards()).map(ShardId::new);
        shards.any(|shard| match self.core.led(shard) {
            Led::Here => self.core.check_fence(shard, self.core.host.now()).is_ok(),
            Led::There(_) => self.core.hosts(shard) || is_in_reach(shard),
            Led::Nobody => false,
        })
    }

    /// The damage that keeps this node from serving any queue or topic: that of the catalogue, or
    /// of all data shards. A shard that another node has does not count, because calls go there.
    #[must_use]
    pub fn total_damage(&self) -> Option<String> {
        let damage = |shard| {
            let why = self.core.slots.find(shard)?.damage()?;
            let other = self.core.candidate_after(shard, self.node_id());
            other.is_none().then_some(why)
        };
        if let Some(why) = damage(ShardId::METADATA) {
            return Some(format!("the catalogue is quarantined: {why}"));
        }
        let mut all = (1..=self.core.data_shards()).map(ShardId::new).map(damage);
        let first = all.next()??;
        all.all(|why| why.is_some())
            .then(|| format!("all data shards are quarantined; shard 1: {first}"))
    }

    /// Waits until the route of a shard differs from `from`, at most for `limit`. Returns whether
    /// it does.
    pub async fn rerouted(&self, shard: ShardId, from: &Route, limit: Duration) -> bool {
        let mut leaders = self.core.peers.leaders.watch();
        let mut view = self.core.catalogue.view.subscribe();
        let moved = async {
            loop {
                leaders.mark_unchanged();
                view.mark_unchanged();
                if self.route_of_shard(shard) != *from {
                    return;
                }
                tokio::select! {
                    biased;
                    Ok(()) = leaders.changed() => {}
                    Ok(()) = view.changed() => {}
                    else => std::future::pending().await,
                }
            }
        };
        tokio::select! {
            biased;
            () = moved => true,
            () = self.draining() => false,
            () = self.core.host.sleep(limit) => false,
        }
    }

    /// Resolves when a node other than `than` leads the shard.
    pub async fn led_elsewhere(&self, shard: ShardId, than: NodeId) {
        let mut leaders = self.core.peers.leaders.watch();
        loop {
            leaders.mark_unchanged();
            let elsewhere = match self.core.led(shard) {
                Led::Here => than != self.core.id(),
                Led::There(node) => than != node,
                Led::Nobody => false,
            };
            if elsewhere {
                return;
            }
            if leaders.changed().await.is_err() {
                // The node has stopped.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Reports changes of leaders and addresses.
    #[must_use]
    pub fn map_changes(&self) -> MapChanges {
        MapChanges {
            leaders: self.core.peers.leaders.watch(),
            directory: self.core.peers.directory.subscribe(),
            view: self.core.catalogue.view.subscribe(),
        }
    }

    /// Sets the address for clients of another node, which takes precedence over the catalogue's.
    pub fn set_client_address(&self, node: NodeId, client: &str) {
        let client: Arc<str> = client.into();
        let directory = &self.core.peers.directory;
        directory.send_if_modified(|known| known.insert(node, Arc::clone(&client)) != Some(client));
    }

    /// The refusal for calls that only the leader of a shard answers. Names the leader if it is
    /// known.
    #[must_use]
    pub fn not_leader(&self, shard: ShardId) -> Refusal {
        let leader = match self.core.led(shard) {
            Led::There(node) => Some(node),
            Led::Here | Led::Nobody => None,
        };
        self.hint(refusals::not_leader(shard, leader))
    }

    /// Adds the leader's address for clients to a `NOT_LEADER` refusal, if it is known.
    #[must_use]
    pub fn hint(&self, refusal: Refusal) -> Refusal {
        let leader = refusal.metadata.get("leader");
        let node = leader.and_then(|leader| leader.parse().ok());
        match node.and_then(|node| self.core.client_address(NodeId::new(node))) {
            Some(client) => refusal.with("leader_address", &*client),
            None => refusal,
        }
    }
}

/// Reports changes of the [`Map`].
#[derive(Debug)]
pub struct MapChanges {
    leaders: watch::Receiver<BTreeMap<ShardId, Leadership>>,
    directory: watch::Receiver<BTreeMap<NodeId, Arc<str>>>,
    view: watch::Receiver<Arc<CatalogueView>>,
}

impl MapChanges {
    /// Waits for the next change since the last call. Never resolves once the node is gone.
    /// Cancel-safe.
    pub async fn next(&mut self) {
        tokio::select! {
            biased;
            Ok(()) = self.leaders.changed() => {}
            Ok(()) = self.directory.changed() => {}
            Ok(()) = self.view.changed() => {}
            else => std::future::pending().await,
        }
    }
}
