//! Each protocol passes a message to each, with the clients of the scenarios.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::{Connection, Driver as _, Front, Outgoing, Queue, STRICT};
use millrace_test_kit::ledger::Outcome;
use millrace_test_kit::wait::until;
use millrace_test_kit::{ports, program};
use serde_json::{Value, json};

use super::amqp::Amqp;
use super::amqp1::Amqp1;
use super::grpc::Grpc;
use super::kafka::{self, Kafka};
use super::mqtt::{Mqtt, Paho};
use super::sqs::Sqs;

/// Each is the name of the queue that its protocol reads, and the body that it sends to all.
const PROTOCOLS: [&str; 6] = ["amqp", "amqp1", "grpc", "kafka", "mqtt", "sqs"];
const LIMIT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn every_pair_of_protocols_passes_a_message_both_ways() -> Result<()> {
    let mut node = Node::new(&topology())?;
    let amqp = listen::<Amqp>(&mut node)?;
    let grpc = listen::<Grpc>(&mut node)?;
    let kafka = listen::<Kafka>(&mut node)?;
    let mqtt = listen::<Mqtt<Paho>>(&mut node)?;
    let sqs = listen::<Sqs>(&mut node)?;
    let broker = node.start().await?;
    let at = |service| Connection {
        nodes: vec![service],
        service,
        grpc_urls: broker.url(),
        token_file: None,
    };
    let read_by_kafka = async {
        send::<Kafka>("kafka", &at(kafka)).await?;
        let mut reader = kafka::python("python/kafka_bodies.py", &[kafka]).await?;
        reader.args(["shop/expired", &PROTOCOLS.len().to_string()]);
        let said = program::run(reader, "").await?;
        ensure!(
            said.lines == PROTOCOLS,
            "kafka has {:?}: {}",
            said.lines,
            said.stderr
        );
        anyhow::Ok(())
    };
    tokio::try_join!(
        Box::pin(exchange::<Amqp>("amqp", at(amqp))),
        Box::pin(exchange::<Amqp1>("amqp1", at(amqp))),
        Box::pin(exchange::<Grpc>("grpc", at(grpc))),
        Box::pin(exchange::<Mqtt<Paho>>("mqtt", at(mqtt))),
        Box::pin(exchange::<Sqs>("sqs", at(sqs))),
        Box::pin(read_by_kafka),
    )?;
    Ok(())
}

/// Kafka reads no queue and SQS writes no topic, so the queue for Kafka expires into a topic.
fn topology() -> String {
    let resource = |kind: &str, name: &str, spec: Value| {
        let metadata = json!({"name": name, "namespace": STRICT.namespace});
        let version = "millrace.dev/v1alpha1";
        json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}).to_string()
    };
    let mut resources = vec![
        resource("Topic", "devices", json!({"storage": "None"})),
        resource("Topic", "expired", json!({"partitions": 1})),
    ];
    for name in PROTOCOLS {
        let binding = json!({"topic": {"name": "devices"}, "subject": format!("{name}.#")});
        let mut spec = json!({"bindings": [binding]});
        if name == "kafka" {
            spec["expiry"] = json!({"after": "0s", "action": "DeadLetter"});
            spec["deadLetter"] = json!({"topicRef": {"name": "expired"}});
        }
        resources.push(resource("Queue", name, spec));
    }
    resources.join("\n---\n")
}

fn listen<F: Front>(node: &mut Node) -> Result<SocketAddr> {
    let address = ports::free()?;
    F::listen(node, address);
    Ok(address)
}

async fn send<F: Front>(own: &str, connection: &Connection) -> Result<F::Driver> {
    let mut client = F::connect(connection).await?;
    let first = PROTOCOLS.iter().take_while(|it| **it != own).count() * PROTOCOLS.len();
    for (number, name) in (first as u64..).zip(PROTOCOLS) {
        let message = Outgoing {
            number,
            key: own.to_owned(),
            body: own.to_owned(),
        };
        let answers = client.publish(Queue { name, ..STRICT }, &[message]).await?;
        ensure!(
            answers[0].outcome == Outcome::Acknowledged,
            "{own} to {name}: {answers:?}"
        );
    }
    Ok(client)
}

async fn exchange<F: Front>(name: &'static str, connection: Connection) -> Result<()> {
    let (mut client, mut bodies) = (send::<F>(name, &connection).await?, BTreeSet::new());
    until("a message of each protocol", LIMIT, async || {
        let taken = client
            .take(Queue { name, ..STRICT }, PROTOCOLS.len())
            .await?;
        let taken = taken.map_err(|refusal| anyhow!("{name}: {refusal}"))?;
        bodies.extend(taken.into_iter().map(|it| it.body));
        Ok((bodies.len() >= PROTOCOLS.len()).then_some(()))
    })
    .await?;
    ensure!(bodies.iter().eq(PROTOCOLS), "{name} has {bodies:?}");
    Ok(())
}
