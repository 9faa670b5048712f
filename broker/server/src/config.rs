//! The configuration of a node. All values are checked; the command line is parsed elsewhere.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub use millrace_bucket::BucketSettings;
pub use millrace_cluster::VirtualHosts;
pub use millrace_cluster::{ClientQuotas, QuotasError};
use millrace_crds::listeners::{GRPC, ListenerKind};
use millrace_front::Mount;
pub use millrace_front::{CONNECTIONS_DEFAULT, ListenerSettings, MqttSettings, PageSettings};
pub use millrace_types::SessionLimits;
pub use millrace_types::rabbitmq::host_mapping;
pub use millrace_types::{REPLICATION_DEFAULT, SHARDS_DEFAULT};

pub use crate::access_file::AccessSource;
pub use crate::memory::limit_default as memory_limit_default;

/// Default address of the client port.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:7070";
/// Default address of the control port.
pub const CONTROL_LISTEN_DEFAULT: &str = "127.0.0.1:7071";
/// Default address for metrics and health.
pub const METRICS_LISTEN_DEFAULT: &str = "127.0.0.1:7072";
/// Default time that clients have to finish when the node stops. Kubernetes gives a pod 30 s, and
/// the last checkpoint needs some of them.
pub const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);

/// A node's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Data directory; created if it is missing.
    pub data_dir: PathBuf,
    /// The client port, which speaks gRPC. [`Peering`] has the addresses that it advertises.
    pub clients: ListenerConfig,
    /// Certificate of all ports for clients.
    pub tls: Option<TlsFiles>,
    /// The ports for clients of other protocols.
    pub listeners: Vec<ListenerConfig>,
    /// The fronts for these protocols.
    pub fronts: Vec<Mount>,
    /// Address of the control port for the operator. It must be loopback, unless
    /// `control_token_file` is set.
    pub control_listen: SocketAddr,
    /// Address of the HTTP port for metrics and health.
    pub metrics_listen: SocketAddr,
    /// File with the token that the operator and other nodes must send. It is read again when it
    /// changes.
    pub control_token_file: Option<PathBuf>,
    /// Has a directory of credential files for each link; `None` for one in the data directory.
    pub link_credentials: Option<PathBuf>,
    /// File that says who may do what; `None` allows everything to every client. Read again when it
    /// changes.
    pub access: Option<AccessSource>,
    /// File with the topology; `None` keeps the topology of the data directory.
    pub topology: Option<PathBuf>,
    /// What a topology file does that declares nothing.
    pub empty_topology: EmptyTopology,
    /// How many queues and topics clients may declare.
    pub client_quotas: ClientQuotas,
    /// How the node finds the other nodes of its cluster; `None` if it is the only one.
    pub peering: Option<Peering>,
    /// How connections with other nodes are encrypted.
    pub node_tls: NodeTlsConfig,
    /// Id of the cluster that the node belongs to; `None` takes the id from the data directory, or
    /// creates one.
    pub cluster_id: Option<String>,
    /// Id of the volume that the data directory is on. A volume that was restored from a snapshot
    /// has another id than the original.
    pub volume_id: Option<String>,
    /// File with the id of the volume, for a node that gets the id only after its start. The node
    /// waits a while for the content if the file exists and is empty.
    pub volume_id_file: Option<PathBuf>,
    /// Number of data shards of a new cluster.
    pub shards: u32,
    /// Number of threads that own the shards; `None` takes half of the cores.
    pub workers: Option<usize>,
    /// Memory limit in bytes for stored messages, arriving requests and unread answers; `None`
    /// takes a share of the memory of the cgroup or machine.
    pub memory_limit: Option<u64>,
    /// Publishes are refused if the disk has fewer free bytes than this; `None` takes the size that
    /// a checkpoint needs.
    pub disk_reserve: Option<u64>,
    /// Bytes per second at which the node copies replicas to others; 0 means no limit.
    pub copy_rate: u64,
    /// Size of a journal file in bytes, and of the journal after which a shard makes a checkpoint;
    /// `None` takes the default. For tests.
    pub journal_file_size: Option<u64>,
    /// Time for which the node leads a shard before it hands over to the preferred node; `None`
    /// takes the default. For tests.
    pub lead_at_least: Option<Duration>,
    /// How long a cause holds before it becomes a verdict; `None` takes 30 seconds. For tests.
    pub verdict_hold: Option<Duration>,
    /// Longest time limit of a transaction; `None` takes an hour.
    pub transaction_timeout_max: Option<Duration>,
    /// Time that clients have to finish when the node stops.
    pub drain_timeout: Duration,
    /// How long the client port stays open after the stop began, if there are other nodes. Services
    /// and load balancers send clients here until they learn of the stop.
    pub deregistration_delay: Duration,
    /// Highest feature level that this node offers to its cluster.
    pub feature_level_max: u32,
    /// File that is written when the node is ready, with its addresses as JSON.
    pub ready_file: Option<PathBuf>,
    /// The backup with which a new cluster begins.
    pub restore: Option<RestoreConfig>,
}

