//! The place where a front is mounted: a listener for clients, with the services of the node.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use millrace_cluster::{Cluster, Kind, VirtualHosts, WhenCutOff};
use millrace_crds::listeners::{AnonymousAccess, ListenerKind, TlsMode};
use millrace_types::SessionLimits;

use crate::Budget;
use crate::acceptor::{Acceptor, Encryption};
use crate::connection::Connection;
use crate::counters::Counters;

/// The server side of a protocol. A node has one for all listeners of that protocol.
pub trait Front: Send + Sync {
    /// Serves a listener until the node drains; most fronts call [`Listener::serve_each`].
    ///
    /// # Errors
    /// The reason why the node has to stop.
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>>;
}

/// A protocol, and how its front is made.
#[derive(Clone, Copy, Debug)]
pub struct Mount {
    /// As in [`ListenerKind::protocol`].
    pub protocol: &'static str,
    /// Called once, if the node has a listener for the protocol.
    pub front: fn(&Services) -> Box<dyn Front>,
}

/// The parts of a node that all fronts use. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Services {
    /// Executes the calls.
    pub cluster: Cluster,
    /// Bounds the memory of connections, requests and replies.
    pub budget: Budget,
    /// Counts connections, requests and refusals.
    pub counters: Counters,
    /// The ports of this node for protocols other than gRPC.
    pub ports: Arc<[OpenPort]>,
}

/// What a front may know about the listeners of others.
#[derive(Debug)]
pub struct OpenPort {
    /// The TCP port that is bound.
    pub number: u16,
    /// How the listener treats its clients.
    pub settings: ListenerSettings,
    /// Has the certificate.
    pub tls: Arc<dyn Encryption>,
}

/// How a listener treats its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSettings {
    /// The row in the table of listeners.
    pub kind: &'static ListenerKind,
    /// Namespace of clients that name no other one.
    pub namespace: String,
    /// Whether clients have to use TLS.
    pub tls: TlsMode,
    /// Upper bound for open connections.
    pub connections_max: usize,
    /// Connections from these ranges begin with a header of the PROXY protocol.
    pub proxies: Vec<ipnet::IpNet>,
    /// True if a topic is created at its first use, in a protocol that has this habit.
    pub creates_topics: bool,
    /// The same for the queues of JMS.
    pub creates_queues: bool,
    /// `HOST:PORT` at which clients reach the listener. The node sets it when it binds the port; it
    /// stays `None` for a port on all interfaces without an advertised address.
    pub advertised: Option<String>,
    /// Only the listener of the web page reads these.
    pub page: PageSettings,
    /// Only the listener for MQTT reads these.
    pub mqtt: MqttSettings,
    /// Only the listener for AMQP has any.
    pub virtual_hosts: VirtualHosts,
}

/// Where the topics of MQTT are, and which web pages may connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MqttSettings {
    /// Name of the exchange whose subjects are the topics; `None` for `amq.topic`.
    pub topic: Option<String>,
    /// Values of `Origin` that may open a WebSocket; `*` stands for all.
    pub origins: Vec<String>,
    /// What a persistent session gets when its client connects.
    pub sessions: SessionLimits,
}

/// What the web page shows, and under which names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageSettings {
    /// True if no caller sees the content of messages.
    pub hides_payloads: bool,
    /// Names and IP addresses in lower case that `Host` may have, besides the listener's own.
    pub hosts: Vec<String>,
    /// `None`: `Full` on loopback, and otherwise `ReadOnly`.
    pub anonymous: Option<AnonymousAccess>,
    /// Base URL of the registry by which payloads are decoded.
    pub schema_registry: Option<String>,
    /// Directory with any of the files `username`, `password`, `token` and `ca.crt`.
    pub schema_registry_credentials: Option<std::path::PathBuf>,
}

/// A port for clients.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    settings: Arc<ListenerSettings>,
    cluster: Cluster,
}

impl ListenerSettings {
    /// The defaults of a row.
    #[must_use]
    pub fn of(kind: &'static ListenerKind) -> Self {
        Self {
            kind,
            namespace: millrace_crds::DEFAULT_NAMESPACE.to_owned(),
            tls: kind.tls,
            connections_max: crate::CONNECTIONS_DEFAULT,
            proxies: Vec::new(),
            creates_topics: true,
            creates_queues: true,
            advertised: None,
            page: PageSettings::default(),
            mqtt: MqttSettings::default(),
            virtual_hosts: VirtualHosts::default(),
        }
    }
}

impl Listener {
    /// Puts the connections of an acceptor into the node's table, counters and memory budget.
    #[must_use]
    pub fn new(acceptor: Acceptor, settings: ListenerSettings, services: &Services) -> Self {
        let settings = Arc::new(settings);
        Self {
            acceptor: acceptor.for_clients(Arc::clone(&settings), services),
            settings,
            cluster: services.cluster.clone(),
        }
    }

    /// Replaces [`WhenCutOff::Refuse`].
    #[must_use]
    pub const fn when_cut_off(mut self, rule: WhenCutOff) -> Self {
        self.acceptor.set_when_cut_off(rule);
        self
    }

    /// The configuration, which all connections share.
    #[must_use]
    pub const fn settings(&self) -> &Arc<ListenerSettings> {
        &self.settings
    }

    /// True if the port is on loopback and has no proxy, so that no other machine reaches it.
    #[must_use]
    pub fn is_on_loopback(&self) -> bool {
        self.acceptor.is_on_loopback() && self.settings.proxies.is_empty()
    }

    /// The connections as a stream, for a server that runs their tasks itself. The stream has no
    /// end: the server drops it when the node drains.
    #[must_use]
    pub fn into_acceptor(self) -> Acceptor {
        self.acceptor
    }

    /// Runs a task for each connection, and closes the port when the node drains. The drain waits
    /// for these tasks, which watch [`crate::Link::draining`]; after its time limit they are
    /// dropped. An error ends only its own connection, and is logged.
    pub fn serve_each<F>(
        mut self,
        serve: impl Fn(Connection) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<(), String>>
    where
        F: Future<Output = std::io::Result<()>> + Send + 'static,
    {
        let (tasks, protocol) = (self.cluster.tasks().clone(), self.settings.kind.protocol);
        async move {
            loop {
                let connection = tokio::select! {
                    biased;
                    () = tasks.stop().draining() => return Ok(()),
                    Some(connection) = self.acceptor.next() => connection,
                };
                let link = connection.link().clone();
                // Boxed, because each wrapper of a future doubles its size.
                let (serving, stop) = (Box::pin(serve(connection)), tasks.stop().clone());
                tasks.spawn(Kind::Stream, protocol, async move {
                    tokio::select! {
                        biased;
                        () = stop.ended() => {}
                        served = serving => if let Err(error) = served {
                            link.failed(&error);
                        },
                    }
                    Ok::<(), Infallible>(())
                });
            }
        }
        .boxed()
    }
}
