//! The ports of a node. All of them are bound before anything else begins.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use millrace_access::Access;
use millrace_cluster::Stop;
use millrace_crds::listeners::{API_SERVER_VARIABLE, GRPC, in_pod};
use millrace_front::{Acceptor, Encryption, listen};
use tokio::net::TcpListener;

use super::Addresses;
use crate::config::{Config, ListenerConfig};
use crate::fronts::{self, BoundPort};
use crate::start_error::StartError;
use crate::tls::Tls;
use crate::token::Guard;

/// The listeners of all ports.
pub(super) struct Listeners {
    pub(super) sockets: Sockets,
    pub(super) metrics: TcpListener,
    pub(super) peers: Option<TcpListener>,
    /// The ports for clients of protocols other than gRPC.
    pub(super) others: Vec<BoundPort>,
    pub(super) addresses: Addresses,
}

/// Listeners of the client and control ports. They first serve the services of a node without a
/// cluster, and later all services.
pub(super) struct Sockets {
    pub(super) clients: BoundPort,
    pub(super) control: TcpListener,
    pub(super) control_tls: ControlTls,
}

/// The certificates of the control port. The operator trusts the authority of the nodes. A person
/// may have a certificate for clients only.
pub(super) struct ControlTls {
    certificates: [Arc<dyn Encryption>; 2],
    of_token: Arc<dyn Encryption>,
}

impl ControlTls {
    pub(super) fn acceptor(&self, socket: TcpListener, stop: &Stop) -> Acceptor {
        let certificates = self.certificates.iter().cloned();
        let acceptor = Acceptor::new(socket, stop).with_token_tls(Arc::clone(&self.of_token));
        certificates.fold(acceptor, Acceptor::with_tls)
    }
}

impl Listeners {
    /// Binds all ports or none, so that a port in use is found before the data directory is opened.
    pub(super) fn bind(
        config: &Config,
        guard: &Arc<Guard>,
        access: &Access,
    ) -> Result<Self, StartError> {
        fronts::check(config)?;
        let node = guard.node_tls();
        let port = |listener: &ListenerConfig, purpose| {
            let (socket, address) = bind(listener.listen, purpose)?;
            let mut settings = listener.settings.clone();
            let own = (!address.ip().is_unspecified()).then(|| address.to_string());
            settings.advertised = listener.advertise.clone().or(own);
            let files = listener.certificate.as_ref().or(config.tls.as_ref());
            let tls = Tls::open(files.cloned(), node, (settings.kind.alpn, access))?;
            let port = BoundPort {
                socket,
                settings,
                tls: Arc::new(tls),
            };
            Ok::<_, StartError>((port, address))
        };
        let (clients, for_clients) = port(&config.clients, "clients")?;
        let (control, for_control) = bind(config.control_listen, "control")?;
        let (metrics, for_metrics) = bind(config.metrics_listen, "metrics")?;
        let peers = match &config.peering {
            Some(peering) => Some(bind(peering.listen, "peers")?),
            None => None,
        };
        let (peers, for_peers) = peers.unzip();
        let (mut others, mut for_others) = (Vec::new(), BTreeMap::new());
        for listener in &config.listeners {
            let name = listener.settings.kind.name;
            let (other, address) = port(listener, name)?;
            others.push(other);
            for_others.insert(name, address);
        }
        let of_node = Arc::new(Tls::of_node(node, GRPC.alpn));
        Ok(Self {
            sockets: Sockets {
                control_tls: ControlTls {
                    certificates: [of_node, Arc::<Tls>::clone(&clients.tls)],
                    of_token: Arc::<Guard>::clone(guard),
                },
                clients,
                control,
            },
            metrics,
            peers,
            others,
            addresses: Addresses {
                clients: for_clients,
                listeners: for_others,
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
    let address = in_pod(address, std::env::var(API_SERVER_VARIABLE).ok().as_deref());
    let fail = |source| StartError::Listen {
        address,
        purpose,
        source,
    };
    let listener = listen(address).map_err(fail)?;
    let bound = listener.local_addr().map_err(fail)?;
    Ok((listener, bound))
}
