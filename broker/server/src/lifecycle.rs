//! The life of a node: start, serve, drain, end. It can be used as a library; the binary adds
//! signals and logging.
//!
//! Start: check the configuration, bind all ports, serve health, enter a cluster (`enter.rs`),
//! replay the data directory, apply the topology file, and accept calls. A node that is one of
//! several becomes ready as described in `readiness.rs`.
//!
//! Stop: report that the node is not ready, hand over leadership, close the client port once load
//! balancers have noticed, tell streams to end, give running calls time to finish, and drain the
//! broker. Health is served to the last.

mod enter;
mod readiness;
mod sockets;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use millrace_access::Access;
use millrace_cluster::{Cluster, Kind, Stop, Tasks};
use millrace_front::{Acceptor, Budget, Services};
use millrace_grpc::{Front, Ports};
use millrace_proto::v1;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::server::{Connected, Router};
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};
use tracing::{error, info, warn};

use crate::access_file::AccessWatch;
use crate::access_keys::AccessKeyStore;
use crate::certificates::{CertificatesService, OwnCertificate};
use crate::config::Config;
use crate::connections::{self, AmongNodes};
use crate::founding::asking::Asking;
use crate::founding::seat::Seat;
use crate::founding::settings::listener_addresses;
use crate::fronts::{self, services};
use crate::http::{self, Pages};
use crate::listeners;
use crate::mesh::Mesh;
use crate::metrics::Metrics;
use crate::peer_calls::PeerCalls;
use crate::start_error::StartError;
use crate::state::{State, StateCell};
use crate::token::{Guard, TokenFile};
use crate::topology_file::{TopologyFile, TopologySource};
use crate::vouching;
use millrace_node::{Broker, NodeOptions};
use readiness::Readiness;
use sockets::{Listeners, Sockets};

/// Time that streams have to send their last frame after the drain timeout.
const END_WITHIN: Duration = Duration::from_secs(2);
/// Time that clients without a running call have to close their connections.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// The addresses on which a node listens.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Addresses {
    /// Client port: gRPC.
    pub clients: SocketAddr,
    /// Ports for clients of other protocols, by the name of their listener.
    #[serde(flatten)]
    pub listeners: BTreeMap<&'static str, SocketAddr>,
    /// Control port for the operator: gRPC with the control token.
    pub control: SocketAddr,
    /// Metrics and health for Prometheus and the kubelet: HTTP.
    pub metrics: SocketAddr,
    /// Peer port for the other nodes of the cluster: gRPC with the control token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<SocketAddr>,
}

impl From<&Addresses> for Ports {
    fn from(addresses: &Addresses) -> Self {
        Self {
            clients: addresses.clients.port(),
            control: addresses.control.port(),
            peers: addresses.peers.map(|peers| peers.port()),
        }
    }
}

/// A running node. Stop it with [`Running::stop`]; dropping this value does not stop the node.
#[derive(Debug)]
pub struct Running {
    addresses: Addresses,
    broker: Broker,
    /// `None` without other nodes.
    seat: Option<Seat>,
    memory: vouching::Memory,
    guard: Arc<Guard>,
    /// The cluster API, with the tasks that serve clients.
    cluster: Cluster,
    readiness: Readiness,
    topology: Option<TopologySource>,
    drain_timeout: Duration,
    deregistration_delay: Duration,
    mesh: Mesh,
    /// Tasks that communicate with other nodes. They end after the broker, which needs them to hand
    /// over running work.
    peers: Tasks,
    /// Tasks that serve metrics and health. They end last.
    pages: Tasks,
}

