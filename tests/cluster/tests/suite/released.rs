//! The released broker and the one under test, on one disk and in one cluster. `cargo xtask test`
//! builds the released one and names it in `MILLRACE_RELEASED_BIN`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{Client, ConsumerOptions};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::numbered::Book;
use tokio::time::timeout;

use crate::given::{self, SOON};

const QUEUE: &str = "queue/default/orders";
const TOPIC: &str = "topic/default/events";
/// The queue's dead letters.
const DEAD: &str = "queue/default/orders/dead";
const MESSAGE_BYTES: usize = 10_000;
/// Small, so that the journal of a node does not go back to the beginning and a node with an empty
/// disk needs a snapshot.
const OPTIONS: [[&str; 2]; 2] = [["--journal-file-size", "1Mi"], ["--memory-limit", "16Mi"]];
const RECEIVED: &str = "millrace_snapshots_received_total";

fn released() -> Result<PathBuf> {
    match std::env::var_os("MILLRACE_RELEASED_BIN") {
        Some(path) => Ok(path.into()),
        None => bail!("MILLRACE_RELEASED_BIN names no released broker"),
    }
}

/// A consumer with leases of its own is refused, and the refusal names the level that it needs.
async fn lease_is_refused(client: &Client) -> Result<()> {
    let lease = Duration::from_secs(5);
    let mut consumer = client.consumer_with_lease(QUEUE, ConsumerOptions::default(), lease);
    let refused = timeout(SOON, consumer.next()).await?.context("a refusal")?;
    let refusal = refused.err().context("the lease was taken")?;
    given::assert_has(&refusal.message, "needs feature level 3");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_broker_starts_again_on_the_disk_of_this_one() -> Result<()> {
    let released = released()?;
    let mut node = Node::new(given::TOPOLOGY)?;
    let settings = node.file("settings");
    fs::create_dir(&settings)?;
    fs::write(settings.join("feature_level_max"), "2")?;
    let settings = settings.to_str().context("a path that is text")?;
    node = node.with(["--settings-dir", settings]);

    let mut kept = Vec::new();
    // One of each version is killed, so that the other one reads its journal, and one drains, so
    // that the other one reads its checkpoint.
    for (turn, (is_released, is_killed)) in [
        (true, false),
        (false, false),
        (true, true),
        (false, true),
        (true, false),
    ]
    .into_iter()
    .enumerate()
    {
        node.set_binary(is_released.then(|| released.clone()));
        let broker = node.start().await.with_context(|| format!("turn {turn}"))?;
        let client = broker.client()?;
        for text in &kept {
            let taken = given::take(&client, QUEUE).await?;
            ensure!(taken.message.payload == *text, "{taken:?} is not {text}");
            let accepted = millrace_client::Settle::Accept;
            given::settle(&client, QUEUE, &taken, accepted).await??;
        }
        kept.clear();
        // Each kind of state: a message that died, messages that wait, and one that a consumer has.
        given::publish(&client, QUEUE, "dies").await?;
        let dies = given::take(&client, QUEUE).await?;
        let note = "no".to_owned();
        let reject = millrace_client::Settle::Reject { note };
        given::settle(&client, QUEUE, &dies, reject).await??;
        let dead = given::take(&client, DEAD).await?;
        given::settle(&client, DEAD, &dead, millrace_client::Settle::Accept).await??;
        given::publish(&client, TOPIC, "to nobody").await?;
        for n in 0..3 {
            let text = format!("message {n} of turn {turn}");
            given::publish(&client, QUEUE, &text).await?;
            kept.push(text);
        }
        if !is_released {
            lease_is_refused(&client).await?;
        }
        if is_killed {
            broker.kill();
        } else {
            broker.stop().await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_go_from_each_version_to_the_other() -> Result<()> {
    let released = released()?;
    let mut nodes = Nodes::new(3, given::TOPOLOGY, &OPTIONS).await?;
    nodes.disk(0).set_binary(Some(released));
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, QUEUE).await?;
    }
    let client = nodes.client(1)?;
    let mut book = Book::new(&client, QUEUE, MESSAGE_BYTES);
    for _ in 0..500 {
        book.publish_when_possible().await?;
    }
    // From a node of this version to the released one, and back.
    for (from, to) in [(1, 0), (0, 1)] {
        nodes.whole().await?;
        while nodes.leader_of(QUEUE).await? != from {
            let leader = nodes.leader_of(QUEUE).await?;
            nodes.transfer(leader, QUEUE).await?;
        }
        nodes.stop(to).await?;
        nodes.wipe(to)?;
        nodes.start(to).await?;
        nodes.whole().await?;
        nodes.caught_up(to).await?;
        let received = nodes.figure(to, RECEIVED).await?.unwrap_or(0);
        ensure!(received > 0, "node {to} needed no snapshot");
        book.publish_when_possible().await?;
    }
    book.take_all(&client).await?;
    nodes.all_run()?;
    nodes.stop_all().await
}
