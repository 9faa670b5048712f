//! Measures what it costs that brokers check their clients: for a message on an open stream, for a
//! login, and when all clients return at once. Each client has a token of its own, signed with
//! RS256 as those of Kubernetes are.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millrace_access::Moment;
use millrace_access::issuer::{AUDIENCE, ISSUER, TestKey};
use millrace_client::{Client, ClientOptions, Publisher, PublisherOptions};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::ports;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{defaults, queue_address, queues_yaml};
use crate::broker::{self, Served};
use crate::load::closed::{Closed, Plan};
use crate::load::message;
use crate::options::Options;
use crate::report::{Figure, Report, quantile};

/// Number of publishers that wait for each acknowledgement, and of logins under way.
const AT_ONCE: usize = 64;
/// Size of each message. It is small, so that the cost of a check would show.
const PAYLOAD_BYTES: u64 = 100;
/// Number of brokers to which the clients return. One has places for 4096 connections only.
const BROKERS: usize = 3;
/// Time limit until a client is back.
const BACK_LIMIT: Duration = Duration::from_secs(120);

/// Options of the scenario.
#[derive(clap::Args, Clone, Debug)]
pub struct AccessArgs {
    /// Number of clients that log in, and that return at once
    #[arg(long, value_name = "N", default_value_t = 5_000)]
    clients: u64,
    /// Number of measurements of messages in each mode; the modes take turns
    #[arg(long, value_name = "N", default_value_t = 5)]
    passes: u64,
    /// Duration of each of these measurements
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    seconds: u64,
}
defaults!(AccessArgs);

/// The files of an issuer: an access file for each mode, and tokens.
pub(super) struct Identities {
    dir: TempDir,
    /// A file for each client.
    pub(super) tokens: Vec<PathBuf>,
    /// A token that another key with the same id has signed.
    forged: PathBuf,
}

impl Identities {
    pub(super) fn new(clients: u64) -> Result<Self> {
        let (dir, key) = (tempfile::tempdir()?, TestKey::rsa("key"));
        for mode in ["Open", "Enforce"] {
            let issuer = json!({ "issuer": ISSUER, "keys": { "keys": [key.public()] } });
            let accounts = json!({ "audiences": [AUDIENCE], "issuers": [issuer] });
            let groups = ["system:serviceaccounts"];
            let right = json!({ "groups": groups, "verbs": ["browse"], "queues": ["*/*"] });
            let file = json!({ "mode": mode, "serviceAccounts": accounts, "rights": [right] });
            fs::write(dir.path().join(mode), file.to_string())?;
        }
        let write = |key: &TestKey, name: &str| {
            let path = dir.path().join(name);
            fs::write(&path, key.token("default", name, Moment::now().wall)).map(|()| path)
        };
        let tokens = (0..clients).map(|n| write(&key, &format!("client-{n}")));
        let tokens = tokens.collect::<Result<_, _>>()?;
        let forged = write(&TestKey::rsa("key"), "forged")?;
        Ok(Self {
            dir,
            tokens,
            forged,
        })
    }

    /// A node with the queue `q` that checks clients in this mode.
    fn node(&self, options: &Options, mode: &str) -> Result<Node> {
        let node = broker::new_node(options, &queues_yaml(&["q".to_owned()]))?;
        Ok(node.with(["--auth", &self.access_file(mode)]))
    }

    pub(super) fn access_file(&self, mode: &str) -> String {
        self.dir.path().join(mode).to_string_lossy().into_owned()
    }
}

/// Clients that show a token, and use the first of these brokers that answers.
pub(super) struct WithToken(pub(super) String, pub(super) PathBuf);

impl Served for WithToken {
    fn client(&self) -> Result<Client> {
        Ok(Client::connect(ClientOptions {
            token_file: Some(self.1.clone()),
            ..ClientOptions::new(&self.0).no_direct()
        })?)
    }
}

pub(super) async fn run(options: &Options, args: &AccessArgs, report: &mut Report) -> Result<()> {
    options.check_room(4 << 30)?;
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let identities = Identities::new(options.scaled(args.clients))?;
    report.setting("clients", identities.tokens.len());
    let time = options.scaled_time(Duration::from_secs(args.seconds));
    let mut costs = [("Open", Vec::new()), ("Enforce", Vec::new())];
    for _ in 0..options.scaled(args.passes) {
        for (mode, costs) in &mut costs {
            let node = identities.node(options, mode)?;
            costs.push(message_cost(node, &identities, time).await?);
        }
    }
    for (mode, mut costs) in costs {
        costs.sort();
        for (what, part) in [("least", 0.0), ("p50", 0.5), ("most", 1.0)] {
            let name = format!("{}_cpu_per_message_{what}", mode.to_lowercase());
            report.push(Figure::time(name, quantile(&costs, part)));
        }
    }
    logins(options, &identities, report).await?;
    all_at_once(options, &identities, report).await
}

