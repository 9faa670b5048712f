//! A standalone broker goes back to data whose TTL and retention have passed.

use std::time::{Duration, Instant};

use anyhow::Result;
use millrace_client::{Message, PublisherOptions};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::wait::until;

use super::place::Place;
use super::restored::read_all;
use crate::given::{self, SOON, assert_has};

const QUEUE: &str = "queue/default/brief";
const TOPIC: &str = "topic/default/brief";
/// The TTL and the retention, with the rounding of expiry times.
const LIFE: Duration = Duration::from_secs(9);
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: brief}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: brief}
spec: {partitions: 1, retention: {age: 8s}}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_serves_and_keeps_what_has_expired_until_a_person_decides() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let place = Place::of_directory(directory.path());
    let mut node = Node::new(TOPOLOGY)?
        .with(["--shards", "2"])
        .with(["--volume-id", "first"]);
    // Neither a crash nor the move of a stopped broker is a restore.
    node.start().await?.kill();
    node.start().await?.stop().await?;
    node.set(["--volume-id", "moved"]);
    let broker = node.start().await?;
    let client = broker.client()?;
    let brief = Message {
        ttl: Some(Duration::from_secs(8).try_into()?),
        ..given::message("old")
    };
    let publisher = client.publisher(QUEUE, PublisherOptions::default());
    publisher.publish(brief).await?;
    assert_eq!(given::publish(&client, TOPIC, "old").await?, 0);
    let published = Instant::now();
    let backup = place.back_up(&broker, "").await?;
    broker.kill();
    until("the expiry", SOON, async || {
        Ok((published.elapsed() > LIFE).then_some(()))
    })
    .await?;

    node.set(["--volume-id", "snapshot"]);
    let mut restored = Node::new(TOPOLOGY)?;
    place.restore_on(&mut restored, &backup.name);
    let (one, other) = tokio::try_join!(node.start(), restored.start())?;
    tokio::try_join!(keeps_expired(&one), keeps_expired(&other)).map(drop)
}

async fn keeps_expired(broker: &Broker) -> Result<()> {
    let client = broker.client()?;
    let offset = given::publish(&client, QUEUE, "new").await?;
    assert!(
        offset > 1 << 40,
        "offset {offset} may have been given before"
    );
    assert_eq!(given::take(&client, QUEUE).await?.offset, offset);
    assert_eq!(read_all(&client, TOPIC, 0).await?.len(), 1);
    assert_has(&broker.log(), "past their TTL or retention");
    for address in [QUEUE, TOPIC] {
        let described = client.admin().describe(address).await?;
        assert_has(&format!("{described:?}"), "KeepsExpired");
    }

    let said = given::order(broker.addresses().control, "resume --all").await?;

    assert_has(&said, "expiry and retention go on");
    until("retention", SOON, async || {
        Ok(read_all(&client, TOPIC, 0).await?.is_empty().then_some(()))
    })
    .await
}
