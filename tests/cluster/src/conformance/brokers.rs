//! The brokers of a scenario, and the faults of the broker that leads the queue `work`. Clients get
//! the address of this broker first, so that the faults affect their connections.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{Client, ClientOptions, Code};
use millrace_test_kit::broker::Broker;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::certificates::Certificates;
use super::forward_proxy;
use super::proxy::ResettingProxy;
use super::scenario::{Scenario, Servers, Step};

/// The queue whose leader gets the faults.
pub(super) const WORK: &str = "queue/default/work";
/// Time limit until a broker that serves knows its queues.
const DECLARED_LIMIT: Duration = Duration::from_secs(60);

/// A cluster. At most one of its brokers has a fault at a time.
pub(super) struct Brokers {
    nodes: Nodes,
    /// Index of the broker that has a fault.
    victim: Option<usize>,
    proxies: Vec<ResettingProxy>,
    forward_proxies: JoinSet<()>,
    certificates: Option<Certificates>,
}

impl Brokers {
    pub(super) async fn start(scenario: &Scenario, topology: &str) -> Result<Self> {
        let certificates = scenario.tls.map(Certificates::new).transpose()?;
        let mut nodes = Nodes::new(scenario.nodes, topology, &[]).await?;
        for (name, value) in certificates.iter().flat_map(Certificates::broker_options) {
            for node in 0..nodes.len() {
                nodes.disk(node).set([name, value.as_str()]);
            }
        }
        nodes.start_all().await?;
        let brokers = Self {
            nodes,
            victim: None,
            proxies: Vec::new(),
            forward_proxies: JoinSet::new(),
            certificates,
        };
        brokers.declared().await?;
        Ok(brokers)
    }

    /// Waits until all brokers know the queue `work`. One that enforces rights must refuse a client
    /// without credentials, or the scenario would pass without a certificate.
    async fn declared(&self) -> Result<()> {
        if self.token_file().is_none() {
            for node in 0..self.nodes.len() {
                self.nodes.knows(node, WORK).await?;
            }
            return Ok(());
        }
        let admin = self.client()?.admin();
        let is_known = async || Ok(admin.describe(WORK).await.ok());
        until("the queue `work`", DECLARED_LIMIT, is_known).await?;
        let refusal = self.nodes.client(0)?.admin().describe(WORK).await.err();
        let is_refused = refusal.is_some_and(|error| error.code == Code::Unauthenticated);
        ensure!(is_refused, "the broker does not ask for credentials");
        Ok(())
    }

    /// The environment variables that lead a driver to the brokers.
    pub(super) async fn variables(
        &mut self,
        which: Servers,
    ) -> Result<Vec<(&'static str, String)>> {
        let (scheme, mut variables) = match &self.certificates {
            Some(certificates) => ("https://", certificates.driver_variables()),
            None => ("http://", Vec::new()),
        };
        let leader = self.find_leader().await?;
        let urls = match which {
            Servers::All => {
                let order = (0..self.nodes.len()).map(|n| (leader + n) % self.nodes.len());
                let running = order.filter_map(|node| self.nodes.broker(node).ok());
                let urls: Vec<String> = running.map(Broker::url).collect();
                urls.join(",")
            }
            Servers::Follower => self.nodes.broker(self.after(leader))?.url(),
            Servers::Proxy => {
                let proxy = ResettingProxy::start(&self.nodes.broker(leader)?.url()).await?;
                let url = proxy.url.clone();
                self.proxies.push(proxy);
                url
            }
            Servers::ForwardProxy => {
                let broker = self.nodes.broker(leader)?.addresses().clients;
                let proxy = forward_proxy::start(broker, &mut self.forward_proxies).await?;
                variables.push(("MILLRACE_PROXY", proxy));
                format!("http://{}:{}", forward_proxy::HOST, forward_proxy::PORT)
            }
        };
        variables.push(("MILLRACE_SERVER", urls.replace("http://", scheme)));
        Ok(variables)
    }

    /// Creates a client for the harness itself, without TLS.
    pub(super) fn client(&self) -> Result<Client> {
        let mut options = ClientOptions::new(self.nodes.client(0)?.url());
        options.token_file = self.token_file();
        Ok(Client::connect(options)?)
    }

    fn token_file(&self) -> Option<PathBuf> {
        self.certificates.as_ref()?.token_file()
    }

    fn certificates(&self) -> Result<&Certificates> {
        let certificates = self.certificates.as_ref();
        certificates.context("the scenario has no TLS")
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
            Step::RestartAll => {
                for node in 0..self.nodes.len() {
                    self.nodes.stop(node).await?;
                    self.nodes.start(node).await?;
                    self.nodes.whole().await?;
                }
            }
            Step::NewAuthority => self.certificates()?.change_authority()?,
            Step::NewCertificate(life) => self.certificates()?.issue(*life)?,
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
        let leader = self.find_leader().await?;
        self.victim = Some(leader);
        Ok(leader)
    }

    async fn find_leader(&self) -> Result<usize> {
        // A broker that enforces rights is alone, and tells strangers nothing.
        if self.token_file().is_some() {
            return Ok(0);
        }
        self.nodes.leader_of(WORK).await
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
