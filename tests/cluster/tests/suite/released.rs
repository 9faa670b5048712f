//! A released broker and the one under test, on one disk and in one cluster. `cargo xtask released`
//! runs these tests once for each release, whose binary it names in `MILLRACE_RELEASED_BIN`. They
//! use what the feature level of that binary has.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{Client, ConsumerOptions, Paused, Peeked, PublisherOptions, Settle};
use millrace_cluster_tests::versions::{self, PATTERNS_LEVEL};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::numbered::Book;
use millrace_test_kit::program;
use tokio::time::timeout;

use crate::given::{self, SOON};
use crate::recorded;

const QUEUE: &str = "queue/default/orders";
const TOPIC: &str = "topic/default/events";
/// The queue's dead letters.
const DEAD: &str = "queue/default/orders/dead";
/// A queue whose messages stay as `set_aside` leaves them.
const ASIDE: &str = "queue/default/small";
const HOUR: Duration = Duration::from_secs(3600);
const MESSAGE_BYTES: usize = 10_000;
/// Small, so that the journal of a node does not go back to the beginning and a node with an empty
/// disk needs a snapshot.
const OPTIONS: [[&str; 2]; 2] = [["--journal-file-size", "1Mi"], ["--memory-limit", "16Mi"]];
const RECEIVED: &str = "millrace_snapshots_received_total";
/// The feature level that brings `set-shards`.
const SET_SHARDS_LEVEL: u32 = 4;
/// The feature level that brings commits, links and policies.
const COMMITS_LEVEL: u32 = 5;

/// The released binary and its feature level.
async fn released() -> Result<(PathBuf, u32)> {
    let Some(path) = std::env::var_os("MILLRACE_RELEASED_BIN") else {
        bail!("MILLRACE_RELEASED_BIN names no released broker: run `cargo xtask released`");
    };
    let path = PathBuf::from(path);
    let level = versions::level_of(&path).await?;
    Ok((path, level))
}

/// A consumer with leases of its own gets a message, or a refusal that names the level it needs.
async fn ask_for_own_lease(client: &Client, level: u32) -> Result<()> {
    let mut consumer = client.consumer_with_lease(QUEUE, ConsumerOptions::default(), HOUR);
    let answer = timeout(SOON, consumer.next()).await?.context("an answer")?;
    if level >= PATTERNS_LEVEL {
        answer?.release().await?;
    } else {
        let refusal = answer.err().context("the lease was taken")?;
        given::assert_has(&refusal.message, "needs feature level 3");
    }
    consumer.close().await;
    Ok(())
}

/// Leaves messages in the states that the level has, for an hour. Returns all messages of `ASIDE`.
async fn set_aside(client: &Client, level: u32) -> Result<Vec<Peeked>> {
    if level >= PATTERNS_LEVEL {
        client.pause_queue(ASIDE, Paused::NothingPaused).await?;
        client.purge(ASIDE).await?;
    }
    given::publish(client, ASIDE, "fails").await?;
    let fails = given::take(client, ASIDE).await?;
    let (delay, note) = (Some(HOUR), "later".to_owned());
    given::settle(client, ASIDE, &fails, Settle::Retry { delay, note }).await??;
    if level >= COMMITS_LEVEL {
        let mut commit = client.commit();
        commit.publish(ASIDE, given::message("committed"));
        ensure!(commit.send().await?.arrived, "the message is on its way");
    }
    if level >= PATTERNS_LEVEL {
        let (mut urgent, mut delayed) = (given::message("urgent"), given::message("delayed"));
        (urgent.priority, urgent.ttl) = (Some(9), Some(HOUR.try_into()?));
        delayed.deliver_at = Some((SystemTime::now() + HOUR).into());
        let publisher = client.publisher(ASIDE, PublisherOptions::default());
        publisher.publish(urgent).await?;
        publisher.publish(delayed).await?;
        client.pause_queue(ASIDE, Paused::DeliveryPaused).await?;
    }
    aside(client).await
}

