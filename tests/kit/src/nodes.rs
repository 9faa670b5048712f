//! Runs a cluster of several broker processes, each with its own disk, and controls the network
//! between them.

mod disks;
mod leaders;
mod metrics;

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use millrace_client::{Client, ClientOptions};
use rustix::process::Signal;

use crate::broker::{Broker, Launch, Node};
use crate::ports;
use crate::volume::Volume;
use crate::wires::Wires;

/// Time limit until a cluster has formed or recovered, on a busy machine.
const WHOLE_LIMIT: Duration = Duration::from_secs(120);

/// The brokers and the network between them. Dropping it kills the brokers that still run.
#[derive(Debug)]
pub struct Nodes {
    // Fields are dropped in this order: brokers end, volumes are unmounted, files are deleted.
    running: Vec<Option<Broker>>,
    wires: Wires,
    /// Volumes for the disks, if the test slows them down.
    volumes: Vec<Volume>,
    disks: Vec<Node>,
}

impl Nodes {
    /// Prepares disks and the network for this number of brokers, without starting them.
    ///
    /// # Errors
    /// When no directories or ports are available.
    pub async fn new(count: usize, topology: &str, options: &[[&str; 2]]) -> Result<Self> {
        let wires = Wires::new(count).await?;
        let addresses = (0..count).map(|node| wires.address(node).to_string());
        let peers = addresses.collect::<Vec<_>>().join(",");
        let mut disks = Vec::new();
        for node in 0..count {
            let port = ports::free()?;
            wires.set_port(node, port);
            let mut disk = Node::new(topology)?
                .with(["--peer-listen", &port.to_string()])
                .with(["--peer-advertise", &wires.address(node).to_string()])
                .with(["--peers", &peers]);
            disk.set_name(format!("node {node}"));
            for option in options {
                disk = disk.with(*option);
            }
            disks.push(disk);
        }
        let running = disks.iter().map(|_| None).collect();
        Ok(Self {
            disks,
            running,
            wires,
            volumes: Vec::new(),
        })
    }

    /// Number of nodes, whether they run or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.disks.len()
    }

    /// Whether there are no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.disks.is_empty()
    }

    /// Starts all brokers at the same time and waits until they serve.
    ///
    /// # Errors
    /// When one of them ends instead.
    pub async fn start_all(&mut self) -> Result<()> {
        let all: Vec<usize> = (0..self.len()).collect();
        self.start_some(&all).await
    }

    /// Starts some of the brokers at the same time and waits until they serve.
    ///
    /// # Errors
    /// When one of them ends instead.
    pub async fn start_some(&mut self, nodes: &[usize]) -> Result<()> {
        let mut launches = Vec::new();
        for node in nodes.iter().copied() {
            let launch = self.launch(node)?;
            launches.push(async move { serving(node, launch).await });
        }
        // If one of them has ended, the others cannot serve either.
        let brokers = try_join_all(launches).await?;
        for (node, broker) in nodes.iter().zip(brokers) {
            self.running[*node] = Some(broker);
        }
        Ok(())
    }

    /// Starts a broker and waits until it serves.
    ///
    /// # Errors
    /// When the broker ends instead.
    pub async fn start(&mut self, node: usize) -> Result<()> {
        let launch = self.launch(node)?;
        self.serves(node, launch).await
    }

    /// Starts a broker without waiting for it.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn launch(&mut self, node: usize) -> Result<Launch> {
        let launch = self.disks[node].launch()?;
        self.wires.set_process(node, Some(launch.pid()));
        Ok(launch)
    }

    /// Waits until a launched broker serves.
    ///
    /// # Errors
    /// When the broker ends instead.
    pub async fn serves(&mut self, node: usize, launch: Launch) -> Result<()> {
        self.running[node] = Some(serving(node, launch).await?);
        Ok(())
    }

    /// The running broker of a node.
    ///
    /// # Errors
    /// When the node does not run.
    pub fn broker(&self, node: usize) -> Result<&Broker> {
        let broker = self.running[node].as_ref();
        broker.with_context(|| format!("node {node} does not run"))
    }

    /// Kills the broker of a node.
    pub fn kill(&mut self, node: usize) {
        if let Some(broker) = self.running[node].take() {
            broker.kill();
        }
        self.wires.set_process(node, None);
    }

    /// Stops the broker of a node cleanly.
    ///
    /// # Errors
    /// When it does not end in time, or with an error.
    pub async fn stop(&mut self, node: usize) -> Result<()> {
        if let Some(broker) = self.running[node].take() {
            let stopped = broker.stop().await;
            stopped.with_context(|| format!("node {node}"))?;
        }
        self.wires.set_process(node, None);
        Ok(())
    }

    /// Stops all running brokers cleanly.
    ///
    /// # Errors
    /// When one does not end in time, or with an error.
    pub async fn stop_all(&mut self) -> Result<()> {
        for node in 0..self.len() {
            self.stop(node).await?;
        }
        Ok(())
    }

    /// Freezes the process of a node. Its connections stay open.
    ///
    /// # Errors
    /// When the process has ended.
    pub fn pause(&self, node: usize) -> Result<()> {
        self.broker(node)?.signal(Signal::STOP)
    }

    /// Lets a frozen process continue.
    ///
    /// # Errors
    /// When the process has ended.
    pub fn resume(&self, node: usize) -> Result<()> {
        self.broker(node)?.signal(Signal::CONT)
    }

    /// Gives new addresses to some stopped nodes. Running nodes are not told.
    ///
    /// # Errors
    /// When no ports are available.
    pub async fn readdress(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes.iter().copied() {
            self.wires.readdress(node).await?;
        }
        let addresses = (0..self.len()).map(|node| self.wires.address(node).to_string());
        let peers = addresses.collect::<Vec<_>>().join(",");
        for node in nodes.iter().copied() {
            let own = self.wires.address(node).to_string();
            let disk = &mut self.disks[node];
            disk.set(["--peer-advertise", &own]);
            disk.set(["--peers", &peers]);
        }
        Ok(())
    }

    /// Checks that no started broker has ended by itself.
    ///
    /// # Errors
    /// When one has ended.
    pub fn all_run(&mut self) -> Result<()> {
        for (node, running) in self.running.iter_mut().enumerate() {
            if let Some(broker) = running
                && broker.has_ended()?
            {
                let log = self.disks[node].last_log();
                bail!("node {node} has ended by itself:\n{log}");
            }
        }
        Ok(())
    }

    /// Cuts a node off from all others, but not from clients.
    pub fn isolate(&self, node: usize) {
        for other in (0..self.len()).filter(|other| *other != node) {
            self.wires.cut(node, other);
            self.wires.cut(other, node);
        }
    }

    /// The network between the nodes.
    #[must_use]
    pub const fn wires(&self) -> &Wires {
        &self.wires
    }

    /// The disk and start options of a node.
    pub fn disk(&mut self, node: usize) -> &mut Node {
        &mut self.disks[node]
    }

    /// Creates a client with the addresses of all running nodes, beginning with `first`.
    ///
    /// # Errors
    /// When no node runs.
    pub fn client(&self, first: usize) -> Result<Client> {
        let order = (0..self.len()).map(|n| (first + n) % self.len());
        let running = order.filter_map(|node| self.running[node].as_ref());
        let urls: Vec<String> = running.map(Broker::url).collect();
        Ok(Client::connect(ClientOptions::new(urls.join(",")))?)
    }
}

async fn serving(node: usize, launch: Launch) -> Result<Broker> {
    let broker = launch.broker().await;
    broker.with_context(|| format!("node {node}"))
}
