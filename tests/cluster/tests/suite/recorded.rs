//! `millrace serve` on data directories that released versions wrote, on whatever date the test
//! runs. What depends on the date is left to the tests of `millrace-node`, which have a clock of
//! their own.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Client, PublisherOptions};
use millrace_cluster_tests::recording::{self, HeldObject};
use millrace_proto::v1::PeekedMessage;
use millrace_proto::v1::topology_object::Spec;
use millrace_test_kit::broker::Node;
use tonic::transport::Endpoint;

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_serves_what_each_released_version_has_stored() -> Result<()> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../broker/node/golden/released");
    for version in fs::read_dir(all)? {
        let version = version?.path();
        for recording in ["journal", "checkpoints"].map(|name| version.join(name)) {
            let served = serve(&recording).await;
            served.with_context(|| recording.display().to_string())?;
        }
    }
    Ok(())
}

async fn serve(recording: &Path) -> Result<()> {
    let mut node = Node::new("")?.with(["--shards", "2"]);
    node.set(["--journal-file-size", "1Mi"]);
    let held = recording::unpack(recording, &node.data_dir())?;
    let broker = node.start().await?;
    let channel = Endpoint::from_shared(broker.url())?.connect().await?;

    let (mut messages, mut duplicates) = (0, 0);
    for before in held.objects.iter().filter(|object| is_lasting(object)) {
        let now = HeldObject::fetch(&channel, &before.address).await?;
        assert_eq!(now.description.declared, before.description.declared);
        assert_eq!(now.stored, before.stored);
        let lasts = |one: &&PeekedMessage| one.message.iter().all(|it| it.ttl.is_none());
        for one in before.queued.iter().filter(lasts) {
            let found = now.queued.iter().find(|it| it.offset == one.offset);
            let found = found.map(|it| (&it.message, it.enqueued_at));
            assert_eq!(found, Some((&one.message, one.enqueued_at)));
            messages += 1;
        }
        if before.address.ends_with("/fields") {
            duplicates += publish_again(&broker.client()?, before).await?;
        }
    }
    ensure!(messages > 0 && duplicates > 0, "nothing was compared");
    broker.stop().await
}

/// False if the queue or topic removes messages by their age, or cannot be read.
fn is_lasting(object: &HeldObject) -> bool {
    let declared = object.description.declared.as_ref();
    let age_max = match declared.and_then(|declared| declared.spec.as_ref()) {
        Some(Spec::Queue(queue)) => queue.rules.and_then(|rules| rules.ttl),
        Some(Spec::Topic(topic)) => topic.retention.and_then(|retention| retention.age),
        None => None,
    };
    age_max.is_none() && !object.is_orphan
}

/// Repeats the publishes with a dedup id, and returns their number. The window of the ids does not
/// pass while no broker runs.
async fn publish_again(client: &Client, queue: &HeldObject) -> Result<usize> {
    let publisher = client.publisher(&queue.address, PublisherOptions::default());
    let mut count = 0;
    for one in &queue.queued {
        if let Some(message) = one.message.clone().filter(|it| !it.dedup_id.is_empty()) {
            assert_eq!(publisher.publish(message).await?.offset, Some(one.offset));
            count += 1;
        }
    }
    Ok(count)
}
