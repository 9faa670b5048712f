//! What Fetch and ListOffsets find.

use bytes::Bytes;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};
use millrace_proto::membership::v1::RestoreRequest;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;

use super::wire::{Wire, batch, fetch, name, records, values};
use super::{connect, node};
use crate::support::{channel, eventually, keyed, topic};

/// Error code, offset and time that ListOffsets has for partition 0 of `events`.
async fn offset_at(wire: &mut Wire, version: i16, time: i64) -> (i16, i64, i64) {
    let partition = ListOffsetsPartition::default().with_timestamp(time);
    let topic = ListOffsetsTopic::default()
        .with_name(name("events"))
        .with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    let found = &wire.call(version, &request).await.topics[0].partitions[0];
    (found.error_code, found.offset, found.timestamp)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_message_is_a_record_with_its_subject_as_a_header() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    let empty = wire.fetch("events", 0, 0).await;
    assert_eq!((empty.error_code, empty.records), (0, Some(Bytes::new())));
    let message = v1::Message {
        subject: "eu.paid".into(),
        ..keyed("k", "a")
    };
    node.publish("topic/test/events", vec![message]).await;

    let data = wire.fetch("events", 0, 0).await;
    assert_eq!((data.high_watermark, data.last_stable_offset), (1, 1));
    assert_eq!(data.preferred_read_replica.0, -1);
    let record = records(&data).remove(0);
    assert_eq!(
        (record.key, record.value),
        (Some("k".into()), Some("a".into()))
    );
    assert_eq!(record.headers[0], Some("eu.paid".into()));
    assert_eq!(offset_at(&mut wire, 7, -3).await, (0, 0, record.timestamp));
    for version in 1..=7 {
        assert_eq!(offset_at(&mut wire, version, -1).await, (0, 1, -1));
        assert_eq!(offset_at(&mut wire, version, -2).await, (0, 0, -1));
        assert_eq!(
            offset_at(&mut wire, version, 5).await,
            (0, 0, record.timestamp)
        );
        assert_eq!(offset_at(&mut wire, version, i64::MAX).await, (0, -1, -1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_partition_ends_the_wait_once_there_are_enough_bytes() {
    let node = node(vec![topic("events", 3)]).await;
    let (mut consumer, mut producer) = (connect(&node).await, connect(&node).await);
    let request = fetch("events", &[(0, 0), (1, 0), (2, 0)]).with_max_wait_ms(30_000);
    let id = consumer.send(12, &request.with_min_bytes(1000)).await;
    let large = "x".repeat(1000);
    for (index, value) in [(2, "a"), (2, "b"), (1, &large)] {
        assert_eq!(
            producer.produce("events", index, batch(&[value])).await.0,
            0
        );
    }

    let response = consumer.receive::<FetchRequest>(12, id).await;
    let found: Vec<_> = response.responses[0]
        .partitions
        .iter()
        .map(values)
        .collect();
    assert_eq!(found, [vec![], vec![large.as_str()], vec!["a", "b"]]);
    let nothing = FetchRequest::default()
        .with_max_wait_ms(1)
        .with_min_bytes(1);
    assert_eq!(consumer.call(12, &nothing).await.session_id, 0);
    for (id, epoch, code) in [(5, 1, 70), (5, 0, 0), (5, -1, 0), (-1, -1, 0)] {
        let request = nothing
            .clone()
            .with_session_id(id)
            .with_session_epoch(epoch);
        assert_eq!(consumer.call(12, &request).await.error_code, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_batch_exceeds_the_limits_and_no_partition_starves() {
    let node = node(vec![topic("events", 2)]).await;
    let mut wire = connect(&node).await;
    let value = "x".repeat(1000);
    for index in [0, 1].repeat(5) {
        wire.produce("events", index, batch(&[&value])).await;
    }
    let mut request = fetch("events", &[(0, 0), (1, 0)]);
    request.topics[0].partitions[0].partition_max_bytes = 2500;
    let mut counts = async |request: &FetchRequest| {
        let response = wire.call(12, request).await;
        let partitions = response.responses[0].partitions.iter();
        assert!(partitions.clone().all(|it| it.high_watermark == 5));
        partitions.map(|it| records(it).len()).collect::<Vec<_>>()
    };
    assert_eq!(counts(&request).await, [2, 5]);

    let (request, mut seen) = (
        request.with_max_bytes(10),
        std::collections::BTreeSet::new(),
    );
    for _ in 0..40 {
        seen.insert(counts(&request).await);
    }
    assert_eq!(seen, [vec![0, 1], vec![1, 0]].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_outside_of_the_partition_is_out_of_range() {
    let mut short = topic("events", 1);
    if let Some(Spec::Topic(spec)) = &mut short.spec {
        spec.retention.get_or_insert_default().messages = 1;
    }
    let node = node(vec![short]).await;
    let mut wire = connect(&node).await;
    wire.produce("events", 0, batch(&["a", "b", "c"])).await;
    eventually("retention has removed two messages", || async {
        offset_at(&mut connect(&node).await, 6, -2).await.1 == 2
    })
    .await;

    for (offset, code) in [(-5, 1), (1, 1), (2, 0), (3, 0), (4, 1)] {
        let data = wire.fetch("events", 0, offset).await;
        assert_eq!(data.error_code, code, "{offset}");
    }
    assert_eq!(wire.fetch("events", 0, 2).await.log_start_offset, 2);
    assert_eq!(wire.fetch("events", 1, 0).await.error_code, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_reach_the_end_after_a_restore_and_follow_its_jump() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    wire.produce("events", 0, batch(&["before"])).await;
    let control = channel(node.running().addresses().control.to_string()).await;
    let mut membership = MembershipClient::new(control);
    membership.restore(RestoreRequest::default()).await.unwrap();

    assert_eq!(offset_at(&mut wire, 7, -1).await, (0, 1, -1));
    let lost = wire.fetch("events", 0, 5).await;
    assert_eq!((lost.error_code, lost.high_watermark), (0, 5));
    let (_, jumped) = wire.produce("events", 0, batch(&["after"])).await;
    assert!(jumped > 1 << 40, "{jumped}");
    assert_eq!(
        values(&wire.fetch("events", 0, 0).await),
        ["before", "after"]
    );
    for offset in [1, 5, jumped] {
        let data = wire.fetch("events", 0, offset).await;
        assert_eq!(
            (records(&data)[0].offset, data.log_start_offset),
            (jumped, 0)
        );
    }

    let trim = v1::TrimRequest {
        address: "topic/test/events".into(),
        partition: 0,
        extent: Some(v1::trim_request::Extent::Before(jumped.cast_unsigned())),
    };
    node.admin().await.trim(trim).await.unwrap();
    assert_eq!(wire.fetch("events", 0, 0).await.error_code, 1);
    for offset in [1, 5, jumped] {
        assert_eq!(values(&wire.fetch("events", 0, offset).await), ["after"]);
    }
}

/// With this error, Kafka Streams builds its state anew, without the records that are lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_store_that_is_ahead_of_a_restored_changelog_is_out_of_range() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    wire.client_id = "app-StreamThread-1-restore-consumer";
    wire.produce("events", 0, batch(&["before"])).await;
    let control = channel(node.running().addresses().control.to_string()).await;
    let mut membership = MembershipClient::new(control);
    membership.restore(RestoreRequest::default()).await.unwrap();

    assert_eq!(wire.fetch("events", 0, 2).await.error_code, 1);
    let (_, jumped) = wire.produce("events", 0, batch(&["after"])).await;
    for (offset, code) in [(0, 0), (1, 0), (2, 1), (jumped, 0)] {
        let data = wire.fetch("events", 0, offset).await;
        assert_eq!(data.error_code, code, "{offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_metered_from_the_offset_that_is_fetched() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    let three = batch(&["a", "b", "c"]);
    assert_eq!(wire.produce("events", 0, three).await.0, 0);
    wire.fetch("events", 0, 1).await;
    assert_eq!(crate::listeners::metered(&node, "kafka").await, [3.0, 2.0]);
}
