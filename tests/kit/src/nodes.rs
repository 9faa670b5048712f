//! Runs a cluster of several broker processes, each with its own disk, and controls the network
//! between them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use millrace_client::{Client, ClientOptions};
use millrace_proto::v1::routing_client::RoutingClient;
use millrace_proto::v1::{LocateRequest, RoutingRequest, Shard, TransferLeaderRequest};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use crate::broker::{Broker, Launch, Node};
use crate::ports;
use crate::volume::Volume;
use crate::wait::until;
use crate::wires::Wires;

/// Time limit until a cluster has formed or recovered, on a busy machine.
const WHOLE_LIMIT: Duration = Duration::from_secs(120);

/// Metric with the number of entries that a node has applied in each shard.
const APPLIED: &str = "millrace_shard_applied_index";

/// The brokers and the network between them. Dropping it kills the brokers that still run.
#[derive(Debug)]
pub struct Nodes {
    disks: Vec<Node>,
    running: Vec<Option<Broker>>,
    wires: Wires,
    /// Volumes for the disks, if the test slows them down. They come last, because they can be
    /// unmounted only after the brokers have ended.
    volumes: Vec<Volume>,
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

    /// Puts all disks on volumes that can be slowed down. Must be called before the first start.
    ///
    /// # Errors
    /// When nothing can be mounted.
    pub fn mount(&mut self) -> Result<()> {
        for disk in &self.disks {
            let backing = disk.file("backing");
            self.volumes
                .push(Volume::mount(&disk.data_dir(), &backing)?);
        }
        Ok(())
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
            self.runs(*node, broker);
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
        let broker = serving(node, launch).await?;
        self.runs(node, broker);
        Ok(())
    }

