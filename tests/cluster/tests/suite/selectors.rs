//! Tests the selectors of bindings and consumers, through restarts and the loss of a leader.

use anyhow::{Context as _, Result};
use millrace_client::{Client, Consumer, ConsumerOptions, Message, PublisherOptions, header};
use millrace_proto::v1::header::Value;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::program::{self, Said};
use tokio::time::timeout;

use crate::given::{self, SOON, assert_has};

const JOBS: &str = "queue/default/jobs";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: stored}
spec: {partitions: 1}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: jobs}
spec:
  bindings:
  - {topic: {name: stored}, selector: n = 2}
  - {topic: {name: amq.topic}, selector: n BETWEEN 2 AND 2.5}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: ordered}
spec: {ordering: Key}
";

/// Publishes messages that have a number as their payload and as the header `n`.
async fn publish(client: &Client, to: &str, numbers: impl IntoIterator<Item = i64>) -> Result<()> {
    let (publisher, mut pending) = (
        client.publisher(to, PublisherOptions::default()),
        Vec::new(),
    );
    for n in numbers {
        let message = Message {
            headers: vec![header("n", Value::Integer(n))],
            ..given::message(n.to_string())
        };
        pending.push(publisher.send(&message).await?);
    }
    for one in pending {
        timeout(SOON, one).await??;
    }
    Ok(())
}

fn consumer(client: &Client, queue: &str, selector: &str) -> Consumer {
    client.consumer_with_selector(queue, ConsumerOptions::default(), selector, None)
}

async fn accept(consumer: &mut Consumer) -> Result<i64> {
    let delivery = timeout(SOON, consumer.next())
        .await?
        .context("a delivery")??;
    let number = std::str::from_utf8(&delivery.message.payload)?.parse()?;
    delivery.accept().await?;
    Ok(number)
}

async fn run(broker: &Broker, line: &str) -> Result<Said> {
    let command = program::command(&format!("{line} --server {}", broker.url()))?;
    program::run(command, "").await
}

async fn printed(broker: &Broker, line: &str) -> Result<String> {
    let said = run(broker, line).await?;
    assert_eq!(said.code, Some(0), "{line}: {said:?}");
    Ok(said.lines.join("\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_keep_their_selectors_through_a_crash_and_a_checkpoint() -> Result<()> {
    let mut node = Node::new(TOPOLOGY)?.with(["--client-objects", "10"]);
    let broker = node.start().await?;
    printed(&broker, "declare queue/own").await?;
    printed(&broker, "bind queue/own topic/stored --selector n>2").await?;
    printed(&broker, "bind queue/own topic/amq.topic --selector n=3").await?;
    broker.kill();
    node.start().await?.stop().await?;
    let broker = node.start().await?;

    let client = broker.client()?;
    let mut declared = consumer(&client, JOBS, "");
    let mut own = consumer(&client, "queue/default/own", "");
    for topic in ["topic/default/stored", "topic/default/amq.topic"] {
        for _ in 0..2 {
            publish(&client, topic, [1, 2, 3]).await?;
            assert_eq!(
                [accept(&mut declared).await?, accept(&mut own).await?],
                [2, 3]
            );
        }
        let test = format!("route {topic} --explain");
        assert_has(&printed(&broker, &test).await?, "the selector is unknown");
        let test = test + r#" --message {"payload":"","headers":{"n":2}}"#;
        let tested = printed(&broker, &test).await?;
        assert_has(&tested, "the selector is true");
        assert_has(&tested, "the selector is false");
    }
    assert_has(&printed(&broker, "describe queue/own").await?, "where n>2");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_finds_its_messages_behind_others_also_at_a_new_leader() -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[["--shards", "2"]]).await?;
    nodes.start_all().await?;
    nodes.whole().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, JOBS).await?;
    }
    publish(&nodes.client(0)?, JOBS, (0..5_000).chain([-1])).await?;
    let leader = nodes.leader_of(JOBS).await?;
    let client = nodes.client((leader + 1) % 3)?;
    let mut negative = consumer(&client, JOBS, "n < 0");
    assert_eq!(accept(&mut negative).await?, -1);

    nodes.kill(leader);
    for n in [-2, -3] {
        publish(&client, JOBS, [7, n]).await?;
        assert_eq!(accept(&mut negative).await?, n);
    }

    let first = given::take(&client, JOBS).await?;
    assert_eq!((first.offset, first.acquired), (0, 1));
    let line = "consume queue/jobs --selector n=4999 --count 1 --format raw";
    assert_eq!(
        printed(nodes.broker((leader + 1) % 3)?, line).await?,
        "4999"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_selector_is_refused_with_its_position() -> Result<()> {
    let mut node = Node::new(TOPOLOGY)?;
    let broker = node.start().await?;
    for (queue, selector, reason) in [
        (JOBS, "n = = 2", "at position 5"),
        ("queue/default/ordered", "n = 2", "ordering: Key"),
    ] {
        let refused = accept(&mut consumer(&broker.client()?, queue, selector)).await;
        assert_has(&format!("{refused:?}"), reason);
    }
    let bound = run(&broker, "bind queue/jobs topic/stored --selector n==2").await?;
    assert_has(&bound.stderr, "at position 3");

    let wrong = TOPOLOGY.replace("n = 2", "n = = 2");
    let checked = program::run(program::command("topology check -")?, &wrong).await?;
    assert_ne!(checked.code, Some(0));
    assert_has(
        &format!("{checked:?}"),
        "spec.bindings[0].selector: is wrong at position 5",
    );
    Ok(())
}
