//! Real clients of every protocol across a restore, of a backup or of volume snapshots. Some stay
//! running and hold messages that the restore loses. Others return when retention has removed all
//! that they had read.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::FutureExt as _;
use futures::future::try_join_all;
use millrace_client::{Client, Position, ReadOptions};
use millrace_proto::v1::TrimRequest;
use millrace_proto::v1::trim_request::Extent;
use millrace_test_kit::broker::Launch;
use millrace_test_kit::fronts::{
    Connection, Driver, Front, NAMESPACE, Outgoing, Queue, QueueKind, Receipt, Service, Subprocess,
};
use millrace_test_kit::ledger::Outcome;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::Barrier;
use tokio::time::timeout;

use super::place::Place;
use super::traffic::LIMIT;
use crate::fronts::amqp::Amqp;
use crate::fronts::grpc::Grpc;
use crate::fronts::kafka::{Kafka, python};
use crate::fronts::mqtt::client::{Client as Device, Session};
use crate::fronts::mqtt::{Mqtt, Paho};
use crate::fronts::sqs::Sqs;
use crate::given;

const TOPIC: &str = "topic/shop/events";
/// It has one replica, which goes on from an old disk without an order.
const SCRATCH: &str = "queue/shop/scratch";
const QUEUES: [&str; 5] = ["grpc", "amqp", "sqs", "mqtt", "kafka"];

#[derive(Clone, Copy)]
enum Source {
    Backup,
    Snapshots,
}

/// Lets all clients wait while the cluster is copied, and again while it is restored.
struct Steps(Barrier);

impl Steps {
    async fn pause(&self) {
        self.0.wait().await;
        self.0.wait().await;
    }

    async fn during_pause<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.0.wait().await;
        let done = work.await?;
        self.0.wait().await;
        Ok(done)
    }
}

fn topology() -> String {
    let resource = |kind: &str, name: &str, spec: Value| {
        let metadata = json!({"name": name, "namespace": NAMESPACE});
        let version = "millrace.dev/v1alpha1";
        json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}).to_string()
    };
    let queues = QUEUES.map(|name| {
        let binding = json!({"topic": {"name": "devices"}, "subject": format!("{name}.#")});
        let delivery = json!({"ackDeadline": "2s", "maxDeliveries": 100});
        resource(
            "Queue",
            name,
            json!({"bindings": [binding], "delivery": delivery}),
        )
    });
    let others = [
        resource("Topic", "devices", json!({"storage": "None"})),
        resource("Topic", "events", json!({"partitions": 1})),
        resource("Queue", "scratch", json!({"replication": 1})),
    ];
    [&others[..], &queues].concat().join("\n---\n")
}

/// The addresses of one protocol, which stay over the restore.
struct Listeners {
    nodes: Vec<SocketAddr>,
    service: Service,
}

impl Listeners {
    async fn of<F: Front>(cluster: &mut Nodes) -> Result<Self> {
        let mut nodes = Vec::new();
        for node in 0..cluster.len() {
            nodes.push(ports::free()?);
            F::listen(cluster.disk(node), nodes[node]);
        }
        let service = Service::start(nodes.clone()).await?;
        Ok(Self { nodes, service })
    }

    fn connection(&self, grpc: &Self) -> Connection {
        let urls = Vec::from_iter(grpc.nodes.iter().map(|it| format!("http://{it}")));
        Connection {
            nodes: self.nodes.clone(),
            service: self.service.address(),
            grpc_urls: urls.join(","),
            token_file: None,
        }
    }
}

/// A client of one queue, which notes what each offset and id has stood for.
struct Worker<D> {
    driver: D,
    queue: Queue,
    names: BTreeMap<String, String>,
}

impl<D: Driver> Worker<D> {
    async fn publish(&mut self, number: u64, body: &str) -> Result<()> {
        let (key, body) = ("key".into(), body.into());
        let message = [Outgoing { number, key, body }];
        let answer = self.driver.publish(self.queue, &message).await?.remove(0);
        ensure!(answer.outcome == Outcome::Acknowledged, "{answer:?}");
        Ok(())
    }

