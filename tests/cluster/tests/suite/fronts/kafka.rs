//! Kafka's protocol on three nodes, with librdkafka.
//!
//! The scenarios of the test kit are about queues, which Kafka's consumers cannot read. So a
//! producer of Kafka fills them and gRPC empties them. A consumer group reads a topic in a
//! scenario of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::{
    Answer, Connection, Driver, Front, Habits, Outgoing, Queue, Receipt, Refusal, Subprocess, Taken,
};
use millrace_test_kit::ledger::{Copies, Outcome};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::piped::Piped;
use millrace_test_kit::ports;
use serde_json::json;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::grpc::Grpc;

millrace_test_kit::scenarios!(Kafka);
millrace_test_kit::bad_days!(super::Kafka);

const TOPIC: &str = "topic/shop/events";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events, namespace: shop}
spec: {partitions: 4}
";
/// Time limit for one step of the load, on a busy machine.
const STEP_WITHIN: Duration = Duration::from_secs(120);

pub(crate) struct Kafka {
    producer: Subprocess,
    consumer: Grpc,
}

pub(crate) async fn python(program: &str, brokers: &[SocketAddr]) -> Result<Command> {
    let brokers: Vec<String> = brokers.iter().map(ToString::to_string).collect();
    let mut python = Command::new(Environment::Kafka.interpreter().await?);
    python.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(program));
    python.arg(brokers.join(",")).env_clear();
    Ok(python)
}

/// The scenarios expect one name for a refusal in all calls.
fn in_kafkas_words(refusal: Refusal) -> Refusal {
    if refusal == Grpc::HABITS.unauthenticated {
        Kafka::HABITS.unauthenticated.to_owned()
    } else if refusal == Grpc::HABITS.unauthorized {
        Kafka::HABITS.unauthorized.to_owned()
    } else {
        refusal
    }
}

impl Front for Kafka {
    type Driver = Self;

    const HABITS: Habits = Habits {
        plain_copies: Copies::One,
        ordered_copies: Copies::One,
        unauthenticated: "_AUTHENTICATION",
        // The producer tries to create the topic that it does not see.
        unauthorized: "TOPIC_AUTHORIZATION_FAILED",
        over_quota: "REQUEST_TIMED_OUT",
        ..Grpc::HABITS
    };

    fn listen(node: &mut Node, address: SocketAddr) {
        node.set(["--kafka-listen", &address.to_string()]);
        node.set(["--kafka-tls", "optional"]);
    }

    async fn connect(connection: &Connection) -> Result<Self> {
        let mut producer = python("python/kafka_driver.py", &connection.nodes).await?;
        producer.args(&connection.token_file);
        Ok(Self {
            producer: Subprocess::start(producer)?,
            consumer: Grpc::new(connection)?,
        })
    }
}

impl Driver for Kafka {
    async fn publish(&mut self, queue: Queue, messages: &[Outgoing]) -> Result<Vec<Answer>> {
        self.producer.publish(queue, messages).await
    }

    async fn take(&mut self, queue: Queue, max: usize) -> Result<Result<Vec<Taken>, Refusal>> {
        let taken = self.consumer.take(queue, max).await?;
        Ok(taken.map_err(in_kafkas_words))
    }

    async fn accept(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        self.consumer.accept(receipts).await
    }

    async fn fail(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        self.consumer.fail(receipts).await
    }

    async fn backlog(&mut self, queue: Queue) -> Result<Result<u64, Refusal>> {
        Ok(self.consumer.backlog(queue).await?.map_err(in_kafkas_words))
    }

    async fn die(self) -> Result<()> {
        self.producer.die().await?;
        self.consumer.die().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_reads_each_record_once_over_a_killed_leader_and_a_graceful_stop() -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    let brokers = [ports::free()?, ports::free()?, ports::free()?];
    for (node, address) in brokers.into_iter().enumerate() {
        Kafka::listen(nodes.disk(node), address);
    }
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, TOPIC).await?;
    }
    let mut load = python("python/kafka_load.py", &brokers).await?;
    load.arg("shop/events");
    let (heard, mut lines) = unbounded_channel();
    let load = Piped::start(load, move |line| drop(heard.send(line)))?;
    let mut await_step = async |step: &str| {
        load.input().tell(&json!(step));
        let line = timeout(STEP_WITHIN, lines.recv()).await?.flatten();
        ensure!(line.is_some(), "the load has failed at {step}");
        Ok(())
    };
    await_step("progress").await?;

    let leader = nodes.leader_of(TOPIC).await?;
    nodes.kill(leader);
    await_step("progress").await?;
    nodes.start(leader).await?;
    nodes.whole().await?;
    let leader = nodes.leader_of(TOPIC).await?;
    nodes.stop(leader).await?;
    await_step("progress").await?;
    await_step("end").await
}
