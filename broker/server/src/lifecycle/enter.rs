//! The first part of the life of a node that is one of several. Until its data directory belongs to
//! a cluster, the node answers on the peer and control ports, and refuses clients.
//!
//! This part listens on copies of the sockets, so that connections made while the broker starts are
//! accepted later.

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt as _;
use millrace_front::Acceptor;
use millrace_grpc::Http2Connection;
use millrace_node::Broker;
use millrace_storage::{
    BelongError, DataDir, Disk, Expect, OpenError, OwnIncarnation, PeerIncarnations, Random,
    RealDisk,
};
use millrace_types::NodeId;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic_health::ServingStatus;
use tonic_health::server::health_reporter;
use tracing::info;

use super::{END_WITHIN, Outside, Sockets, serve, set_health};
use crate::config::{Config, Peering, REPLICATION_DEFAULT};
use crate::connections;
use crate::founding;
use crate::founding::asking::Asking;
use crate::founding::restoring::plan::RestoreTerms;
use crate::founding::restoring::{Persistence, Restorer};
use crate::founding::seat::Seat;
use crate::founding::settings::{Listening, Settings};
use crate::listeners;
use crate::mesh::{self, Mesh};
use crate::restore;
use crate::start_error::StartError;
use crate::state::StateCell;
use crate::tls::Tls;
use crate::topology_file::TopologyFile;
use crate::vouching::{self, Memory, VouchError};
use millrace_cluster::{Kind, Stop, Tasks};

/// Opens the data directory and returns the membership of the node. At the first start, this
/// creates the id of the node.
pub(super) async fn seat(
    config: &Config,
    peering: &Peering,
    peers: &TcpListener,
    outside: Outside<'_>,
) -> Result<Seat, StartError> {
    let peers = peers.local_addr();
    let peers = peers
        .map_err(|error| StartError::Internal(format!("a listener has no address: {error}")))?;
    let listening = Listening {
        peers,
        clients: outside.addresses.clients,
        others: &outside.addresses.listeners,
    };
    let settings = Settings::new(config, peering, listening)?;
    let restorer = restorer(config);
    let (dir, memory) = open(config, restorer.clone()).await?;
    Ok(Seat::new(dir, (settings, restorer), memory, outside.mesh))
}

/// Restores the backup of a node without peers, unless that was done before. Returns the number of
/// its shards; `None` if the node has no backup to restore.
pub(super) async fn restore_alone(
    config: &Config,
    state: &StateCell,
) -> Result<Option<u32>, StartError> {
    let Some(restorer) = restorer(config) else {
        return Ok(None);
    };
    let (path, own) = (config.data_dir.clone(), restorer.clone());
    let dir = blocking(move || open_dir(&path, Some(&own))).await?;
    if dir.cluster().is_none() {
        let terms = RestoreTerms {
            cluster_id: config.cluster_id.clone(),
            peer_address: String::new(),
            replication: REPLICATION_DEFAULT,
            nodes: 1,
            persistence: Persistence::WhileHopeful,
        };
        restorer.run(&dir, &terms, state).await?;
    }
    Ok(Some(dir.data_shards()))
}

fn restorer(config: &Config) -> Option<Restorer> {
    Restorer::of(config, super::node_options(config).free_bytes_min())
}

/// Returns when the node belongs to a cluster. The data directory is then free for the broker.
pub(super) async fn enter(
    seat: &Seat,
    sockets: &Sockets,
    outside: Outside<'_>,
) -> Result<(), StartError> {
    if seat.cluster().is_none() {
        let (guard, tasks) = (outside.guard, Tasks::new(Stop::default()));
        let (health, answers) = health_reporter();
        set_health(&health, ServingStatus::NotServing).await;
        let for_clients = Acceptor::new(copy(&sockets.clients.socket)?, tasks.stop())
            .with_tls(Arc::<Tls>::clone(&sockets.clients.tls))
            .map(|connection| Ok(Http2Connection::new(connection, ())));
        let for_control = sockets
            .control_tls
            .acceptor(copy(&sockets.control)?, tasks.stop());
        let for_control = connections::of_operator(for_control);
        let router = listeners::waiting_clients(answers);
        serve(&tasks, "client listener", router, for_clients);
        let router = listeners::waiting_control(seat, guard);
        serve(&tasks, "control listener", router, for_control);

        let (node, peers) = (seat.node(), &seat.settings().facts.peer_address);
        info!(%node, peers, "belongs to no cluster yet");
        let settled = founding::settle(seat, &Asking::new(Arc::clone(guard)), outside.state).await;
        tasks.stop().drain();
        // Connections that clients keep open are not served any more, so the node does not wait for
        // them.
        let _left = timeout(END_WITHIN, tasks.join()).await;
        settled?;
    }
    seat.leave().await;
    Ok(())
}