/// Starts nodes.
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Starts a node, which accepts calls when this returns. A node that is one of several may have
    /// to wait for the others before it can execute calls; [`Running::ready`] waits for that.
    ///
    /// # Errors
    /// If the node cannot start. Then nothing is left running.
    pub async fn start(config: Config) -> Result<Running, StartError> {
        let guard = Arc::new(guard(&config)?);
        let certificates = OwnCertificate::open(&config, guard.node_tls())?;
        let (access, watch) = access(&config)?;
        let topology = TopologyFile::of(&config)?;
        let listeners = Listeners::bind(&config, &guard, &access)?;
        let (addresses, ports) = (listeners.addresses.clone(), (&listeners.addresses).into());
        let (mesh, state) = (Mesh::new(Arc::clone(&guard)), StateCell::new());
        let metrics = Metrics::new(state.clone(), mesh.clone(), access.clone(), &config);
        let pages = Tasks::new(Stop::default());
        serve_pages(&pages, (&state, &metrics, &mesh), listeners.metrics);
        let (peers, sockets) = (Tasks::new(Stop::default()), listeners.sockets);
        let calls = PeerCalls::new(Arc::clone(&guard));
        let outside = Outside {
            guard: &guard,
            calls: &calls,
            mesh: &mesh,
            peers: &peers,
            state: &state,
            addresses: &addresses,
        };
        let opened = match open(&config, &sockets, listeners.peers, topology, outside).await {
            Ok(opened) => opened,
            Err(error) => {
                end([peers, pages]).await;
                return Err(error);
            }
        };
        let (broker, seat, topology) = (opened.broker, opened.seat, opened.topology);
        metrics.watch(&broker);
        let cluster = cluster(&broker, &guard, access, &config);
        watch_state(&broker, &cluster, &config, &pages);
        follow(watch, &cluster, &pages, seat.clone());
        certificates.follow(&pages);
        let services = services((&broker, &cluster), &metrics, &config, &listeners.others);
        crate::link_transport::start(&broker, &services, &config);
        let (front, place) = (Front::new(&services), (&broker, &guard, seat.as_ref()));
        calls.open(&front, ports);
        let credentials = credentials(certificates, (&broker, &mesh), &config, &cluster);
        fronts::serve(listeners.others, &config.fronts, &services);
        let readiness = Readiness {
            state,
            health: serve_clients((&front, &services), sockets, (place, credentials), ports)?,
            addresses: addresses.clone(),
            ready_file: config.ready_file.clone(),
        };
        let stop = cluster.tasks().stop().clone();
        if seat.is_none() {
            readiness.begin_alone(&broker, stop, &peers).await?;
        } else {
            let following = readiness.clone().follow(broker.clone(), topology, stop);
            peers.spawn(Kind::Vital, "readiness", following);
        }
        Ok(Running {
            addresses,
            broker,
            seat,
            memory: opened.memory,
            guard,
            cluster,
            readiness,
            topology: TopologySource::of(&config),
            drain_timeout: config.drain_timeout,
            deregistration_delay: config.deregistration_delay,
            mesh,
            peers,
            pages,
        })
    }
}

impl Running {
    /// Addresses on which the node listens, with the actual ports in place of 0.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses.clone()
    }

    /// The cluster API, for fronts of other protocols. They have to run their tasks in its
    /// [`Tasks`].
    #[must_use]
    pub const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Limits the feature level that the node offers to its cluster. The level that the cluster
    /// already uses does not change.
    pub fn offer_feature_level(&self, max: u32) {
        self.broker.offer_feature_level(max);
    }

    /// Sets the zone of a node whose configuration names none.
    pub fn set_zone(&self, zone: &str) {
        self.broker.set_zone(zone);
    }

    /// Replaces the address that a listener advertises by one from [`crate::listener_address`].
    pub fn advertise(&self, listener: &str, address: String) {
        self.broker.advertise(listener, address);
    }

    /// Sets whether messages and calls of other nodes need an encrypted connection.
    pub fn require_node_tls(&self, is_required: bool) {
        self.guard.node_tls().require(is_required);
    }

    /// Reads the topology file again and applies it, as soon as the node is ready. A wrong file is
    /// an error in the log, and the node goes on with the topology that it has.
    pub async fn reload_topology(&self) {
        let Some(source) = &self.topology else {
            return info!("there is no topology file to read again");
        };
        self.ready().await;
        info!("the topology file is read again");
        let stop = self.cluster.tasks().stop().clone();
        if let Err(error) = source.reload(self.broker.clone(), stop).await {
            let error = crate::report(&error);
            error!(error, "the topology file is ignored");
        }
    }

    /// Waits until the node has failed, and returns the reason. Cancel-safe.
    pub async fn failed(&self) -> String {
        let reason = tokio::select! {
            failure = self.broker.failed() => failure.to_string(),
            reason = self.cluster.tasks().failed() => reason,
            reason = self.peers.failed() => reason,
            reason = self.pages.failed() => reason,
        };
        self.readiness.state.set(State::Failed(reason.clone()));
        reason
    }

    /// Waits until the node is ready for the first time. Cancel-safe.
    pub async fn ready(&self) {
        self.readiness.state.serves().await;
    }

    /// Drains and ends the node. Acknowledged messages are never lost, even if clients do not
    /// finish in time.
    pub async fn stop(self) {
        info!("draining");
        let clients = self.cluster.tasks();
        let began = Instant::now();
        self.readiness.tell(State::Draining).await;
        // Leadership is handed over first, so that clients that disconnect here find another
        // leader. If a disk hangs, this times out, and the stop continues.
        let _left = timeout(self.drain_timeout, self.broker.leave()).await;
        if self.broker.map().nodes.len() > 1 {
            // Calls that still arrive are forwarded to other nodes.
            let delay = self.deregistration_delay.min(self.drain_timeout);
            sleep_until(began + delay).await;
        }
        clients.stop().drain();
        self.broker.begin_drain();
        if timeout(self.drain_timeout, clients.quiet()).await.is_err() {
            warn!(
                drain_timeout_seconds = self.drain_timeout.as_secs(),
                "clients did not finish in time; their streams are ended"
            );
            clients.stop().end();
            // Clients that do not read their last frame are disconnected when the process ends.
            let _left = timeout(END_WITHIN, clients.quiet()).await;
        }
        clients.stop().end();
        // Connections that are still open have no running calls.
        let _left = timeout(CLOSE_WITHIN, clients.join()).await;
        self.broker.drain().await;
        match &self.seat {
            Some(seat) => vouching::end(seat, &self.broker, &Asking::new(self.guard)).await,
            None => vouching::alone::end(&self.memory, &self.broker).await,
        }
        self.peers.stop().end();
        self.mesh.close().await;
        let _left = timeout(END_WITHIN, self.peers.join()).await;
        self.pages.stop().end();
        let _left = timeout(END_WITHIN, self.pages.join()).await;
        info!("stopped");
    }
}