async fn aside(client: &Client) -> Result<Vec<Peeked>> {
    Ok(client.peek(ASIDE, 0, 10).await?.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_broker_starts_again_on_the_disk_of_this_one() -> Result<()> {
    let (released, level) = released().await?;
    let mut node = Node::new(given::TOPOLOGY)?;
    versions::hold_level(&mut node, level)?;

    let (mut kept, mut waiting) = (Vec::new(), Vec::new());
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
            let accepted = Settle::Accept;
            given::settle(&client, QUEUE, &taken, accepted).await??;
        }
        kept.clear();
        assert_eq!(aside(&client).await?, waiting, "turn {turn}");
        waiting = set_aside(&client, level).await?;
        // Each kind of state: a message that died, messages that wait, and one that a consumer has.
        given::publish(&client, QUEUE, "dies").await?;
        let dies = given::take(&client, QUEUE).await?;
        let note = "no".to_owned();
        let reject = Settle::Reject { note };
        given::settle(&client, QUEUE, &dies, reject).await??;
        let dead = given::take(&client, DEAD).await?;
        given::settle(&client, DEAD, &dead, Settle::Accept).await??;
        given::publish(&client, TOPIC, "to nobody").await?;
        for n in 0..3 {
            let text = format!("message {n} of turn {turn}");
            given::publish(&client, QUEUE, &text).await?;
            kept.push(text);
        }
        if !is_released {
            ask_for_own_lease(&client, level).await?;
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
async fn the_released_broker_serves_its_recording_from_the_checkpoints_of_this_one() -> Result<()> {
    let (released, level) = released().await?;
    if level < COMMITS_LEVEL {
        // The test above has the states of these levels.
        return Ok(());
    }
    let mut journals = recorded::recordings(&["journal"])?.into_iter();
    let journal = journals.find(|it| recorded::level_of(it).is_ok_and(|own| own == level));
    let (mut node, held) = recorded::node_with(&journal.context("a recording of the version")?)?;
    versions::hold_level(&mut node, level)?;

    node.start().await?.stop().await?;

    node.set_binary(Some(released));
    recorded::serve(node, held).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_broker_refuses_a_disk_of_the_newest_feature_level() -> Result<()> {
    let mut node = Node::new(given::TOPOLOGY)?;
    let broker = node.start().await?;
    given::publish(&broker.client()?, QUEUE, "stays").await?;
    broker.stop().await?;

    node.set_binary(Some(released().await?.0));
    let ended = node.must_not_start().await?;

    assert_eq!(ended.code, Some(14), "{}", ended.log);
    node.set_binary(None);
    let broker = node.start().await?;
    let taken = given::take(&broker.client()?, QUEUE).await?;
    ensure!(taken.message.payload == "stays", "{taken:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_go_from_each_version_to_the_other() -> Result<()> {
    let (released, level) = released().await?;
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
    let waiting = set_aside(&client, level).await?;
    // From a node of this version to the released one, and back.
    for (from, to) in [(1, 0), (0, 1)] {
        nodes.whole().await?;
        lead(&nodes, from).await?;
        nodes.stop(to).await?;
        nodes.wipe(to)?;
        nodes.start(to).await?;
        nodes.whole().await?;
        nodes.caught_up(to).await?;
        let received = nodes.figure(to, RECEIVED).await?.unwrap_or(0);
        ensure!(received > 0, "node {to} needed no snapshot");
        // The leader serves reads, so these come from the snapshots.
        lead(&nodes, to).await?;
        assert_eq!(aside(&client).await?, waiting, "node {to}");
        book.publish_when_possible().await?;
    }
    book.take_all(&client).await?;
    nodes.all_run()?;
    nodes.stop_all().await
}

/// Makes a node the leader of both queues.
async fn lead(nodes: &Nodes, node: usize) -> Result<()> {
    for queue in [QUEUE, ASIDE] {
        while nodes.leader_of(queue).await? != node {
            let leader = nodes.leader_of(queue).await?;
            nodes.transfer(leader, queue).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn set_shards_says_that_the_released_broker_is_too_old() -> Result<()> {
    let (released, level) = released().await?;
    if level >= SET_SHARDS_LEVEL {
        return Ok(());
    }
    let mut node = Node::new(given::TOPOLOGY)?;
    node.set_binary(Some(released));
    let broker = node.start().await?;
    let control = broker.addresses().control;

    let line = format!("set-shards 24 --control http://{control}");
    let said = program::run(program::command(&line)?, "").await?;

    assert_eq!(said.code, Some(1), "{said:?}");
    given::assert_has(&said.stderr, "the broker is too old");
    given::assert_has(&said.stderr, "nothing was changed");
    Ok(())
}
