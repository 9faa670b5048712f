//! The cluster of a scenario: three nodes, their queues and access file, and a manager's client
//! that sees what is stored without the front under test.

use std::cell::RefCell;
use std::fs;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use millrace_access::issuer::{AUDIENCE, ISSUER, TestKey};
use millrace_client::{Client, ClientOptions};
use millrace_proto::v1::summary::Stats;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use super::actor::{Actor, Record};
use super::driver::{Connection, Front, Queue, QueueKind};
use super::service::Service;
use crate::ledger::{DeadLetters, Verdict};
use crate::nodes::Nodes;
use crate::wait::until;
use crate::{neighbour, ports};

/// Time limit for a scenario, and so for each of its steps, on a busy machine.
pub(super) const LIMIT: Duration = Duration::from_secs(180);
const NODES: usize = 3;

/// The namespace of the queues that the front under test uses.
pub const NAMESPACE: &str = "shop";
/// A lease that ends soon, so that messages that were lost with a client or node come back.
pub(super) const LEASE: Duration = Duration::from_secs(2);
/// A queue with short leases.
pub(super) const PLAIN: Queue = queue("orders", QueueKind::Plain);
/// The same with order by key.
pub(super) const ORDERED: Queue = queue("steps", QueueKind::Ordered);
/// A queue whose leases outlast the scenario, so that only consumers make a delivery fail.
pub const STRICT: Queue = queue("jobs", QueueKind::Plain);
/// Number of failures after which a message of [`STRICT`] is dead.
pub(super) const DELIVERIES_MAX: u32 = 3;

/// The queue of another team.
pub(super) const BYSTANDER: Queue = Queue {
    namespace: "office",
    ..queue("letters", QueueKind::Plain)
};

const fn queue(name: &'static str, kind: QueueKind) -> Queue {
    Queue {
        namespace: NAMESPACE,
        name,
        kind,
    }
}

/// Prepares the nodes. `strict` has further fields for the spec of [`STRICT`].
pub(super) async fn nodes<F: Front>(strict: Value, options: &[[&str; 2]]) -> Result<Nodes> {
    Nodes::new(NODES, &topology(F::EXCHANGE, strict), options).await
}

fn topology(exchange: Option<&str>, mut strict: Value) -> String {
    let backoff = json!({"initial": "0s", "max": "0s"});
    let short = json!({"ackDeadline": format!("{LEASE:?}"), "backoff": backoff});
    let long = json!({"ackDeadline": "1h", "backoff": backoff, "maxDeliveries": DELIVERIES_MAX});
    strict["delivery"] = long;
    let specs = [
        (PLAIN, json!({"delivery": short})),
        (ORDERED, json!({"delivery": short, "ordering": "Key"})),
        (STRICT, strict),
        (BYSTANDER, json!({"delivery": short})),
    ];
    let resource = |kind: &str, namespace: &str, name: &str, spec: Value| {
        let metadata = json!({"name": name, "namespace": namespace});
        let version = "millrace.dev/v1alpha1";
        json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}).to_string()
    };
    let queues = specs.map(|(queue, mut spec)| {
        // pika repeats a publish to a frozen broker after 130 s, beyond the default window.
        spec["dedup"] = json!({"window": format!("{LIMIT:?}")});
        if let Some(name) = exchange.filter(|_| queue != BYSTANDER) {
            let subject = format!("{}.#", queue.name);
            spec["bindings"] = json!([{"topic": {"name": name}, "subject": subject}]);
        }
        resource("Queue", queue.namespace, queue.name, spec)
    });
    let exchanges = exchange.into_iter().flat_map(|name| {
        [NAMESPACE, neighbour::NAMESPACE]
            .map(|namespace| resource("Topic", namespace, name, json!({"storage": "None"})))
    });
    let resources: Vec<String> = exchanges.chain(queues).collect();
    resources.join("\n---\n")
}

/// Runs a scenario on a new cluster with these fields in its access file.
pub(super) async fn run<F: Front>(
    access: Value,
    scenario: impl AsyncFnOnce(&mut Nodes, &Fixture<F>) -> Result<()>,
) -> Result<()> {
    run_on(nodes::<F>(json!({}), &[]).await?, access, scenario).await
}

/// As [`run`], on nodes that have not started yet.
pub(super) async fn run_on<F: Front>(
    mut nodes: Nodes,
    access: Value,
    scenario: impl AsyncFnOnce(&mut Nodes, &Fixture<F>) -> Result<()>,
) -> Result<()> {
    let fixture = Fixture::start(&mut nodes, access).await?;
    fixture.tell("the cluster serves");
    let result = timeout(LIMIT, scenario(&mut nodes, &fixture)).await;
    let result = result.context("the scenario does not end").flatten();
    let result = result.and_then(|()| nodes.all_run());
    if result.is_err() {
        let verdict = fixture.record.borrow().ledger.verdict();
        eprintln!("so far: {}\n{}", verdict.line(), verdict.details());
    }
    result
}

/// Everything of a scenario's cluster but its processes.
pub(super) struct Fixture<F> {
    pub(super) service: Service,
    /// The front's address at each node, which stays over restarts.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) grpc_urls: String,
    record: Rc<RefCell<Record>>,
    manager: Client,
    key: TestKey,
    files: TempDir,
    began: Instant,
    front: PhantomData<F>,
}