/// Ends the tasks of a node that cannot start.
async fn end(tasks: [Tasks; 2]) {
    for tasks in tasks {
        tasks.stop().end();
        tasks.join().await;
    }
}

/// Returns the guard of the control and peer ports. Without a token, these ports must be on
/// loopback.
fn guard(config: &Config) -> Result<Guard, StartError> {
    match &config.control_token_file {
        Some(path) => Ok(Guard::new(Some(TokenFile::open(path.clone())?))),
        None if config.control_listen.ip().is_loopback() => Ok(Guard::new(None)),
        None => Err(StartError::ControlOpen {
            address: config.control_listen,
        }),
    }
}

/// Prepares the decisions about rights, with the access file if there is one.
fn access(config: &Config) -> Result<(Access, Option<AccessWatch>), StartError> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| {
        StartError::Internal(format!("the system gives no random numbers: {error}"))
    })?;
    let access = Access::open(key, std::time::Instant::now());
    for listener in &config.listeners {
        access.add_listener(listener.settings.kind);
    }
    let source = config.access.clone();
    let watch = source.map(|source| AccessWatch::open(&access, source, &config.data_dir));
    Ok((access, watch.transpose()?))
}

/// Follows changes of the access file until the node ends.
fn follow(watch: Option<AccessWatch>, cluster: &Cluster, pages: &Tasks, seat: Option<Seat>) {
    if let Some(watch) = watch {
        watch.start(cluster, seat, pages);
    }
}

/// Prepares what the operator brings the node, and uses the access keys on its disk.
fn credentials(
    certificate: OwnCertificate,
    (broker, mesh): (&Broker, &Mesh),
    config: &Config,
    cluster: &Cluster,
) -> listeners::Credentials {
    listeners::Credentials {
        backups: crate::backups::BackupsService::new(cluster, broker, &config.data_dir),
        certificates: CertificatesService::new(certificate, broker, mesh),
        keys: AccessKeyStore::open(&config.data_dir, cluster.access()),
        links: crate::links::LinksService::new(cluster, config),
    }
}

/// Starts the tasks that save decisions about rights, and that watch the memory of the shards.
fn watch_state(broker: &Broker, cluster: &Cluster, config: &Config, tasks: &Tasks) {
    crate::decision_file::start(&config.data_dir, cluster.access(), tasks);
    crate::state_memory::start(broker, config.memory_limit, tasks);
}

