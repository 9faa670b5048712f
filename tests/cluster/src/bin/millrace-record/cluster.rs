//! Records one node of three, for the entries that only a cluster has.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use millrace_client::{Error, PublisherOptions};
use millrace_cluster_tests::recording;
use millrace_proto::v1::SetReplicationRequest;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;

use crate::OPTIONS;
use crate::story::{LIMIT, Story};

pub(crate) const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: orders}
spec: {}
";
pub(crate) const QUEUE: &str = "queue/default/orders";
const UNREPLICATED: &str = "---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: scratch}
spec: {replication: 1}
---
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: of-a-file}
spec: {pattern: any, defaults: {limits: {maxMessages: 5}}}
";
const SCRATCH: &str = "queue/default/scratch";
/// The node whose directory is saved.
const RECORDED: usize = 2;
/// Before it places a queue, the leader notes the nodes that have been silent for 5 s.
const ABSENT_AFTER: Duration = Duration::from_secs(8);

async fn start(binary: &Path, topology: &str) -> Result<Nodes> {
    let mut nodes = Nodes::new(3, topology, &OPTIONS).await?;
    for node in 0..nodes.len() {
        nodes.disk(node).set_binary(Some(binary.to_owned()));
        nodes.disk(node).set(["--zone", &format!("zone-{node}")]);
    }
    nodes.start_all().await?;
    nodes.knows(0, QUEUE).await?;
    Ok(nodes)
}

/// The node has replaced a lost one, so its directory begins with snapshots.
pub(crate) async fn record(binary: &Path, level: u32, into: &Path) -> Result<()> {
    let mut nodes = start(binary, TOPOLOGY).await?;
    let mut story = Story::new(nodes.broker(0)?, level).await?;
    let publisher = story.client.publisher(QUEUE, PublisherOptions::default());
    publisher.publish(story.message()).await?;

    let (lost, other) = (id_of(&nodes, RECORDED).await?, id_of(&nodes, 1).await?);
    nodes.kill(RECORDED);
    nodes.wipe(RECORDED)?;
    nodes.start(RECORDED).await?;
    let control = &story.control;
    until("the lost node to be forgotten", LIMIT, async || {
        // The order is refused while the node has replicas, and once it is forgotten.
        control.forget_node(&lost).await.ok();
        let known = control.nodes().await.ok();
        Ok(known.filter(|known| known.nodes.iter().all(|node| node.node_id != lost)))
    })
    .await?;
    nodes.whole().await?;

    // A leader would cover the next entries with a checkpoint, for the node that is cordoned.
    let recorded = id_of(&nodes, RECORDED).await?;
    order(async || control.drain_node(&recorded).await).await?;
    order(async || control.drain_node(&other).await).await?;
    nodes.stop(1).await?;
    if level >= 4 {
        let stopped = Instant::now();
        let is_absent = async || Ok((stopped.elapsed() > ABSENT_AFTER).then_some(()));
        until("the node to count as absent", LIMIT, is_absent).await?;
        story.queue("queue/placed", |_| ()).await?;
        let changed = format!("{TOPOLOGY}---{}", TOPOLOGY.replace("orders", "added"));
        fs::write(nodes.disk(1).file("topology.yaml"), changed)?;
    }
    if level >= 3 {
        nodes.disk(1).set(["--advertise-in", "outside=localhost:1"]);
    }
    nodes.start(1).await?;
    order(async || control.cordon_node(&other).await).await?;
    order(async || control.uncordon_node(&other).await).await?;
    let five = SetReplicationRequest { replication: 5 };
    order(async || control.set_replication(five).await).await?;
    nodes.whole().await?;
    for node in [&other, &recorded] {
        order(async || control.undrain_node(node).await).await?;
    }
    publisher.publish(story.message()).await?;
    save(nodes, RECORDED, &story, into).await
}

/// A shard whose only replica was lost has begun empty on the node.
pub(crate) async fn record_emptied(binary: &Path, level: u32, into: &Path) -> Result<()> {
    let mut nodes = start(binary, &format!("{TOPOLOGY}{UNREPLICATED}")).await?;
    nodes.whole().await?;
    let shard = nodes.shard_of(SCRATCH).await?;
    let lost = nodes.leader_of(SCRATCH).await?;
    let recorded = (lost + 1) % nodes.len();
    let (lost_id, recorded_id) = (id_of(&nodes, lost).await?, id_of(&nodes, recorded).await?);
    let mut story = Story::new(nodes.broker(recorded)?, level).await?;
    let publisher = story.client.publisher(SCRATCH, PublisherOptions::default());
    publisher.publish(story.message()).await?;

    nodes.kill(lost);
    let control = &story.control;
    order(async || control.cordon_node(&lost_id).await).await?;
    order(async || control.begin_empty(&recorded_id, &[shard]).await).await?;
    publisher.publish(story.message()).await?;
    save(nodes, recorded, &story, into).await
}

async fn save(mut nodes: Nodes, node: usize, story: &Story, into: &Path) -> Result<()> {
    let held = until("all shards to answer", LIMIT, async || {
        Ok(story.held().await.ok())
    });
    let held = held.await?;
    // Of two nodes, each has every entry that is committed.
    if (0..nodes.len()).all(|it| nodes.broker(it).is_ok()) {
        nodes.caught_up(node).await?;
    }
    nodes.kill(node);
    recording::save(into, &nodes.disk(node).data_dir(), &held)
}

async fn id_of(nodes: &Nodes, node: usize) -> Result<String> {
    let identity = nodes.broker(node)?.control("")?.identify().await?;
    Ok(format!("{:016x}", identity.node_id))
}

/// Gives an order, again and again while the metadata shard has no leader.
async fn order<T>(give: impl AsyncFn() -> Result<T, Error>) -> Result<()> {
    let mut refusal = None;
    let given = until("an order to be taken", LIMIT, async || {
        refusal = give().await.err();
        Ok(refusal.is_none().then_some(()))
    });
    let given = given.await;
    given.with_context(|| format!("the last refusal: {refusal:?}"))
}
