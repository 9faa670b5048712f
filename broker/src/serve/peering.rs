//! Options of `millrace serve` for a node in a cluster with several nodes.

use std::net::SocketAddr;
use std::path::PathBuf;

use millrace_server::config::{
    Meeting, NodeTlsConfig, NodeTlsFiles, Peering, REPLICATION_DEFAULT, TlsFiles,
};

/// Options that connect a node with others. A node with `--peer-listen` never founds a cluster
/// alone.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Several nodes")]
pub(super) struct Options {
    /// Address and port for the other nodes of the cluster. Any address but loopback needs
    /// --control-token-file. Without this option, the node is a cluster of its own
    #[arg(long, value_name = "ADDR", env = "MILLRACE_PEER_LISTEN")]
    peer_listen: Option<SocketAddr>,
    /// Address at which the other nodes reach this node [default: --peer-listen]
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "MILLRACE_PEER_ADVERTISE",
        requires = "peer_listen"
    )]
    peer_advertise: Option<String>,
    /// Address at which clients reach this node [default: --listen, or its port at the host of
    /// --peer-advertise]
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "MILLRACE_ADVERTISE",
        requires = "peer_listen"
    )]
    advertise: Option<String>,
    /// Address at which clients in another network reach this node, for clients that look for the
    /// leaders by themselves. You choose the name of the network
    #[arg(
        long,
        value_name = "NETWORK=HOST:PORT,…",
        env = "MILLRACE_ADVERTISE_IN",
        value_delimiter = ',',
        requires = "peer_listen"
    )]
    advertise_in: Vec<String>,
    /// All nodes of a new cluster, including this one; the same list on each node. The cluster is
    /// created once all of them run with empty data directories. A node that returns later with an
    /// empty disk joins it
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "MILLRACE_PEERS",
        value_delimiter = ',',
        requires = "peer_listen",
        conflicts_with = "join"
    )]
    peers: Vec<String>,
    /// Nodes of an existing cluster to join, or a host name that resolves to all of them. Creates
    /// no cluster: if there is none yet, the node waits for one
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "MILLRACE_JOIN",
        value_delimiter = ',',
        requires = "peer_listen"
    )]
    join: Vec<String>,
    /// Zone or rack of this node; the replicas of a shard are spread over different zones
    #[arg(
        long,
        value_name = "NAME",
        env = "MILLRACE_ZONE",
        default_value = "",
        hide_default_value = true
    )]
    zone: String,
    /// Replicas of each shard, for a cluster that is created with --peers
    #[arg(
        long,
        value_name = "N",
        env = "MILLRACE_REPLICATION",
        default_value_t = REPLICATION_DEFAULT
    )]
    replication: u32,
    /// `optional` encrypts connections between nodes that have a certificate. `required` refuses
    /// messages of nodes that do not use TLS
    #[arg(
        long,
        value_name = "MODE",
        env = "MILLRACE_NODE_TLS",
        default_value = "optional"
    )]
    node_tls: NodeTlsMode,
    /// Never send a control token of 32 bytes or more in plaintext, which nodes before version
    /// 0.4.0 may need. Members of a cluster at feature level 5 follow this rule anyway
    #[arg(long, env = "MILLRACE_REQUIRE_TOKEN_TLS")]
    require_token_tls: bool,
    /// PEM file with the certificate by which this node proves itself to others, and its
    /// intermediate certificates. Without it, the node uses the one that the operator signs. Read
    /// again when it changes
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_NODE_TLS_CERTIFICATE",
        requires = "node_tls_key"
    )]
    node_tls_certificate: Option<PathBuf>,
    /// PEM file with the private key of that certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_NODE_TLS_KEY",
        requires = "node_tls_authorities"
    )]
    node_tls_key: Option<PathBuf>,
    /// PEM file with the CAs that sign certificates of nodes, and nothing else
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_NODE_TLS_AUTHORITIES",
        requires = "node_tls_certificate"
    )]
    node_tls_authorities: Option<PathBuf>,
}

/// Which connections between nodes are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum NodeTlsMode {
    /// Connections between nodes that have a certificate.
    Optional,
    /// All connections that carry messages.
    Required,
}

impl Options {
    /// How connections with other nodes are encrypted.
    pub(super) fn node_tls(&self) -> NodeTlsConfig {
        let own = self
            .node_tls_certificate
            .clone()
            .zip(self.node_tls_key.clone());
        let files = own.zip(self.node_tls_authorities.clone());
        let files = files.map(|((certificate, key), authorities)| NodeTlsFiles {
            own: TlsFiles { certificate, key },
            authorities,
        });
        NodeTlsConfig {
            is_required: self.node_tls == NodeTlsMode::Required,
            is_token_tls_required: self.require_token_tls,
            files,
        }
    }

    /// The configuration of the connections to other nodes; `None` for a single node.
    pub(super) fn peering(self) -> Option<Peering> {
        Some(Peering {
            listen: self.peer_listen?,
            advertise: self.peer_advertise,
            client_advertise: self.advertise,
            networks: self.advertise_in,
            meeting: if self.peers.is_empty() {
                Meeting::Join(self.join)
            } else {
                Meeting::Found(self.peers)
            },
            zone: self.zone,
            replication: self.replication,
        })
    }
}