/// Creates the cluster API. Other nodes are called with the token of the guard.
fn cluster(broker: &Broker, guard: &Arc<Guard>, access: Access, config: &Config) -> Cluster {
    let tasks = Tasks::new(Stop::default());
    access.belongs_to(broker.map().cluster_id, broker.node_id().to_string());
    let cluster = Cluster::new(broker.clone(), Arc::clone(guard) as Arc<_>, access, tasks);
    cluster.allow_clients(config.client_quotas.clone());
    cluster.watch_owners();
    cluster.watch_policies();
    cluster.watch_majority();
    cluster.watch_handovers();
    cluster.start_sampling(config.verdict_hold);
    cluster
}

/// Everything that exists before the broker runs.
#[derive(Clone, Copy)]
struct Outside<'a> {
    guard: &'a Arc<Guard>,
    calls: &'a PeerCalls,
    mesh: &'a Mesh,
    peers: &'a Tasks,
    state: &'a StateCell,
    addresses: &'a Addresses,
}

/// A running broker with its membership.
struct Opened {
    broker: Broker,
    seat: Option<Seat>,
    memory: vouching::Memory,
    /// The topology file, if it is applied later because that needs other nodes.
    topology: Option<TopologyFile>,
}

/// Enters a cluster, starts the broker and connects it with the other nodes. If the node is alone,
/// this also waits until it leads, and applies the topology file.
async fn open(
    config: &Config,
    sockets: &Sockets,
    peers: Option<TcpListener>,
    mut topology: Option<TopologyFile>,
    outside: Outside<'_>,
) -> Result<Opened, StartError> {
    let mut options = node_options(config);
    let seat = match config.peering.as_ref().zip(peers) {
        None => None,
        Some((peering, peers)) => {
            let seat = enter::seat(config, peering, &peers, outside).await?;
            serve_peers(outside, &seat, peers);
            enter::enter(&seat, sockets, outside).await?;
            Some(seat)
        }
    };
    if let Some(seat) = &seat {
        options.advertised = seat.settings().advertised();
        // The number of shards was decided when the cluster was founded.
        let shards = seat.cluster().map(|cluster| cluster.shards);
        options.shards = shards.unwrap_or(options.shards);
    } else {
        let bound = &outside.addresses.listeners;
        options.advertised.addresses = listener_addresses(config, bound, None)?;
        let restored = enter::restore_alone(config, outside.state).await?;
        options.shards = restored.unwrap_or(options.shards);
    }
    outside.state.set(State::Starting);
    let broker = start(options, outside.mesh).await?;
    let memory = if let Some(seat) = &seat {
        if topology.is_some() {
            broker.expect_topology();
        }
        enter::run(seat, &broker, config, outside).await;
        Ok(seat.memory().clone())
    } else {
        enter::run_alone(&broker, config, topology.take()).await
    };
    if memory.is_err() {
        broker.drain().await;
    }
    Ok(Opened {
        broker,
        seat,
        memory: memory?,
        topology,
    })
}

async fn start(options: NodeOptions, mesh: &Mesh) -> Result<Broker, StartError> {
    let network = Arc::new(mesh.clone());
    let starting = move || Broker::start_among(network, options);
    let started = tokio::task::spawn_blocking(starting).await;
    let started = started.map_err(|error| {
        StartError::Internal(format!(
            "the broker's start did not come to an end: {error}"
        ))
    })?;
    Ok(started?)
}

/// A journal file has room for several batches, so that not every batch needs a new one.
const JOURNAL_FILE_BYTES_MIN: u64 = 1 << 20;

pub(crate) fn memory_limit(config: &Config) -> u64 {
    let limit = config.memory_limit;
    limit.unwrap_or_else(crate::memory::limit_default)
}

pub(crate) fn node_options(config: &Config) -> NodeOptions {
    let mut options = NodeOptions::new(&config.data_dir);
    options.cluster_id.clone_from(&config.cluster_id);
    options.shards = config.shards;
    options.snapshot_bytes_per_second = config.copy_rate;
    options.feature_level_max = config.feature_level_max;
    let limit = memory_limit(config);
    options.memory_bytes_max = Budget::left_for_messages(limit);
    if let Some(workers) = config.workers {
        options.workers = workers;
    }
    if let Some(max) = config.transaction_timeout_max {
        options.transaction_timeout_max = max;
    }
    if let Some(bytes) = config.disk_reserve {
        options.disk_reserve_bytes = bytes;
    }
    options.lead_at_least = config.lead_at_least.unwrap_or(options.lead_at_least);
    if let Some(bytes) = config.journal_file_size {
        options.journal.file_bytes = bytes.max(JOURNAL_FILE_BYTES_MIN);
        options.checkpoint_journal_bytes = options.journal.file_bytes;
    }
    options
}