impl<F: Front> Fixture<F> {
    async fn start(nodes: &mut Nodes, mut access: Value) -> Result<Self> {
        let began = Instant::now();
        let (files, key) = (tempfile::tempdir()?, TestKey::elliptic("key"));
        let issuer = json!({"issuer": ISSUER, "keys": {"keys": [key.public()]}});
        access["serviceAccounts"] = json!({"audiences": [AUDIENCE], "issuers": [issuer]});
        access["managers"] = json!(["system:serviceaccount:operations:worker"]);
        let file = files.path().join("access.yaml");
        fs::write(&file, access.to_string())?;

        let mut addresses = Vec::new();
        for node in 0..NODES {
            let (disk, address) = (nodes.disk(node), ports::free()?);
            disk.set(["--auth", file.to_str().context("the path is no text")?]);
            F::listen(disk, address);
            addresses.push(address);
        }
        nodes.start_all().await?;

        let token_file = token_file(&files, &key, "operations")?;
        let manager = |url: String| {
            Client::connect(ClientOptions {
                token_file: Some(token_file.clone()),
                ..ClientOptions::new(url).no_direct()
            })
        };
        let mut urls = Vec::new();
        for node in 0..NODES {
            let url = nodes.broker(node)?.url();
            // A declaration reaches each node with a short delay.
            for queue in [PLAIN, ORDERED, STRICT] {
                knows(&manager(url.clone())?, queue).await?;
            }
            urls.push(url);
        }

        let mut record = Record::default();
        record.ledger.expect_order(&ORDERED.address());
        let rule = DeadLetters {
            to: STRICT.dead().address(),
            deliveries_max: DELIVERIES_MAX,
        };
        record.ledger.expect_dead_letters(&STRICT.address(), rule);
        Ok(Self {
            service: Service::start(addresses.clone()).await?,
            addresses,
            grpc_urls: urls.join(","),
            record: Rc::new(RefCell::new(record)),
            manager: manager(urls.join(","))?,
            key,
            files,
            began,
            front: PhantomData,
        })
    }

    /// Prints that a step is done, so that the output of a failure shows how far it has come.
    pub(super) fn tell(&self, step: &str) {
        println!("{:.1?}: {step}", self.began.elapsed());
    }

    /// Starts a client that does not log in.
    pub(super) async fn client(&self, queue: Queue) -> Result<Actor<F::Driver>> {
        self.connect(queue, None).await
    }

    /// Starts a client that logs in as a ServiceAccount of a namespace.
    pub(super) async fn account(&self, queue: Queue, namespace: &str) -> Result<Actor<F::Driver>> {
        let token_file = token_file(&self.files, &self.key, namespace)?;
        self.connect(queue, Some(token_file)).await
    }

    /// The token of a ServiceAccount of a namespace.
    pub(super) fn token(&self, namespace: &str) -> Result<String> {
        let file = token_file(&self.files, &self.key, namespace)?;
        Ok(fs::read_to_string(file)?)
    }

    async fn connect(&self, queue: Queue, token_file: Option<PathBuf>) -> Result<Actor<F::Driver>> {
        let connection = Connection {
            nodes: self.addresses.clone(),
            service: self.service.address(),
            grpc_urls: self.grpc_urls.clone(),
            token_file,
        };
        let driver = F::connect(&connection).await?;
        Ok(Actor::new(driver, F::HABITS, queue, &self.record))
    }

    /// Number of messages in a queue that are not settled.
    pub(super) async fn stored(&self, queue: Queue) -> Result<u64> {
        let address = queue.address();
        until("the counts of a queue", LIMIT, async || {
            let summary = match self.manager.admin().describe(&address).await {
                Ok(described) => described.summary,
                Err(error) if error.is_retryable() => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let Some(Stats::Queue(it)) = summary.and_then(|summary| summary.stats) else {
                bail!("{address} has no counts");
            };
            Ok(Some(it.ready + it.in_flight + it.delayed + it.dying))
        })
        .await
    }

    /// Lets a client take and accept messages until its queue is empty.
    pub(super) async fn drain(&self, consumer: &mut Actor<F::Driver>) -> Result<()> {
        while self.stored(consumer.queue).await? > 0 {
            let held = consumer.take().await?;
            consumer.accept(&held).await?;
        }
        Ok(())
    }

    /// Checks the ledger, and that no queue has a message left.
    pub(super) async fn judge(&self) -> Result<Verdict> {
        let verdict = self.record.borrow().ledger.verdict().good()?;
        for queue in [PLAIN, ORDERED, STRICT] {
            for queue in [queue, queue.dead()] {
                let left = self.stored(queue).await?;
                ensure!(left == 0, "{} has {left} messages", queue.address());
            }
        }
        self.tell(&format!("{}\n{}", verdict.line(), verdict.details()));
        Ok(verdict)
    }
}

/// Writes a token for the ServiceAccount `worker` of a namespace.
fn token_file(files: &TempDir, key: &TestKey, namespace: &str) -> Result<PathBuf> {
    let path = files.path().join(namespace);
    if !path.exists() {
        let now = UNIX_EPOCH.elapsed()?.as_secs();
        fs::write(&path, key.token(namespace, "worker", now))?;
    }
    Ok(path)
}

async fn knows(node: &Client, queue: Queue) -> Result<()> {
    let mut refusal = None;
    let known = until("a node to know a queue", LIMIT, async || {
        refusal = node.admin().describe(&queue.address()).await.err();
        Ok(refusal.is_none().then_some(()))
    });
    let known = known.await;
    known.with_context(|| format!("the last refusal: {refusal:?}"))
}
