//! One address for several nodes, like a Service of Kubernetes: each new connection goes to the
//! next node that is ready. Connections that exist stay where they are.

use std::net::SocketAddr;

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// A TCP balancer on the loopback address. Dropping it closes its connections.
#[derive(Debug)]
pub struct Service {
    address: SocketAddr,
    ready: watch::Sender<Vec<SocketAddr>>,
    task: JoinHandle<()>,
}

impl Service {
    /// Listens on a free port, with all these nodes ready.
    ///
    /// # Errors
    /// When no port is free.
    pub async fn start(nodes: Vec<SocketAddr>) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let (ready, watched) = watch::channel(nodes);
        let task = tokio::spawn(balance(listener, watched));
        Ok(Self {
            address,
            ready,
            task,
        })
    }

    /// Where clients connect.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets a node get new connections.
    pub fn add(&self, node: SocketAddr) {
        self.ready.send_modify(|nodes| nodes.push(node));
    }

    /// Lets only these nodes get new connections.
    pub fn set(&self, nodes: Vec<SocketAddr>) {
        self.ready.send_replace(nodes);
    }

    /// Gives a node no more new connections.
    pub fn remove(&self, node: SocketAddr) {
        let others = |nodes: &mut Vec<_>| nodes.retain(|other| *other != node);
        self.ready.send_modify(others);
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn balance(listener: TcpListener, ready: watch::Receiver<Vec<SocketAddr>>) {
    let (mut connections, mut count) = (JoinSet::new(), 0);
    while let Ok((client, _)) = listener.accept().await {
        let mut nodes = ready.borrow().clone();
        let first = count % nodes.len().max(1);
        nodes.rotate_left(first);
        connections.spawn(relay(client, nodes));
        count += 1;
    }
}

/// Connects a client to the first node that accepts it. Ends with an error when that is killed.
async fn relay(mut client: TcpStream, nodes: Vec<SocketAddr>) -> Result<()> {
    client.set_nodelay(true)?;
    for node in nodes {
        if let Ok(mut node) = TcpStream::connect(node).await {
            node.set_nodelay(true)?;
            copy_bidirectional(&mut client, &mut node).await?;
            break;
        }
    }
    Ok(())
}