fn serve<C>(
    tasks: &Tasks,
    name: &'static str,
    router: Router,
    connections: impl Stream<Item = io::Result<C>> + Send + 'static,
) where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let stop = tasks.stop().clone();
    let draining = async move { stop.draining().await };
    let serving = router.serve_with_incoming_shutdown(connections, draining);
    tasks.spawn(Kind::Vital, name, serving);
}

/// The node that commands on the control port concern: its broker, the guard of its ports, and its
/// place in the cluster.
type Steered<'a> = (&'a Broker, &'a Arc<Guard>, Option<&'a Seat>);

/// Serves the client and control ports. Returns the reporter for gRPC health.
fn serve_clients(
    (front, services): (&Front, &Services),
    sockets: Sockets,
    ((broker, guard, seat), credentials): (Steered<'_>, listeners::Credentials),
    ports: Ports,
) -> Result<HealthReporter, StartError> {
    let (health, answers) = health_reporter();
    let tasks = front.cluster.tasks();
    let for_clients = listeners::clients(front, answers, ports)?;
    sockets.clients.serve(&for_clients, services);
    let acceptor = sockets.control_tls.acceptor(sockets.control, tasks.stop());
    let for_control = connections::of_operator(acceptor);
    let router = listeners::control(front, (broker, guard), (seat, credentials), ports);
    serve(tasks, "control listener", router, for_control);
    Ok(health)
}

/// Serves metrics and health over HTTP.
fn serve_pages(
    tasks: &Tasks,
    (state, metrics, mesh): (&StateCell, &Metrics, &Mesh),
    listener: TcpListener,
) {
    let pages = Pages {
        state: state.clone(),
        metrics: metrics.clone(),
        mesh: mesh.clone(),
    };
    let connections = Acceptor::new(listener, tasks.stop()).with_places(http::CONNECTIONS_MAX);
    let serving = http::serve(connections, pages, tasks.stop().clone());
    tasks.spawn(Kind::Vital, "metrics listener", serving);
}

/// Serves the peer port until the end of the node, not only until the drain, because running work
/// needs the other nodes.
fn serve_peers(outside: Outside<'_>, seat: &Seat, listener: TcpListener) {
    let stop = outside.peers.stop().clone();
    let acceptor = Acceptor::new(listener, &stop)
        .with_places(millrace_peers::CONNECTIONS_MAX)
        .with_token_tls(Arc::<Guard>::clone(outside.guard))
        .with_tls(Arc::new(AmongNodes(outside.guard.node_tls().clone())));
    let connections = connections::of_nodes(acceptor);
    let ended = async move { stop.ended().await };
    let router = listeners::peers(outside.mesh, seat, outside.guard, outside.calls);
    let serving = router.serve_with_incoming_shutdown(connections, ended);
    let tasks = outside.peers;
    tasks.spawn(Kind::Vital, "peer listener", serving);
}

async fn set_health(health: &HealthReporter, status: ServingStatus) {
    for service in [
        // The empty name stands for the whole server.
        "",
        v1::answers_server::SERVICE_NAME,
        v1::publisher_server::SERVICE_NAME,
        v1::consumer_server::SERVICE_NAME,
        v1::stream_reader_server::SERVICE_NAME,
        v1::admin_server::SERVICE_NAME,
        v1::groups_server::SERVICE_NAME,
        v1::monitor_server::SERVICE_NAME,
        v1::queues_server::SERVICE_NAME,
        v1::routing_server::SERVICE_NAME,
    ] {
        health.set_service_status(service, status).await;
    }
}

/// Writes the ready file by renaming, so that readers never see a part of it.
fn write_ready(path: &Path, addresses: &Addresses) -> Result<(), StartError> {
    let fail = |source| StartError::ReadyFile {
        path: path.to_owned(),
        source,
    };
    let text = serde_json::to_vec(addresses).map_err(|error| fail(error.into()))?;
    let draft = path.with_extension("tmp");
    std::fs::write(&draft, text).map_err(fail)?;
    std::fs::rename(&draft, path).map_err(fail)
}
