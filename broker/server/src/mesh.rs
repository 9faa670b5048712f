//! Connects the broker with the streams and questions of `millrace-peers`.
//!
//! It exists as early as the peer port. Until the broker runs, other nodes are asked to try again,
//! and outgoing messages are dropped. `reach` only adds peers; a removed node has to be removed by
//! `forget`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_node::{Broker, Network, Unreachable};
use millrace_peers::{
    CallError, Identity, Inbound, Lane, Link, NodeTls, Options, PROTOCOL_VERSIONS, PeerStatus,
    Peers, Service, ShardMessage,
};
use millrace_proto::peer::v1::PeerFrame;
use millrace_proto::peer::v1::peer_server::Peer;
use millrace_types::{FEATURE_LEVEL, Founding, Incarnation, NodeId, Wall};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use crate::token::Guard;
use crate::vouching::Memory;
use millrace_cluster::Stop;

/// Connections to the other nodes. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Mesh(Arc<MeshState>);

#[derive(Debug)]
struct MeshState {
    guard: Arc<Guard>,
    /// `None` until the others have confirmed the node's disk, and after its end.
    peers: RwLock<Option<Peers>>,
    /// Why this node is not connected, as long as `peers` is `None`. The text is for people.
    hindrance: Mutex<String>,
    /// Why shards need a person to order a restore; empty if none does.
    awaited: Mutex<String>,
}

/// What a node tells its peers about itself.
pub(crate) struct OwnIdentity {
    pub(crate) cluster_id: String,
    /// The incarnation that the other nodes have confirmed.
    pub(crate) incarnation: Incarnation,
    /// Peer address of the node.
    pub(crate) address: String,
}

/// Passes messages and questions of peers to the broker.
struct ToBroker {
    broker: Broker,
    memory: Memory,
    /// Weak, because the mesh owns the peers, and these own this value.
    mesh: Weak<MeshState>,
}

impl Mesh {
    /// Creates a mesh without a broker. Nodes authenticate each other by the token of the guard.
    pub(crate) fn new(guard: Arc<Guard>) -> Self {
        Self(Arc::new(MeshState {
            guard,
            peers: RwLock::default(),
            hindrance: Mutex::default(),
            awaited: Mutex::default(),
        }))
    }

    /// Connects a broker with the other nodes of its cluster, as soon as `reach` sets their
    /// addresses.
    pub(crate) fn open(&self, broker: &Broker, memory: &Memory, own: OwnIdentity) {
        let identity = Identity {
            cluster_id: own.cluster_id,
            node: broker.node_id(),
            versions: PROTOCOL_VERSIONS,
            feature_level: FEATURE_LEVEL,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            incarnation: own.incarnation,
            address: own.address,
        };
        let inbound = Arc::new(ToBroker {
            broker: broker.clone(),
            memory: memory.clone(),
            mesh: Arc::downgrade(&self.0),
        });
        let credential = Arc::clone(&self.0.guard) as Arc<_>;
        let peers = Peers::new(Options::new(identity), inbound, credential);
        *self.write() = Some(peers);
    }

    /// Sets the addresses of nodes, `HOST:PORT`. This node is ignored.
    pub(crate) fn reach(&self, nodes: &[(NodeId, String)]) {
        let Some(peers) = self.peers() else {
            return;
        };
        for (node, address) in nodes {
            if *node == peers.node() || address.is_empty() {
                continue;
            }
            if let Err(error) = peers.set_address(*node, address.as_str()) {
                warn!(%node, address, %error, "a node is not connected to");
            }
        }
    }

    /// Sets the reason for which this node is not connected yet.
    pub(crate) fn hinder(&self, why: String) {
        *self.0.hindrance.lock() = why;
    }

    /// Sets the reason why shards need a person to order a restore.
    pub(crate) fn await_order(&self, why: String) {
        *self.0.awaited.lock() = why;
    }

    /// Why shards need a person to order a restore; empty if none does.
    pub(crate) fn awaited_order(&self) -> String {
        self.0.awaited.lock().clone()
    }

    /// Reasons for which connections to other nodes are missing; empty if there are all.
    pub(crate) fn hindrance(&self) -> String {
        let Some(peers) = self.peers() else {
            return self.0.hindrance.lock().clone();
        };
        let lost = peers.status().into_iter().filter_map(|peer| {
            let address = peer.address?;
            let [votes, ..] = peer.lanes;
            if matches!(votes.link, Link::Up { .. }) {
                return None;
            }
            let why = votes.failure.map_or_else(
                || format!("no connection to {address} yet"),
                |failure| failure.error.to_string(),
            );
            Some(format!("node {}: {why}", peer.node))
        });
        lost.collect::<Vec<_>>().join("; ")
    }

    /// Whether the connection to a known node is missing.
    pub(crate) fn misses_some(&self) -> bool {
        let is_lost = |peer: &PeerStatus| {
            peer.address.is_some() && !matches!(peer.lanes[0].link, Link::Up { .. })
        };
        self.status().iter().any(is_lost)
    }

    /// Address of a node that is connected to this one in another incarnation than `except`.
    pub(crate) fn connected_from(&self, node: NodeId, except: Incarnation) -> Option<String> {
        let status = self.status();
        let peer = status.into_iter().find(|peer| peer.node == node)?;
        let streams = peer.lanes.into_iter().filter_map(|lane| lane.incoming.open);
        let mut others = streams.filter(|stream| stream.agreed.incarnation != except);
        let stream = others.next()?;
        let from = stream.from.map(|from| from.to_string());
        let from = Some(stream.agreed.address)
            .filter(|at| !at.is_empty())
            .or(from);
        Some(from.unwrap_or_else(|| "an unknown address".into()))
    }

