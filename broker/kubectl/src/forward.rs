//! Forwards a local port to a broker pod, on the loopback interface, as long as the value exists.
//! Each connection looks for a pod anew, so a pod that is gone is replaced by another one.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::client::ConfigExt as _;
use millrace_cli::{Failure, tell};
use millrace_crds::listeners::{GRPC, TlsMode};
use tokio::io::{DuplexStream, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cluster::{CLIENT_PORT, Cluster, is_ready, refused};

/// Upper bound for simultaneous connections. A client uses one or two.
const CONNECTIONS_MAX: usize = 16;

/// A forwarded port.
pub(crate) struct Forward {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Forward {
    /// Opens a local port. Connections go to `pod`, or to any pod that is ready.
    pub(crate) async fn open(
        cluster: Cluster,
        port: u16,
        pod: Option<String>,
    ) -> Result<Self, Failure> {
        Self::to(Target {
            cluster,
            port,
            pod,
            needs_ready: true,
        })
        .await
    }

    /// Like `open` for any pod. While none is ready, connections go to one that runs, because the
    /// web page is needed most when the cluster has no majority.
    pub(crate) async fn to_any(cluster: Cluster, port: u16) -> Result<Self, Failure> {
        Self::to(Target {
            cluster,
            port,
            pod: None,
            needs_ready: false,
        })
        .await
    }

    async fn to(target: Target) -> Result<Self, Failure> {
        // Try one connection, to report a problem now instead of as a broken connection later.
        drop(target.connect().await?);
        let local = |error: io::Error| Failure::local("cannot listen on loopback", &error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.map_err(local)?;
        let address = listener.local_addr().map_err(local)?;
        let task = tokio::spawn(serve(listener, target));
        Ok(Self { address, task })
    }

    /// URL of the local port: `http://127.0.0.1:PORT`.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Address of the local port.
    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Clone)]
struct Target {
    cluster: Cluster,
    port: u16,
    pod: Option<String>,
    needs_ready: bool,
}

impl Target {
    /// Opens a connection to the pod.
    async fn connect(&self) -> Result<DuplexStream, Failure> {
        let pod = match &self.pod {
            Some(pod) => pod.clone(),
            None => self.any_pod().await?,
        };
        let (namespace, port) = (&self.cluster.namespace, self.port);
        let what = format!("cannot reach port {port} of pod {namespace}/{pod}");
        let forwarded = self.cluster.pods().portforward(&pod, &[port]).await;
        let mut forwarded = forwarded.map_err(|error| refused(&what, &error))?;
        let stream = forwarded.take_stream(port);
        stream.ok_or_else(|| Failure::unreachable(what))
    }

    /// True if the port may close connections without TLS.
    fn needs_tls(&self) -> bool {
        let mode = self.cluster.object.spec.tls.as_ref().and_then(|it| it.grpc);
        self.port == CLIENT_PORT && mode.is_some_and(|it| it != TlsMode::Optional)
    }

    async fn any_pod(&self) -> Result<String, Failure> {
        let (namespace, name) = (&self.cluster.namespace, self.cluster.name());
        let pods = self.cluster.brokers().await?;
        let fits = |pod: &&Pod| is_ready(pod) || (!self.needs_ready && is_running(pod));
        if let Some(pod) = pods.iter().find(fits) {
            return Ok(pod.name_any());
        }
        match pods.first() {
            Some(_) => Err(Failure::unreachable(format_args!(
                "no broker of {namespace}/{name} is ready; `kubectl millrace status` says why"
            ))),
            None => Err(Failure::unreachable(format_args!(
                "{namespace}/{name} has no broker pods; `kubectl millrace status` says why"
            ))),
        }
    }
}

fn is_running(pod: &Pod) -> bool {
    let containers = pod.status.iter().flat_map(|it| &it.container_statuses);
    let mut states = containers.flatten().flat_map(|it| &it.state);
    states.any(|state| state.running.is_some())
}

async fn serve(listener: TcpListener, target: Target) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                if let Ok((socket, _)) = accepted {
                    connections.spawn(relay(socket, target.clone()));
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Copies data in both directions until one side ends the connection.
async fn relay(mut socket: TcpStream, target: Target) {
    match target.connect().await {
        Ok(stream) if target.needs_tls() => match encrypt(stream).await {
            Ok(mut stream) => drop(copy_bidirectional(&mut socket, &mut stream).await),
            Err(error) => tell(Failure::local("no TLS handshake with the broker", &error)),
        },
        Ok(mut stream) => {
            // The user of the connection notices errors itself.
            copy_bidirectional(&mut socket, &mut stream).await.ok();
        }
        Err(failure) => tell(failure),
    }
}

/// Begins TLS inside a tunnel. The certificate is not checked: the API server has already vouched
/// for the pod, as for a tunnel without TLS, and a guest may not read the cluster's CA.
async fn encrypt(tunnel: DuplexStream) -> io::Result<TlsStream<DuplexStream>> {
    let mut config = kube::Config::new(hyper::Uri::default());
    (config.accept_invalid_certs, config.root_cert) = (true, Some(Vec::new()));
    let mut config = config.rustls_client_config().map_err(io::Error::other)?;
    config.alpn_protocols = GRPC.alpn.iter().map(|it| it.as_bytes().to_vec()).collect();
    let name = "localhost".try_into().map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config))
        .connect(name, tunnel)
        .await
}
