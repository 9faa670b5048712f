//! Three brokers in mode `Enforce` with the web page and all protocols, and their users.

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use millrace_access::issuer::{AUDIENCE, ISSUER, TestKey};
use millrace_client::{Client, ClientOptions, Message, PublisherOptions};
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::{OverviewRequest, QueueStats};
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::Front;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::numbered::body;
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;
use serde_json::json;
use tempfile::TempDir;

use crate::fronts::amqp::Amqp;
use crate::fronts::kafka::Kafka;
use crate::fronts::sqs::Sqs;

/// Time limit for everything that must happen, on a busy machine.
pub(super) const LIMIT: Duration = Duration::from_secs(120);
pub(super) const NODES: usize = 3;

/// A ServiceAccount: its namespace and name.
pub(super) type Account = (&'static str, &'static str);
/// May do everything.
pub(super) const MANAGER: Account = ("operations", "manager");
/// Has the default rights in `shop`, and may manage its queues and groups.
const ON_CALL: Account = ("shop", "on-call");
/// Has the default rights in `shop`.
pub(super) const WORKER: Account = ("shop", "worker");
/// Has the default rights in `finance`.
const CLERK: Account = ("finance", "clerk");
pub(super) const ACCOUNTS: [Account; 4] = [MANAGER, ON_CALL, WORKER, CLERK];

/// The addresses of the brokers, which stay over restarts, and the users' tokens.
pub(super) struct Site {
    pub(super) grpc_urls: Vec<String>,
    pub(super) pages: Vec<SocketAddr>,
    pub(super) amqp: Vec<SocketAddr>,
    pub(super) kafka: Vec<SocketAddr>,
    pub(super) sqs: Vec<SocketAddr>,
    files: TempDir,
}

impl Site {
    /// Starts the brokers, and waits until each has the topology and answers for all shards.
    pub(super) async fn start(topology: &str, options: &[[&str; 2]]) -> Result<(Nodes, Self)> {
        let mut nodes = Nodes::new(NODES, topology, options).await?;
        let mut site = Self {
            grpc_urls: Vec::new(),
            pages: listen(&mut nodes, |node, address| {
                node.set(["--ui-listen", &address.to_string()]);
            })?,
            amqp: listen(&mut nodes, Amqp::listen)?,
            kafka: listen(&mut nodes, Kafka::listen)?,
            sqs: listen(&mut nodes, Sqs::listen)?,
            files: tempfile::tempdir()?,
        };
        let access = site.write_access_file()?;
        for node in 0..NODES {
            nodes.disk(node).set(["--auth", &access.to_string_lossy()]);
        }
        nodes.start_all().await?;
        let queues = topology.matches("kind: Queue").count() as u64;
        for node in 0..NODES {
            let url = nodes.broker(node)?.url();
            let admin = site.connect(MANAGER, ClientOptions::new(&url))?.admin();
            let mut last = None;
            let knows = until("a broker to know all queues", LIMIT, async || {
                let overview = last.insert(admin.overview(OverviewRequest::default()).await);
                let overview = overview.as_ref().ok();
                let whole = overview.filter(|it| it.queue_count == queues && it.totals.is_some());
                Ok(whole.map(drop))
            });
            let knows = knows.await;
            knows.with_context(|| format!("the last overview: {last:?}"))?;
            site.grpc_urls.push(url);
        }
        Ok((nodes, site))
    }

    fn write_access_file(&self) -> Result<PathBuf> {
        let (key, now) = (TestKey::elliptic("key"), UNIX_EPOCH.elapsed()?.as_secs());
        for account @ (namespace, name) in ACCOUNTS {
            fs::write(self.token_file(account), key.token(namespace, name, now))?;
        }
        let user = |(namespace, name): Account| format!("system:serviceaccount:{namespace}:{name}");
        let issuer = json!({"issuer": ISSUER, "keys": {"keys": [key.public()]}});
        let access = json!({
            "mode": "Enforce",
            "serviceAccounts": {"audiences": [AUDIENCE], "issuers": [issuer]},
            "managers": [user(MANAGER)],
            "rights": [{
                "users": [user(ON_CALL)],
                "verbs": ["manage"],
                "queues": ["shop/*"],
                "consumerGroups": ["shop/*"],
            }],
        });
        let file = self.access_file();
        fs::write(&file, access.to_string())?;
        Ok(file)
    }

    pub(super) fn access_file(&self) -> PathBuf {
        self.files.path().join("access.yaml")
    }

    pub(super) fn token_file(&self, (_, name): Account) -> PathBuf {
        self.files.path().join(name)
    }

    pub(super) fn client(&self, account: Account) -> Result<Client> {
        self.connect(account, ClientOptions::new(self.grpc_urls.join(",")))
    }

    fn connect(&self, account: Account, options: ClientOptions) -> Result<Client> {
        Ok(Client::connect(ClientOptions {
            token_file: Some(self.token_file(account)),
            ..options
        })?)
    }
}

/// Gives each node a port for a listener.
fn listen(nodes: &mut Nodes, listen: impl Fn(&mut Node, SocketAddr)) -> Result<Vec<SocketAddr>> {
    let open = |node| {
        let address = ports::free()?;
        listen(nodes.disk(node), address);
        Ok(address)
    };
    (0..NODES).map(open).collect()
}

pub(super) async fn publish_numbered(
    client: &Client,
    address: &str,
    numbers: Range<u64>,
) -> Result<()> {
    let publisher = client.publisher(address, PublisherOptions::default());
    let published = numbers.map(|number| {
        publisher.publish(Message {
            payload: body(number, 60).into(),
            ..Message::default()
        })
    });
    try_join_all(published).await?;
    Ok(())
}

/// Waits until the counts of a queue meet a condition, and returns them.
pub(super) async fn counts_until(
    client: &Client,
    address: &str,
    is_met: impl Fn(&QueueStats) -> bool,
) -> Result<QueueStats> {
    let mut last = None;
    let met = until(address, LIMIT, async || {
        last = match client.admin().describe(address).await {
            Ok(described) => described.summary.and_then(|summary| summary.stats),
            Err(error) if error.is_retryable() || error.is_unreachable() => None,
            Err(error) => return Err(error.into()),
        };
        Ok(match last {
            Some(Stats::Queue(counts)) if is_met(&counts) => Some(counts),
            _ => None,
        })
    });
    let met = met.await;
    met.with_context(|| format!("the last counts: {last:?}"))
}