    fn runs(&mut self, node: usize, broker: Broker) {
        self.disks[node].set_address(broker.addresses().clients);
        self.running[node] = Some(broker);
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

    /// Replaces the disk of a stopped node by an empty one.
    ///
    /// # Errors
    /// When the node runs.
    pub fn wipe(&mut self, node: usize) -> Result<()> {
        if self.running[node].is_some() {
            bail!("node {node} runs on its disk");
        }
        for entry in std::fs::read_dir(self.disks[node].data_dir())? {
            let path = entry?.path();
            if path.is_dir() {
                std::fs::remove_dir_all(path)?;
            } else {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Copies the disk of a running node, while the process is paused.
    ///
    /// # Errors
    /// When the node does not run, or its files cannot be copied.
    pub fn copy(&self, node: usize) -> Result<TempDir> {
        let copy = tempfile::Builder::new()
            .prefix("millrace-copy-")
            .tempdir()?;
        self.pause(node)?;
        let copied = copy_files(&self.disks[node].data_dir(), copy.path());
        self.resume(node)?;
        copied?;
        Ok(copy)
    }

    /// Replaces the disk of a stopped node by a copy.
    ///
    /// # Errors
    /// When the node runs.
    pub fn restore(&mut self, node: usize, copy: &TempDir) -> Result<()> {
        self.wipe(node)?;
        copy_files(copy.path(), &self.disks[node].data_dir())
    }

    /// Exchanges the disks of two stopped nodes.
    ///
    /// # Errors
    /// When one of them runs.
    pub fn swap(&mut self, one: usize, other: usize) -> Result<()> {
        if self.running[one].is_some() || self.running[other].is_some() {
            bail!("node {one} or {other} runs on its disk");
        }
        let (one, other) = (&self.disks[one], &self.disks[other]);
        let aside = one.file("aside");
        std::fs::rename(one.data_dir(), &aside)?;
        std::fs::rename(other.data_dir(), one.data_dir())?;
        Ok(std::fs::rename(aside, other.data_dir())?)
    }

    /// Starts a second process with a copy of a running node's disk. The process must exit with an
    /// error about the copy.
    ///
    /// # Errors
    /// When it serves, or exits for another reason.
    pub async fn refuses_a_copy_of(&mut self, node: usize) -> Result<()> {
        let copy = self.copy(node)?;
        let port = ports::free()?.to_string();
        // The simulated network only relays connections of known nodes, so this process uses the
        // real addresses.
        let others = (0..self.len()).filter(|other| *other != node);
        let others = others.filter_map(|other| self.wires.port(other));
        let peers = others.map(|port| port.to_string()).chain([port.clone()]);
        let peers = peers.collect::<Vec<_>>().join(",");
        let mut twin = self.disks[node]
            .twin()?
            .with(["--peer-listen", &port])
            .with(["--peer-advertise", &port])
            .with(["--peers", &peers]);
        copy_files(copy.path(), &twin.data_dir())?;
        let ended = twin.must_not_start().await?;
        if !ended.log.contains("the data directory is a copy") {
            bail!("the copy ended with {:?}:\n{}", ended.code, ended.log);
        }
        self.all_run()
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

    /// Sets the minimum duration of each sync on a node's disk; zero for a fast disk.
    ///
    /// # Errors
    /// When the disks are not on volumes.
    pub fn slow_down(&self, node: usize, sync_takes: Duration) -> Result<()> {
        self.volume(node)?.slow_down(sync_takes);
        Ok(())
    }

    /// The volume with a node's disk.
    ///
    /// # Errors
    /// When the disks are not on volumes.
    pub fn volume(&self, node: usize) -> Result<&Volume> {
        let volume = self.volumes.get(node);
        volume.context("the disks are on no volumes")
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

    /// Moves the leadership for a queue's shard to another node, and waits until that node leads.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn transfer(&self, leader: usize, address: &str) -> Result<()> {
        let to = (leader + 1) % self.len();
        let (shard, node_id) = (self.shard_of(address).await?, self.id_of(to).await?);
        let control = self.broker(leader)?.control("")?;
        let asked = TransferLeaderRequest { shard, node_id };
        // The order is refused while the metadata shard elects a leader. It can be repeated.
        let mut refusal = None;
        let ordered = until("the transfer to be ordered", WHOLE_LIMIT, async || {
            refusal = control.transfer_leader(asked.clone()).await.err();
            Ok(refusal.is_none().then_some(()))
        });
        let ordered = ordered.await;
        ordered.with_context(|| format!("the last refusal: {refusal:?}"))?;
        let what = format!("node {to} to lead {address}");
        until(&what, WHOLE_LIMIT, async || {
            let leads = self.ask_leader(self.broker(to)?, address).await?;
            Ok((leads == Some(to)).then_some(()))
        })
        .await
    }

    async fn shard_of(&self, address: &str) -> Result<u32> {
        let broker = self.running.iter().flatten().next();
        let mut routing = routing(broker.context("none runs")?).await?;
        let addresses = vec![address.to_owned()];
        let located = routing.locate(LocateRequest { addresses }).await?;
        let located = located.into_inner().located;
        let shard = located.first().and_then(|found| found.shards.first());
        shard.copied().context("it lives nowhere")
    }

    async fn id_of(&self, node: usize) -> Result<String> {
        let mut routing = routing(self.broker(node)?).await?;
        Ok(routing
            .metadata(RoutingRequest {})
            .await?
            .into_inner()
            .node_id)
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

    /// Waits until a node has applied everything in every shard that the other nodes have applied
    /// by now.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn caught_up(&self, node: usize) -> Result<()> {
        let others = (0..self.len()).filter(|other| *other != node);
        let mut wanted = BTreeMap::new();
        for other in others {
            for (shard, index) in self.gauge(other, APPLIED).await? {
                let most = wanted.entry(shard).or_insert(index);
                *most = index.max(*most);
            }
        }
        let what = format!("node {node} to catch up");
        until(&what, WHOLE_LIMIT, async || {
            let applied = self.gauge(node, APPLIED).await?;
            let has = |(shard, index)| applied.get(shard).is_some_and(|has| has >= index);
            Ok(wanted.iter().all(has).then_some(()))
        })
        .await
    }

    /// Waits until every shard has a leader, and all its replicas vote and keep up. After the loss
    /// of a disk, the next one must not be lost before that.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn whole(&self) -> Result<()> {
        let is_whole = |shard: &Shard| {
            let mut members = shard.members.iter();
            let complete = members.all(|member| member.votes && member.active);
            complete && !shard.changing && !shard.leader.is_empty()
        };
        let mut left = Vec::new();
        let waited = until("all replicas of all shards", WHOLE_LIMIT, async || {
            let asked = self.running.iter().flatten().next();
            let control = asked.context("none runs")?.control("")?;
            // A node may not be able to answer for a moment.
            if let Ok(said) = control.shards().await {
                left = said.shards;
                left.retain(|shard| !is_whole(shard));
                return Ok(left.is_empty().then_some(()));
            }
            Ok(None)
        })
        .await;
        waited.with_context(|| format!("not whole: {left:?}"))
    }

    /// The node that leads the shard of a queue, or of a topic's first partition, according to any
    /// of the nodes.
    ///
    /// # Errors
    /// When there is no leader for too long.
    pub async fn leader_of(&self, address: &str) -> Result<usize> {
        let what = format!("a leader of {address}");
        until(&what, WHOLE_LIMIT, async || {
            let running = self.running.iter().flatten();
            for broker in running {
                // If this node does not know the leader, the next one may.
                if let Ok(Some(leader)) = self.ask_leader(broker, address).await {
                    return Ok(Some(leader));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until a node knows a queue or topic and its leader. A declaration reaches the other
    /// nodes with a short delay.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn knows(&self, node: usize, address: &str) -> Result<()> {
        let broker = self.broker(node)?;
        let what = format!("node {node} to know of {address}");
        until(&what, WHOLE_LIMIT, async || {
            let asked = self.ask_leader(broker, address).await;
            Ok(asked.ok().flatten().map(drop))
        })
        .await
    }

    async fn ask_leader(&self, broker: &Broker, address: &str) -> Result<Option<usize>> {
        let mut routing = routing(broker).await?;
        let addresses = vec![address.to_owned()];
        let located = routing.locate(LocateRequest { addresses }).await?;
        let located = located.into_inner().located;
        let shard = located.first().and_then(|found| found.shards.first());
        let state = routing.metadata(RoutingRequest {}).await?.into_inner();
        let leader = state.leaders.iter().find(|one| Some(&one.shard) == shard);
        let node = leader.and_then(|leader| {
            let mut nodes = state.nodes.iter();
            nodes.find(|node| node.node_id == leader.node_id)
        });
        let address = node.map(|node| node.client_address.as_str());
        Ok(self.running.iter().position(|broker| {
            let clients = broker.as_ref().map(|b| b.addresses().clients.to_string());
            clients.as_deref() == address && address.is_some()
        }))
    }

    /// Reads a metric without labels from a node; `None` if the node does not have it.
    ///
    /// # Errors
    /// When the node does not run, or does not answer.
    pub async fn figure(&self, node: usize, name: &str) -> Result<Option<u64>> {
        let page = self.metrics(node).await?;
        let start = format!("{name} ");
        let mut values = page.lines().filter_map(|line| line.strip_prefix(&start));
        Ok(values.next().and_then(whole))
    }

    /// Reads a metric of each shard from a node, by the number of the shard.
    async fn gauge(&self, node: usize, name: &str) -> Result<BTreeMap<u32, u64>> {
        let page = self.metrics(node).await?;
        let start = format!("{name}{{shard=\"");
        let values = page.lines().filter_map(|line| {
            let (shard, value) = line.strip_prefix(&start)?.split_once("\"} ")?;
            Some((shard.parse().ok()?, whole(value)?))
        });
        Ok(values.collect())
    }

    async fn metrics(&self, node: usize) -> Result<String> {
        let metrics = self.broker(node)?.addresses().metrics;
        let mut stream = TcpStream::connect(metrics).await?;
        let request = "GET /metrics HTTP/1.1\r\nHost: millrace\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        Ok(page)
    }
}

/// The integer part of a metric's value.
fn whole(value: &str) -> Option<u64> {
    let (whole, _) = value.split_once('.').unwrap_or((value, ""));
    whole.parse().ok()
}

async fn routing(broker: &Broker) -> Result<RoutingClient<Channel>> {
    let channel = Endpoint::from_shared(broker.url())?.connect().await?;
    Ok(RoutingClient::new(channel))
}

/// Copies the content of a directory to another one.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let (entry, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let to = to.join(name);
        if entry.is_dir() {
            copy_files(&entry, &to)?;
        } else {
            std::fs::copy(entry, to)?;
        }
    }
    Ok(())
}

async fn serving(node: usize, launch: Launch) -> Result<Broker> {
    let broker = launch.broker().await;
    broker.with_context(|| format!("node {node}"))
}
