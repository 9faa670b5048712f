//! A key is deleted between two backups that share a pack, and its tombstone is gone again.

use anyhow::{Result, ensure};
use millrace_client::{Client, Message, PublisherOptions};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::numbered;
use millrace_test_kit::wait::until;

use super::{minio, start};
use crate::backup::place::Place;
use crate::backup::restored::read_all;
use crate::backup::traffic::LIMIT;

const TOPIC: &str = "topic/default/prices";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: prices}
spec: {partitions: 1, compaction: {maxLag: 2s, tombstones: 1s}}
";
const DELETED: &str = "key-50";

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_key_stays_deleted() -> Result<()> {
    let minio = minio().await?;
    let place = Place::of_s3(minio.address(), "main");
    let nodes = start(Nodes::new(3, TOPOLOGY, &[]).await?).await?;
    let client = nodes.client(0)?;
    let publisher = client.publisher(TOPIC, PublisherOptions::default());
    let value = |key: u64, version| Message {
        key: format!("key-{key}"),
        payload: numbered::body(version, 10_000).into(),
        ..Message::default()
    };
    for key in 0..100 {
        publisher.publish(value(key, 1)).await?;
    }
    let at_first = contents(&client).await?;
    let first = place.back_up(nodes.broker(0)?, "").await?;

    let tombstone = Message {
        key: DELETED.to_owned(),
        no_payload: true,
        ..Message::default()
    };
    publisher.publish(tombstone).await?;
    publisher.publish(value(7, 2)).await?;
    let compacted = until("the tombstone to be removed", LIMIT, async || {
        Ok(Some(contents(&client).await?).filter(|all| all.len() == 99))
    });
    let compacted = compacted.await?;
    ensure!(compacted.iter().all(|(_, message)| message.key != DELETED));
    let second = place.back_up(nodes.broker(1)?, "").await?;
    ensure!(
        second.run.bytes_sent < second.run.bytes / 2,
        "no increment: {second:?}"
    );
    drop(nodes);

    for (backup, expected) in [(first, at_first), (second, compacted)] {
        let mut node = Node::new(TOPOLOGY)?;
        place.restore_on(&mut node, &backup.name);
        // The second start reads what the first has left on the disk.
        for _ in 0..2 {
            let broker = node.start().await?;
            let found = contents(&broker.client()?).await?;
            let keys: Vec<_> = found
                .iter()
                .map(|(at, message)| (at, &message.key))
                .collect();
            ensure!(found == expected, "{} has {keys:?}", backup.name);
        }
        place.succeed("prune --keep-last 1").await?;
    }
    Ok(())
}

async fn contents(client: &Client) -> Result<Vec<(u64, Message)>> {
    let all = read_all(client, TOPIC, 0).await?.into_iter();
    Ok(all.map(|stored| (stored.offset, stored.message)).collect())
}
