//! The ports of a node. All of them are bound before anything else begins.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use millrace_access::Access;
use millrace_cluster::{Cluster, Stop};
use millrace_peers::NodeTls;
use tokio::net::TcpListener;

use super::{Addresses, shares};
use crate::config::Config;
use crate::connections::{Connection, Connections, FromClient, FromOperator, listen};
use crate::sqs::SqsPort;
use crate::start_error::StartError;
use crate::tls::{HTTP_1, HTTP_2, Tls};

/// The listeners of all ports.
pub(super) struct Listeners {
    pub(super) sockets: Sockets,
    pub(super) metrics: TcpListener,
    pub(super) peers: Option<TcpListener>,
    pub(super) sqs: Option<SqsPort>,
    pub(super) addresses: Addresses,
}

/// Listeners of the client and control ports. They first serve the services of a node without a
/// cluster, and later all services.
pub(super) struct Sockets {
    pub(super) clients: TcpListener,
    pub(super) control: TcpListener,
    pub(super) tls: PortTls,
}

/// The certificates of the client and control ports.
pub(super) struct PortTls {
    for_clients: Arc<Tls>,
    of_node: Arc<Tls>,
    /// Has the authorities of the nodes, whose certificates are no client's.
    nodes: NodeTls,
}

impl PortTls {
    /// Accepts connections at the client port and the control port, from these listeners. The
    /// cluster, if there is one yet, counts those of clients for the quotas of namespaces.
    pub(super) fn connections(
        &self,
        (clients, control): (TcpListener, TcpListener),
        stop: &Stop,
        cluster: Option<&Cluster>,
    ) -> (
        impl Stream<Item = io::Result<Connection<FromClient>>> + Send + use<>,
        impl Stream<Item = io::Result<Connection<FromOperator>>> + Send + use<>,
    ) {
        let nodes = self.nodes.clone();
        let mut clients = Connections::new(clients, stop).with_tls(Arc::clone(&self.for_clients));
        if let Some(cluster) = cluster {
            clients = clients.counted_by(cluster);
        }
        let clients = clients.map(move |connection| {
            connection.map(|connection: Connection| connection.of_client(&nodes))
        });
        // The operator trusts the authority of the nodes. A person may have a certificate for
        // clients only.
        let control = Connections::new(control, stop)
            .with_tls(Arc::clone(&self.of_node))
            .with_tls(Arc::clone(&self.for_clients))
            .map(|connection| connection.map(Connection::of_operator));
        (clients, control)
    }
}

impl Listeners {
    /// Binds all ports or none, so that a port in use is found before the data directory is opened.
    pub(super) fn bind(
        config: &Config,
        (node, access): (&NodeTls, &Access),
    ) -> Result<Self, StartError> {
        let tls = |protocol| {
            let opened = Tls::open(config.tls.clone(), node, (protocol, access))?;
            Ok::<_, StartError>(Arc::new(opened))
        };
        let (clients, for_clients) = bind(config.listen, "clients")?;
        let (control, for_control) = bind(config.control_listen, "control")?;
        let (metrics, for_metrics) = bind(config.metrics_listen, "metrics")?;
        let peers = match &config.peering {
            Some(peering) => Some(bind(peering.listen, "peers")?),
            None => None,
        };
        let (peers, for_peers) = peers.unzip();
        let sqs = match &config.sqs {
            Some(sqs) => {
                let (listener, address) = bind(sqs.listen, "sqs")?;
                let port = SqsPort {
                    listener,
                    tls: tls(HTTP_1)?,
                    nodes: node.clone(),
                    namespace: sqs.namespace.clone(),
                    memory_bytes: shares(config).sqs,
                };
                Some((port, address))
            }
            None => None,
        };
        let (sqs, for_sqs) = sqs.unzip();
        Ok(Self {
            sockets: Sockets {
                clients,
                control,
                tls: PortTls {
                    for_clients: tls(HTTP_2)?,
                    of_node: Arc::new(Tls::of_node(node, HTTP_2)),
                    nodes: node.clone(),
                },
            },
            metrics,
            peers,
            sqs,
            addresses: Addresses {
                clients: for_clients,
                sqs: for_sqs,
                control: for_control,
                metrics: for_metrics,
                peers: for_peers,
            },
        })
    }
}

fn bind(
    address: SocketAddr,
    purpose: &'static str,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let fail = |source| StartError::Listen {
        address,
        purpose,
        source,
    };
    let listener = listen(address).map_err(fail)?;
    let bound = listener.local_addr().map_err(fail)?;
    Ok((listener, bound))
}
