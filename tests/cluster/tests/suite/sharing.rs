//! Tests several consumers of the same queue.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use millrace_client::ConsumerOptions;
use millrace_test_kit::broker::Node;
use millrace_test_kit::wait;
use tokio::time::timeout;

use crate::given::{self, SOON};

const QUEUE: &str = "queue/default/orders";
const MESSAGES: usize = 50;
/// Only the message that the consumer handles.
const KEPT_MAX: usize = 1;

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_consumer_leaves_the_backlog_to_others() -> Result<()> {
    let (_node, broker) = given::broker().await?;
    let client = broker.client()?;
    for n in 0..MESSAGES {
        given::publish(&client, QUEUE, &n.to_string()).await?;
    }
    let mut busy = client.consumer(QUEUE, ConsumerOptions::default());
    let _at_work = timeout(SOON, busy.next()).await?.context("a delivery")??;

    let mut idle = client.consumer(QUEUE, ConsumerOptions::default());
    for n in KEPT_MAX..MESSAGES {
        let taken = timeout(SOON, idle.next()).await;
        let taken = taken.with_context(|| format!("only {} came", n - KEPT_MAX))?;
        taken.context("a delivery")??.accept().await?;
    }
    Ok(())
}

const SHORT_LEASES: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: orders}
spec:
  delivery: {ackDeadline: 1s, maxDeliveries: 1}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_takes_many_leases_costs_neither_itself_nor_its_neighbours() -> Result<()> {
    let mut node = Node::new(SHORT_LEASES)?;
    let broker = node.start().await?;
    let client = broker.client()?;
    for n in 0..4 {
        given::publish(&client, QUEUE, &n.to_string()).await?;
    }
    let mut consumer = client.consumer(QUEUE, ConsumerOptions::default());
    let long = timeout(SOON, consumer.next())
        .await?
        .context("a message")??;
    let taken = Instant::now();

    wait::until("six leases to pass", SOON, async || {
        Ok((taken.elapsed() > Duration::from_secs(6)).then_some(()))
    })
    .await?;

    long.accept().await.context("its lease was extended")?;
    for _ in 1..4 {
        let neighbour = timeout(SOON, consumer.next())
            .await?
            .context("a message")??;
        assert_eq!(neighbour.attempts, 0, "{neighbour:?}");
        neighbour.accept().await?;
    }
    Ok(())
}
