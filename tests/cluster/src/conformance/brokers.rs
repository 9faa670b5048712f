//! The brokers of a scenario, and the faults of the broker that leads the queue `work`. Clients get
//! the address of this broker first, so that the faults affect their connections.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use millrace_test_kit::nodes::Nodes;
use tokio::time::timeout;

use super::proxy::ResettingProxy;
use super::scenario::{Servers, Step};

/// The queue whose leader gets the faults.
pub(super) const WORK: &str = "queue/default/work";

/// A cluster. At most one of its brokers has a fault at a time.
#[derive(Debug)]
pub(super) struct Brokers {
    nodes: Nodes,
    /// Index of the broker that has a fault.
    victim: Option<usize>,
    proxies: Vec<ResettingProxy>,
}

impl Brokers {
    pub(super) async fn start(count: usize, topology: &str) -> Result<Self> {
        let mut nodes = Nodes::new(count, topology, &[]).await?;
        nodes.start_all().await?;
        for node in 0..count {
            nodes.knows(node, WORK).await?;
        }
        Ok(Self {
            nodes,
            victim: None,
            proxies: Vec::new(),
        })
    }

    /// Client addresses for drivers.
    pub(super) async fn servers(&mut self, which: Servers) -> Result<String> {
        let leader = self.nodes.leader_of(WORK).await?;
        if which == Servers::Follower {
            return Ok(self.nodes.broker(self.after(leader))?.url());
        }
        if which == Servers::Proxy {
            let proxy = ResettingProxy::start(&self.nodes.broker(leader)?.url()).await?;
            let url = proxy.url.clone();
            self.proxies.push(proxy);
            return Ok(url);
        }
        let order = (0..self.nodes.len()).map(|n| (leader + n) % self.nodes.len());
        let running = order.filter_map(|node| self.nodes.broker(node).ok());
        let urls: Vec<String> = running
            .map(millrace_test_kit::broker::Broker::url)
            .collect();
        Ok(urls.join(","))
    }

    /// Creates a client for the harness itself.
    pub(super) fn client(&self) -> Result<millrace_client::Client> {
        self.nodes.client(0)
    }

    /// Executes a step that affects brokers. Ignores other steps.
    pub(super) async fn hit(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Kill => {
                let leader = self.leader().await?;
                self.nodes.kill(leader);
            }
            Step::Drain(limit) => {
                let leader = self.leader().await?;
                self.drain(leader, *limit).await?;
            }
            Step::Start => {
                let victim = self.recovered()?;
                self.nodes.start(victim).await?;
            }
            Step::Pause => {
                let leader = self.leader().await?;
                self.nodes.pause(leader)?;
            }
            Step::PauseFollower => {
                let leader = self.leader().await?;
                let follower = self.after(leader);
                self.victim = Some(follower);
                self.nodes.pause(follower)?;
            }
            Step::Resume => {
                let victim = self.recovered()?;
                self.nodes.resume(victim)?;
            }
            Step::Cut => {
                let leader = self.leader().await?;
                for other in (0..self.nodes.len()).filter(|other| *other != leader) {
                    self.nodes.wires().cut(leader, other);
                    self.nodes.wires().cut(other, leader);
                }
            }
            Step::Heal => {
                self.recovered()?;
                self.nodes.wires().heal();
            }
            Step::Transfer => {
                let leader = self.nodes.leader_of(WORK).await?;
                self.nodes.transfer(leader, WORK).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The node after this one. After the leader, it is a follower.
    fn after(&self, node: usize) -> usize {
        (node + 1) % self.nodes.len()
    }

    async fn leader(&mut self) -> Result<usize> {
        if self.victim.is_some() {
            bail!("one broker is away already");
        }
        let leader = self.nodes.leader_of(WORK).await?;
        self.victim = Some(leader);
        Ok(leader)
    }

    fn recovered(&mut self) -> Result<usize> {
        self.victim
            .take()
            .context("nothing has happened to a broker")
    }

    async fn drain(&mut self, node: usize, limit: Duration) -> Result<()> {
        match timeout(limit, self.nodes.stop(node)).await {
            Ok(stopped) => stopped,
            Err(_) => bail!("a broker that drains waited for its clients for more than {limit:?}"),
        }
    }

    /// Copies the logs of the brokers to a folder.
    pub(super) fn keep_logs(&mut self, folder: &Path) -> Result<()> {
        for node in 0..self.nodes.len() {
            for (start, log) in (1..).zip(self.nodes.disk(node).log_files()) {
                std::fs::copy(log, folder.join(format!("broker-{node}.{start}.log")))?;
            }
        }
        Ok(())
    }
}