/// A backup in a bucket. Nothing of this is used or checked if the data directory was restored from
/// it before.
#[derive(Clone, Debug)]
pub struct RestoreConfig {
    /// The bucket, without the authorities for its endpoint.
    pub bucket: BucketSettings,
    /// File with these authorities, in PEM.
    pub ca_file: Option<PathBuf>,
    /// `latest`, `CLUSTER-ID/latest`, `TIME` or `CLUSTER-ID/TIME`.
    pub backup: String,
    /// The cluster delivers nothing and lets nothing expire until it is resumed.
    pub is_held: bool,
}

/// A certificate and its private key, in PEM. The files are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
}

/// How connections with other nodes are encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeTlsConfig {
    /// Refuses messages and calls of nodes that do not use TLS.
    pub is_required: bool,
    /// Sends the control token only over TLS, also before the feature level is known.
    pub is_token_tls_required: bool,
    /// Certificate of the node; `None` for the one that the operator signs.
    pub files: Option<NodeTlsFiles>,
}

/// A certificate with which a node proves itself to others, in PEM. The files are read again when
/// they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTlsFiles {
    /// The certificate and its key.
    pub own: TlsFiles,
    /// Certificates of the authorities for nodes.
    pub authorities: PathBuf,
}

/// A port for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerConfig {
    /// Address of the port. Port 0 stands for a free one.
    pub listen: SocketAddr,
    /// Address at which clients reach the port, `HOST:PORT`; `None` stands for `listen`, or for its
    /// port at the host of [`Peering::advertise`].
    pub advertise: Option<String>,
    /// The certificate of this port; `None` stands for [`Config::tls`].
    pub certificate: Option<TlsFiles>,
    /// The protocol, and how its clients are treated.
    pub settings: ListenerSettings,
}

impl ListenerConfig {
    /// The defaults of a listener, on a free loopback port.
    #[must_use]
    pub fn local(kind: &'static ListenerKind) -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            certificate: None,
            settings: ListenerSettings::of(kind),
        }
    }
}

/// The fronts for all listeners of `millrace_crds::listeners`.
#[must_use]
pub fn fronts() -> Vec<Mount> {
    crate::fronts::FRONTS.to_vec()
}

/// How a node finds the other nodes of its cluster. Checked when the node starts.
#[derive(Clone, Debug)]
pub struct Peering {
    /// Address of the peer port. It must be loopback, unless `control_token_file` is set.
    pub listen: SocketAddr,
    /// Address at which other nodes reach the peer port, `HOST:PORT`; `None` stands for `listen`.
    pub advertise: Option<String>,
    /// Address at which clients reach the client port, `HOST:PORT`; `None` stands for the address
    /// of the client port, or for the host of `advertise`.
    pub client_advertise: Option<String>,
    /// Addresses at which clients in other networks reach the client port: `NETWORK=HOST:PORT`.
    pub networks: Vec<String>,
    /// How the node enters a cluster, as long as it belongs to none.
    pub meeting: Meeting,
    /// Failure domain of the node, for example a data centre; empty if unknown.
    pub zone: String,
    /// Number of replicas of a data shard, if the node founds a cluster.
    pub replication: u32,
}

/// How a node enters a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meeting {
    /// Founds a cluster with the nodes at these peer addresses, which include its own. If they
    /// already have a cluster without this node, it joins them.
    Found(Vec<String>),
    /// Joins the cluster at one of these addresses, or waits for a founding record.
    Join(Vec<String>),
}

/// What a topology file does that declares nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmptyTopology {
    /// It changes nothing, and the node logs an error.
    Ignore,
    /// It removes all queues and topics that earlier files have declared.
    Apply,
}

/// A new broker fills its journal files with zeros, so small ones let it start sooner.
const LOCAL_JOURNAL_FILE_BYTES: u64 = 8 << 20;
/// With few shards, a new broker creates few files.
const LOCAL_SHARDS: u32 = 4;

impl Config {
    /// Default configuration for a data directory, with free loopback ports, small journal
    /// files and few shards. For tests and embedding.
    #[must_use]
    pub fn local(data_dir: impl Into<PathBuf>) -> Self {
        let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
        Self {
            data_dir: data_dir.into(),
            clients: ListenerConfig::local(&GRPC),
            tls: None,
            listeners: Vec::new(),
            fronts: fronts(),
            control_listen: anywhere,
            metrics_listen: anywhere,
            control_token_file: None,
            link_credentials: None,
            access: None,
            topology: None,
            empty_topology: EmptyTopology::Ignore,
            client_quotas: ClientQuotas::default(),
            peering: None,
            node_tls: NodeTlsConfig::default(),
            cluster_id: None,
            volume_id: None,
            volume_id_file: None,
            shards: LOCAL_SHARDS,
            workers: None,
            memory_limit: None,
            disk_reserve: None,
            copy_rate: 0,
            journal_file_size: Some(LOCAL_JOURNAL_FILE_BYTES),
            lead_at_least: None,
            verdict_hold: None,
            transaction_timeout_max: None,
            drain_timeout: DRAIN_TIMEOUT_DEFAULT,
            deregistration_delay: Duration::ZERO,
            feature_level_max: u32::MAX,
            ready_file: None,
            restore: None,
        }
    }
}
