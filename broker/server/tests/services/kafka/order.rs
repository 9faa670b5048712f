//! Idempotent producers, and quotas that hold producers back.

use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::records::Record;
use millrace_cluster::{NamespaceQuotas, QuotaLimits};

use super::wire::{batch, batch_of, produce, produced, record, values};
use super::{connect, node};
use crate::support::{Node, eventually, queue, topic};

/// A batch of the producer 7.
fn numbered(epoch: i16, sequence: i32, values: &[&str]) -> Bytes {
    let records = values.iter().map(|value| Record {
        producer_id: 7,
        producer_epoch: epoch,
        sequence,
        ..record(value)
    });
    batch_of(records.collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_batch_has_its_first_offset_also_after_a_restart() {
    let mut node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    for (epoch, sequence, sent, expected) in [
        (0, 40, &["a", "b"][..], (0, 0)),
        (0, 42, &["c"], (0, 2)),
        (0, 40, &["a", "b"], (0, 0)),
        (0, 44, &["late"], (45, -1)),
        (1, 0, &["d"], (0, 3)),
        (0, 43, &["stale"], (47, -1)),
    ] {
        let batch = numbered(epoch, sequence, sent);
        assert_eq!(wire.produce("events", 0, batch).await, expected, "{sent:?}");
    }
    drop(wire);
    node.restart().await;

    eventually("the repeated batch is recognised", || async {
        let again = numbered(1, 0, &["d"]);
        connect(&node).await.produce("events", 0, again).await == (0, 3)
    })
    .await;
    let stored = connect(&node).await.fetch("events", 0, 0).await;
    assert_eq!(values(&stored), ["a", "b", "c", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_batch_of_a_new_producer_overtakes_its_refused_first_one() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    let large = "x".repeat(2 << 20);
    let mut ids = Vec::new();
    for (sequence, value) in [(0, large.as_str()), (1, "b"), (2, "c")] {
        let request = produce("events", 0, numbered(0, sequence, &[value]));
        ids.push(wire.send(12, &request).await);
    }
    for (id, code) in ids.into_iter().zip([10, 6, 6]) {
        let response = wire.receive::<ProduceRequest>(12, id).await;
        assert_eq!(produced(&response), (code, -1));
    }
    for (sequence, value) in [(0, "a"), (1, "b"), (2, "c")] {
        let sent = wire.produce("events", 0, numbered(0, sequence, &[value]));
        assert_eq!(sent.await, (0, sequence.into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_more_records_than_a_native_one_is_stored_once() {
    let node = node(vec![topic("packed", 1), queue("parts")]).await;
    let mut wire = connect(&node).await;
    let many = numbered(0, 0, &vec![""; 10_001]);
    for name in ["packed", "parts"] {
        for _ in 0..2 {
            assert_eq!(wire.produce(name, 0, many.clone()).await, (0, 0));
        }
        let next = numbered(0, 10_001, &["a"]);
        assert_eq!(wire.produce(name, 0, next).await, (0, 10_001));
    }
}

async fn limit_rate(node: &Node, messages_per_second: u64) {
    let limits = QuotaLimits {
        messages_per_second: Some(messages_per_second),
        ..QuotaLimits::default()
    };
    let cluster = node.running().cluster();
    cluster.set_quotas(NamespaceQuotas::new(limits, [("test".to_owned(), limits)]));
    eventually("the quota holds", || async {
        !cluster.quota_use().is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_takes_minutes_of_a_quota_is_acknowledged_first_and_paid_afterwards() {
    let node = node(vec![topic("events", 1)]).await;
    limit_rate(&node, 10).await;
    let (mut first, mut second) = (connect(&node).await, connect(&node).await);
    let large = |sequence| numbered(0, sequence, &vec![""; 5_000]);
    assert_eq!(first.produce("events", 0, large(0)).await, (0, 0));

    // The debt is the namespace's, and holds up only large batches and their successors.
    let hurried = produce("events", 0, large(5_000)).with_timeout_ms(1_000);
    let held = second.call(12, &hurried).await;
    assert_eq!((produced(&held), held.throttle_time_ms), ((7, -1), 1_000));
    assert_eq!(produced(&first.call(12, &hurried).await), (7, -1));
    assert_eq!(first.produce("events", 0, large(10_000)).await, (6, -1));
    assert_eq!(second.produce("events", 0, batch(&["a"])).await, (0, 5_000));

    limit_rate(&node, 4_000).await;
    assert_eq!(first.produce("events", 0, large(5_000)).await, (0, 5_001));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_of_messages_drops_no_batch_of_a_producer_without_acknowledgements() {
    let node = node(vec![topic("events", 1)]).await;
    limit_rate(&node, 10).await;
    let mut producers = Vec::new();
    let request = produce("events", 0, batch(&["a"; 9]));
    let request = request.with_acks(0).with_timeout_ms(1_000);
    for _ in 0..4 {
        let mut wire = connect(&node).await;
        wire.send(12, &request).await;
        producers.push(wire);
    }
    eventually("all batches are stored", || async {
        let mut wire = connect(&node).await;
        wire.fetch("events", 0, 0).await.high_watermark == 36
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_of_messages_delays_batches_and_refuses_none() {
    let node = node(vec![topic("events", 1)]).await;
    limit_rate(&node, 10).await;
    let mut producers = Vec::new();
    for _ in 0..5 {
        producers.push(connect(&node).await);
    }

    let request = produce("events", 0, batch(&["a"; 8]));
    let calls = producers.iter_mut().map(|wire| wire.call(12, &request));
    let responses = futures::future::join_all(calls).await;
    assert!(responses.iter().all(|response| produced(response).0 == 0));
    assert!(
        responses
            .iter()
            .any(|response| response.throttle_time_ms > 0)
    );
    assert_eq!(producers[0].fetch("events", 0, 0).await.high_watermark, 40);
}