    /// Takes messages until it has had these, and returns their receipts.
    async fn hold(&mut self, bodies: &[&str]) -> Result<Vec<Receipt>> {
        let (mut held, what) = (
            BTreeMap::new(),
            format!("{bodies:?} in {}", self.queue.name),
        );
        until(&what, LIMIT / 2, async || {
            let taken = self.driver.take(self.queue, 10).await?;
            for it in taken.map_err(|refusal| anyhow!("{what}: {refusal}"))? {
                for name in it
                    .offset
                    .map(|it| it.to_string())
                    .into_iter()
                    .chain(it.copy)
                {
                    let first = self.names.entry(name).or_insert_with(|| it.body.clone());
                    ensure!(*first == it.body, "{} has the id of {first}", it.body);
                }
                held.insert(it.body, it.receipt);
            }
            Ok(bodies.iter().map(|it| held.get(*it).cloned()).collect())
        })
        .await
    }
}

async fn work<F: Front>(name: &'static str, connection: Connection, steps: &Steps) -> Result<()> {
    let (namespace, kind) = (NAMESPACE, QueueKind::Plain);
    let mut worker = Worker {
        driver: F::connect(&connection).await?,
        queue: Queue {
            namespace,
            name,
            kind,
        },
        names: BTreeMap::new(),
    };
    worker.publish(0, "old").await?;
    steps.pause().await;
    worker.publish(1, "lost").await?;
    let lost = worker.hold(&["lost"]).await?;
    steps.pause().await;
    worker.publish(2, "new").await.context(name)?;
    worker.driver.accept(&lost).await.context(name)?;
    worker.hold(&["old", "new"]).await?;

    let returned = F::connect(&connection).await?;
    std::mem::replace(&mut worker.driver, returned)
        .die()
        .await?;
    // The dedup id of the lost message must not suppress its repetition.
    worker.publish(1, "again").await?;
    worker.hold(&["again"]).await.map(drop)
}

/// Kafka's groups, and a reader that saves its offset.
async fn read(client: &Client, kafka: &[SocketAddr], steps: &Steps) -> Result<()> {
    let mut groups = Subprocess::start(python("python/kafka_readers.py", kafka).await?)?;
    let mut reads = async |group: &str, until: &str| {
        let command = json!({"group": group, "until": until, "leaves": group == "returning"});
        ensure!(groups.ask::<bool>(command).await?, "{group} misses {until}");
        Ok(())
    };
    given::publish(client, TOPIC, "old").await?;
    reads("running", "old").await?;
    reads("returning", "old").await?;
    steps.pause().await;
    let saved = given::publish(client, TOPIC, "lost").await? + 1;
    let scratch = given::publish(client, SCRATCH, "lost").await?;
    reads("running", "lost").await?;
    steps.pause().await;
    ensure!(given::publish(client, SCRATCH, "new").await? > scratch);
    let new = given::publish(client, TOPIC, "new").await?;
    reads("running", "new").await?;

    let trim = TrimRequest {
        address: TOPIC.into(),
        partition: 0,
        extent: Some(Extent::Before(new)),
    };
    client.admin().trim(trim).await?;
    reads("returning", "new").await?;
    let options = ReadOptions {
        partition: 0,
        from: Position::Offset(saved),
        messages_max: 10,
        bytes_max: 1 << 20,
    };
    ensure!(client.reader(TOPIC).read(options).await?.messages.len() == 1);
    Ok(())
}

/// A persistent session of MQTT.
async fn subscribe(address: SocketAddr, steps: &Steps) -> Result<()> {
    let mut device = Device::<Paho>::connect(address, Session::Lasting, None).await?;
    device.subscribe("mqtt/#", 1).await?;
    for body in ["lost", "new"] {
        steps.pause().await;
        until(&format!("{body} in the session"), LIMIT / 2, async || {
            Ok(device.take().await?.into_iter().find(|it| it == body))
        })
        .await?;
    }
    Ok(())
}

