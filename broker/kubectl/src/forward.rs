//! Forwards a local port to a broker pod, on the loopback interface, as long as the value exists.
//! Each connection looks for a pod anew, so a pod that is gone is replaced by another one.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use millrace_cli::{Failure, tell};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use crate::cluster::{Cluster, is_ready, refused};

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
    async fn connect(&self) -> Result<tokio::io::DuplexStream, Failure> {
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
        Ok(mut stream) => {
            // The user of the connection notices errors itself.
            copy_bidirectional(&mut socket, &mut stream).await.ok();
        }
        Err(failure) => tell(failure),
    }
}