/// The broker's processor time for a message that is published alone, delivered and settled.
async fn message_cost(mut node: Node, identities: &Identities, time: Duration) -> Result<Duration> {
    let broker = node.start().await?;
    let plan = Plan {
        addresses: vec![queue_address("q")],
        publishers: AT_ONCE,
        payload_bytes: PAYLOAD_BYTES,
        consumed: true,
    };
    let served = WithToken(broker.url(), identities.tokens[0].clone());
    let mut load = Closed::start(&served, &plan).await?;
    let before = broker::usage(&broker)?.cpu;
    let messages = load.watch(time).await?.len().max(1);
    let used = broker::usage(&broker)?.cpu.saturating_sub(before);
    load.end().await?;
    Ok(used / u32::try_from(messages)?)
}

/// Each client connects, makes one call, and goes.
async fn logins(options: &Options, identities: &Identities, report: &mut Report) -> Result<()> {
    let mut open = identities.node(options, "Open")?;
    let mut enforcing = identities.node(options, "Enforce")?;
    let (open, enforcing) = (open.start().await?, enforcing.start().await?);
    let forged = vec![identities.forged.clone(); identities.tokens.len()];
    for (name, broker, tokens) in [
        ("unchecked", &open, &identities.tokens),
        ("new_token", &enforcing, &identities.tokens),
        ("known_token", &enforcing, &identities.tokens),
        ("forged_token", &enforcing, &forged),
    ] {
        let (before, began) = (broker::usage(broker)?.cpu, Instant::now());
        let calls = stream::iter(tokens).map(async |token: &PathBuf| {
            let client = WithToken(broker.url(), token.clone()).client()?;
            let answer = client.admin().describe(&queue_address("q")).await;
            let is_forged = *token == identities.forged;
            ensure!(answer.is_err() == is_forged, "{name}: {answer:?}");
            Ok(())
        });
        calls.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        let rate = tokens.len() as f64 / began.elapsed().as_secs_f64();
        report.push(Figure::rate(format!("logins_{name}"), rate));
        let used = broker::usage(broker)?.cpu.saturating_sub(before);
        let each = used / u32::try_from(tokens.len())?;
        report.push(Figure::time(format!("cpu_per_login_{name}"), each));
    }
    Ok(())
}

/// Kills all brokers and starts them again. They have forgotten all tokens, and each client has a
/// message to publish.
async fn all_at_once(options: &Options, ids: &Identities, report: &mut Report) -> Result<()> {
    let peers = (0..BROKERS).map(|_| Ok(ports::free()?.to_string()));
    let peers: Vec<String> = peers.collect::<Result<_>>()?;
    let mut nodes = Vec::new();
    for peer in &peers {
        let node = ids.node(options, "Enforce")?.with(["--peer-listen", peer]);
        nodes.push(node.with(["--peers", &peers.join(",")]));
    }
    let brokers = try_join_all(nodes.iter_mut().map(Node::start)).await?;
    let mut urls: Vec<String> = brokers.iter().map(Broker::url).collect();
    let mut publishers = Vec::new();
    for token in &ids.tokens {
        urls.rotate_left(1);
        let client = WithToken(urls.join(","), token.clone()).client()?;
        let patient = PublisherOptions {
            give_up_after: Some(BACK_LIMIT),
            ..PublisherOptions::default()
        };
        publishers.push(client.publisher(queue_address("q"), patient));
    }
    publish_each(&publishers).await?;

    brokers.into_iter().for_each(Broker::kill);
    let began = Instant::now();
    let starting = async {
        let brokers = try_join_all(nodes.iter_mut().map(Node::start)).await?;
        Ok((brokers, began.elapsed()))
    };
    let ((brokers, ready), back) = tokio::try_join!(starting, publish_each(&publishers))?;
    report.push(Figure::time("brokers_ready", ready));
    report.push(Figure::time("half_back", quantile(&back, 0.5)));
    report.push(Figure::time("all_back", quantile(&back, 1.0)));
    let mut peak = 0;
    for broker in &brokers {
        peak = peak.max(broker::usage(broker)?.rss_bytes_peak);
    }
    report.push(Figure::bytes("rss_peak", peak));
    Ok(())
}

/// Lets all publishers send a message at once. Returns the sorted times until the acknowledgements.
async fn publish_each(publishers: &[Publisher]) -> Result<Vec<Duration>> {
    let (mut publishing, began) = (JoinSet::new(), Instant::now());
    for publisher in publishers {
        let publisher = publisher.clone();
        publishing.spawn(async move {
            let published = publisher.publish(message(PAYLOAD_BYTES)).await;
            published.map(|_| began.elapsed())
        });
    }
    let times: Result<Vec<_>, _> = publishing.join_all().await.into_iter().collect();
    let mut times = times.context("a client is not served")?;
    times.sort();
    Ok(times)
}