async fn go_back_to_backup(nodes: &mut Nodes, steps: &Steps) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let place = Place::of_directory(directory.path());
    let backup = steps
        .during_pause(place.back_up(nodes.broker(0)?, ""))
        .await?;
    let restoring = async {
        for node in 0..nodes.len() {
            nodes.kill(node);
            nodes.wipe(node)?;
            place.restore_on(nodes.disk(node), &backup.name);
        }
        nodes.start_all().await
    };
    steps.during_pause(restoring).await
}

async fn go_back_to_snapshots(nodes: &mut Nodes, steps: &Steps) -> Result<()> {
    let all = 0..nodes.len();
    let copying = async { all.clone().map(|node| nodes.copy(node)).collect() };
    let copies: Vec<TempDir> = steps.during_pause(copying).await?;
    let restoring = async {
        for node in all.clone() {
            nodes.kill(node);
            nodes.restore(node, &copies[node])?;
            nodes.disk(node).set(["--volume-id", "restored"]);
        }
        if nodes.len() > 1 {
            let port = ports::free()?;
            nodes.disk(0).set(["--control-listen", &port.to_string()]);
            let launches: Vec<_> = all.map(|it| nodes.launch(it)).collect::<Result<_>>()?;
            until("all brokers to ask for the order", LIMIT, async || {
                let mut logs = launches.iter().map(Launch::log);
                Ok(logs
                    .all(|it| it.contains("`millrace restore`"))
                    .then_some(()))
            })
            .await?;
            given::order(port, "restore").await?;
        }
        nodes.start_all().await
    };
    steps.during_pause(restoring).await
}

async fn miss_nothing_new(source: Source, brokers: usize) -> Result<()> {
    let options = [
        ["--shards", "2"],
        ["--journal-file-size", "1Mi"],
        ["--disk-reserve", "1Mi"],
        ["--volume-id", "first"],
    ];
    let nodes = &mut Nodes::new(brokers, &topology(), &options).await?;
    let grpc = Listeners::of::<Grpc>(nodes).await?;
    let amqp = Listeners::of::<Amqp>(nodes).await?;
    let sqs = Listeners::of::<Sqs>(nodes).await?;
    let mqtt = Listeners::of::<Mqtt<Paho>>(nodes).await?;
    let kafka = Listeners::of::<Kafka>(nodes).await?;
    nodes.start_all().await?;
    nodes.whole().await?;
    let (client, steps) = (nodes.client(0)?, &Steps(Barrier::new(QUEUES.len() + 3)));
    let all = [
        work::<Grpc>("grpc", grpc.connection(&grpc), steps).boxed_local(),
        work::<Amqp>("amqp", amqp.connection(&grpc), steps).boxed_local(),
        work::<Sqs>("sqs", sqs.connection(&grpc), steps).boxed_local(),
        work::<Mqtt<Paho>>("mqtt", mqtt.connection(&grpc), steps).boxed_local(),
        work::<Kafka>("kafka", kafka.connection(&grpc), steps).boxed_local(),
        read(&client, &kafka.nodes, steps).boxed_local(),
        subscribe(mqtt.service.address(), steps).boxed_local(),
        match source {
            Source::Backup => go_back_to_backup(nodes, steps).boxed_local(),
            Source::Snapshots => go_back_to_snapshots(nodes, steps).boxed_local(),
        },
    ];
    timeout(LIMIT * 2, try_join_all(all)).await?.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_misses_anything_new_after_a_backup_of_one_broker() -> Result<()> {
    miss_nothing_new(Source::Backup, 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_misses_anything_new_after_a_backup_of_three_brokers() -> Result<()> {
    miss_nothing_new(Source::Backup, 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_misses_anything_new_after_snapshots_of_one_broker() -> Result<()> {
    miss_nothing_new(Source::Snapshots, 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_misses_anything_new_after_snapshots_of_three_brokers() -> Result<()> {
    miss_nothing_new(Source::Snapshots, 3).await
}