    /// Removes a node from the peers.
    pub(crate) fn forget(&self, node: NodeId) {
        if let Some(peers) = self.peers() {
            peers.forget(node);
        }
    }

    /// Updates the peers from the catalogue until the node stops. An address that has not changed
    /// in the catalogue does not replace a later one that the node itself has reported.
    pub(crate) async fn follow(
        self,
        broker: Broker,
        memory: Memory,
        stop: Stop,
    ) -> Result<(), Infallible> {
        let founding = broker.cluster().ok().and_then(|cluster| cluster.founding);
        let founders = founding.iter().flat_map(Founding::founders);
        let mut known: BTreeMap<NodeId, String> = founders
            .map(|founder| (founder.node, founder.peer.clone()))
            .collect();
        self.reach(&known.clone().into_iter().collect::<Vec<_>>());
        let mut views = broker.catalogue();
        loop {
            let view = views.borrow_and_update().clone();
            let roster = view.roster();
            if roster.feature_level() >= millrace_crds::TokenCertificate::LEVEL {
                self.tls().require_token_tls();
            }
            // A catalogue that is still empty says nothing about other nodes.
            if roster.is_founded() {
                let nodes = roster.nodes();
                let now: BTreeMap<NodeId, String> = nodes
                    .map(|(node, known)| (node, known.facts.peer_address.clone()))
                    .collect();
                for node in known.keys().filter(|node| !now.contains_key(node)) {
                    self.forget(*node);
                    memory.peers().forget(*node);
                }
                let moved = now.iter().filter(|(node, at)| known.get(node) != Some(at));
                let moved = moved.map(|(node, at)| (*node, at.clone()));
                self.reach(&moved.collect::<Vec<_>>());
                known = now;
            }
            tokio::select! {
                biased;
                () = stop.ended() => return Ok(()),
                changed = views.changed() => if changed.is_err() {
                    return Ok(());
                },
            }
        }
    }

    /// The certificate for connections with other nodes.
    pub(crate) fn tls(&self) -> &NodeTls {
        self.0.guard.node_tls()
    }

    /// Status of every peer, for metrics.
    pub(crate) fn status(&self) -> Vec<PeerStatus> {
        self.peers().map(|peers| peers.status()).unwrap_or_default()
    }

    /// Ends all streams and releases the broker.
    pub(crate) async fn close(&self) {
        let peers = self.write().take();
        if let Some(peers) = peers {
            peers.shutdown().await;
        }
    }

    fn peers(&self) -> Option<Peers> {
        self.0.peers.read().clone()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Option<Peers>> {
        self.0.peers.write()
    }

    fn service(&self) -> Result<Service, Status> {
        let peers = self.peers();
        let closed = || Status::unavailable("this node has not started yet, or goes down");
        peers.map(|peers| peers.service()).ok_or_else(closed)
    }
}

impl Network for Mesh {
    fn send(&self, to: NodeId, lane: Lane, messages: Vec<ShardMessage>) {
        if let Some(peers) = self.peers() {
            // `Peers` counts and reports messages that it drops.
            peers.send(to, lane, messages);
        }
    }

    fn call(&self, node: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Unreachable>> {
        let peers = self.peers();
        async move {
            let Some(peers) = peers else {
                let why = "this node is not connected".to_owned();
                return Err(Unreachable::NotSent { node, why });
            };
            peers
                .call(node, request)
                .await
                .map_err(|error| match error {
                    CallError::NotSent { text: why } => Unreachable::NotSent { node, why },
                    CallError::NoAnswer { text: why } => Unreachable::NoAnswer { node, why },
                })
        }
        .boxed()
    }
}

impl Inbound for ToBroker {
    fn received(
        &self,
        from: NodeId,
        lane: Lane,
        messages: Vec<ShardMessage>,
    ) -> BoxFuture<'static, ()> {
        self.broker.received(from, lane, messages)
    }

    fn asked(&self, from: NodeId, question: Bytes) -> BoxFuture<'static, Bytes> {
        self.broker.answer(from, question)
    }

    fn unreachable(&self, node: NodeId, lane: Lane) {
        self.broker.unreachable(node, lane);
    }

    fn clock(&self, node: NodeId, time_ms: u64) {
        self.broker.heard_clock(node, Wall::from_millis(time_ms));
    }

    fn admit(&self, node: NodeId, start: Incarnation) -> Result<(), String> {
        let met = self.memory.peers().meet(node, start);
        met.map_err(|objection| objection.to_string())
    }

    fn located(&self, node: NodeId, address: &str) {
        if let Some(inner) = self.mesh.upgrade() {
            Mesh(inner).reach(&[(node, address.to_owned())]);
        }
    }

    fn synced(&self) -> u64 {
        self.broker.synced()
    }

    fn peer_synced(&self, node: NodeId, start: Incarnation, batch: u64) {
        self.memory.peers().synced(node, start, batch);
    }

    fn disconnected(&self, node: NodeId) {
        self.broker.disconnected(node);
    }
}

#[tonic::async_trait]
impl Peer for Mesh {
    type ExchangeStream = <Service as Peer>::ExchangeStream;

    async fn exchange(
        &self,
        request: Request<Streaming<PeerFrame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        self.service()?.exchange(request).await
    }

    async fn call(&self, request: Request<PeerFrame>) -> Result<Response<PeerFrame>, Status> {
        self.service()?.call(request).await
    }
}
