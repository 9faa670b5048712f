//! The first part of the life of a node that is one of several. Until its data directory belongs to
//! a cluster, the node answers on the peer and control ports, and refuses clients.
//!
//! This part listens on copies of the sockets, so that connections made while the broker starts are
//! accepted later.

use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::Arc;

use futures::StreamExt as _;
use millrace_front::Acceptor;
use millrace_grpc::Http2Connection;
use millrace_node::Broker;
use millrace_storage::{DataDir, Disk, Expect, OwnIncarnation, PeerIncarnations, Random, RealDisk};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic_health::ServingStatus;
use tonic_health::server::health_reporter;
use tracing::info;

use super::{END_WITHIN, Outside, Sockets, serve, set_health};
use crate::config::{Config, Peering};
use crate::connections;
use crate::founding;
use crate::founding::asking::Asking;
use crate::founding::seat::Seat;
use crate::founding::settings::{Listening, Settings};
use crate::listeners;
use crate::mesh::{self, Mesh};
use crate::restore;
use crate::start_error::StartError;
use crate::tls::Tls;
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
    let (dir, memory) = open(config).await?;
    Ok(Seat::new(dir, settings, memory, outside.mesh))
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
        founding::settle(seat, &Asking::new(Arc::clone(guard)), outside.state).await;
        tasks.stop().drain();
        // Connections that clients keep open are not served any more, so the node does not wait for
        // them.
        let _left = timeout(END_WITHIN, tasks.join()).await;
    }
    seat.leave().await;
    Ok(())
}

/// Connects the running broker with the other nodes, as soon as these have confirmed its disk.
pub(super) async fn run(seat: &Seat, broker: &Broker, config: &Config, outside: Outside<'_>) {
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

async fn open(config: &Config) -> Result<(DataDir, Memory), StartError> {
    let (path, cluster_id) = (config.data_dir.clone(), config.cluster_id.clone());
    let volume = config.volume_id.clone().unwrap_or_default();
    let open = move || {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let random: Random = Arc::new(|| getrandom::u64().map_err(std::io::Error::from));
        let dir = DataDir::open(Arc::clone(&disk), &path, Arc::clone(&random))?;
        dir.check(Expect {
            cluster_id: cluster_id.as_deref(),
            shards: dir.data_shards(),
        })?;
        let own = OwnIncarnation::open(Arc::clone(&disk), &path, &volume, random)?;
        let peers = PeerIncarnations::open(disk, &path)?;
        let memory = Memory::new(dir.node(), own, peers);
        Ok::<_, millrace_storage::OpenError>((dir, memory))
    };
    let opened = tokio::task::spawn_blocking(open).await;
    let opened = opened.map_err(|error| {
        StartError::Internal(format!("the data directory was not opened: {error}"))
    })?;
    Ok(opened.map_err(millrace_node::StartError::from)?)
}

/// Returns another handle to the same socket.
fn copy(listener: &TcpListener) -> Result<TcpListener, StartError> {
    let copied = listener.as_fd().try_clone_to_owned();
    let copied = copied.map(std::net::TcpListener::from);
    copied
        .and_then(TcpListener::from_std)
        .map_err(|error| StartError::Internal(format!("a listener cannot be copied: {error}")))
}