/// Connects the running broker with the other nodes, as soon as these have confirmed its disk.
pub(super) async fn run(seat: &Seat, broker: &Broker, config: &Config, outside: Outside<'_>) {
    broker.set_awaits_disk_check(true);
    seat.run(broker.clone()).await;
    let connecting = connect(
        seat.clone(),
        broker.clone(),
        Asking::new(Arc::clone(outside.guard)),
        config.volume_id_file.clone(),
        (outside.mesh.clone(), outside.peers.clone()),
    );
    outside
        .peers
        .spawn(Kind::Vital, "connection to peers", connecting);
}

/// Waits until a node without peers leads, checks its disk, and applies the topology file.
pub(super) async fn run_alone(
    broker: &Broker,
    config: &Config,
    topology: Option<TopologyFile>,
) -> Result<Memory, StartError> {
    super::readiness::wait_alone(broker).await;
    let (node, path) = (broker.node_id(), config.data_dir.clone());
    let volume = config.volume_id.clone().unwrap_or_default();
    let memory = blocking(move || open_memory(node, &path, &volume)).await?;
    let begun = vouching::alone::begin(&memory, broker, config.volume_id_file.as_deref()).await;
    begun.map_err(|error| StartError::Internal(error.to_string()))?;
    if let Some(topology) = topology {
        topology.apply(broker).await?;
    }
    Ok(memory)
}

async fn connect(
    seat: Seat,
    broker: Broker,
    asking: Asking,
    volume_id_file: Option<PathBuf>,
    (mesh, peers): (Mesh, Tasks),
) -> Result<(), VouchError> {
    let stop = peers.stop().clone();
    let watching = restore::watch(
        seat.clone(),
        broker.clone(),
        asking.clone(),
        mesh.clone(),
        stop.clone(),
    );
    peers.spawn(Kind::Vital, "waiting for a restore", watching);
    let beginning = async {
        if let Some(file) = volume_id_file {
            vouching::volume::learn(&seat, &broker, &file, &mesh).await?;
        }
        vouching::begin(&seat, &broker, &asking, &mesh).await
    };
    let incarnation = tokio::select! {
        biased;
        () = stop.ended() => return Ok(()),
        begun = beginning => begun?,
    };
    let memory = seat.memory();
    let own = mesh::OwnIdentity {
        cluster_id: seat.cluster().map(|cluster| cluster.id).unwrap_or_default(),
        incarnation,
        address: seat.settings().facts.peer_address.clone(),
    };
    mesh.open(&broker, memory, own);
    let keeping = memory.clone().keep(stop.clone());
    peers.spawn(Kind::Vital, "memory of peers", keeping);
    let following = mesh.clone();
    let following = following.follow(broker.clone(), memory.clone(), stop.clone());
    peers.spawn(Kind::Vital, "peers' addresses", following);
    let looking = founding::look_around(seat, broker, asking, mesh, stop);
    peers.spawn(Kind::Vital, "looking for peers", looking);
    Ok(())
}

async fn open(
    config: &Config,
    restorer: Option<Restorer>,
) -> Result<(DataDir, Memory), StartError> {
    let (path, cluster_id) = (config.data_dir.clone(), config.cluster_id.clone());
    let volume = config.volume_id.clone().unwrap_or_default();
    blocking(move || {
        let dir = open_dir(&path, restorer.as_ref())?;
        let expect = Expect {
            cluster_id: cluster_id.as_deref(),
            shards: dir.data_shards(),
        };
        dir.check(expect).map_err(unopened)?;
        let memory = open_memory(dir.node(), &path, &volume)?;
        Ok((dir, memory))
    })
    .await
}

fn open_memory(node: NodeId, path: &Path, volume: &str) -> Result<Memory, StartError> {
    let own = OwnIncarnation::open(Arc::new(RealDisk), path, volume, random()).map_err(unopened)?;
    let peers = PeerIncarnations::open(Arc::new(RealDisk), path).map_err(unopened)?;
    Ok(Memory::new(node, own, peers))
}

/// Opens the data directory, and checks that it fits the node's backup, or its lack of one.
fn open_dir(path: &Path, restorer: Option<&Restorer>) -> Result<DataDir, StartError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = DataDir::open(disk, path, random()).map_err(unopened)?;
    if let Some(restorer) = restorer {
        restorer.check(&dir)?;
    } else if let Some(from) = dir.unfinished_restore() {
        let source = BelongError::Restoring { from };
        return Err(unopened(OpenError::Belong { source }));
    }
    Ok(dir)
}

fn random() -> Random {
    Arc::new(|| getrandom::u64().map_err(std::io::Error::from))
}

fn unopened(error: OpenError) -> StartError {
    millrace_node::StartError::from(error).into()
}

async fn blocking<T: Send + 'static>(
    open: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    tokio::task::spawn_blocking(open).await.map_err(|error| {
        StartError::Internal(format!("the data directory was not opened: {error}"))
    })?
}

/// Returns another handle to the same socket.
fn copy(listener: &TcpListener) -> Result<TcpListener, StartError> {
    let copied = listener.as_fd().try_clone_to_owned();
    let copied = copied.map(std::net::TcpListener::from);
    copied
        .and_then(TcpListener::from_std)
        .map_err(|error| StartError::Internal(format!("a listener cannot be copied: {error}")))
}
