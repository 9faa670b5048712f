//! Batches that topics store as they came, and what each kind of reader gets of them.

use bytes::{BufMut as _, Bytes};
use millrace_proto::v1;

use super::admin::{create, new_topic, open};
use super::compaction::keyed;
use super::nodes::three;
use super::wire::{Wire, batch, batch_of, fetch, record, values};
use super::{connect, node};
use crate::search;
use crate::support::{
    Node, acknowledged, eventually, message, payload, payloads, publish_request, queue_with,
    refused, topic,
};

const EVENTS: &str = "topic/test/events";
/// Places in a batch.
const LENGTH_AT: usize = 8;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const RECORDS_AT: usize = 61;

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn zstd(values: &[String]) -> Bytes {
    let plain = batch_of(values.iter().map(|value| record(value)).collect());
    compressed(&plain)
}

/// A batch in the format of zstd. Only a block that repeats one byte gets smaller.
fn compressed(plain: &[u8]) -> Bytes {
    let mut batch = plain[..RECORDS_AT].to_vec();
    batch[ATTRIBUTES_AT + 1] = 4;
    batch.put_slice(&[0x28, 0xb5, 0x2f, 0xfd, 0, 0x58]);
    for block in plain[RECORDS_AT..].chunks(100_000) {
        let is_run = block.iter().all(|byte| *byte == block[0]);
        batch.put_uint_le(((block.len() as u64) << 3) | (u64::from(is_run) << 1), 3);
        batch.put_slice(if is_run { &block[..1] } else { block });
    }
    batch.put_slice(&[1, 0, 0]);
    let length = u32::try_from(batch.len() - LENGTH_AT - 4).unwrap();
    (&mut batch[LENGTH_AT..]).put_u32(length);
    let checksum = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    (&mut batch[CHECKSUM_AT..]).put_u32(checksum);
    batch.into()
}

/// The batch as a consumer gets it.
fn at(offset: u64, batch: &[u8]) -> Vec<u8> {
    [&offset.to_be_bytes(), &batch[LENGTH_AT..]].concat()
}

async fn read(node: &Node, offset: u64, messages_max: u32) -> Vec<(u64, String)> {
    let at = Some(v1::position::At::Offset(offset));
    let request = v1::ReadRequest {
        address: EVENTS.into(),
        from: Some(v1::Position { at }),
        messages_max,
        bytes_max: 1 << 20,
        ..Default::default()
    };
    let answer = node.reader().await.read(request).await.unwrap();
    let messages = answer.into_inner().messages.into_iter();
    messages
        .map(|it| (it.offset, payload(&it.message)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_batch_comes_back_as_it_was_sent_and_as_messages() {
    let mut node = node(vec![topic("events", 1)]).await;
    let (all, last) = (numbers(25_000), batch(&["last"]));
    let long = zstd(&all);
    let mut wire = connect(&node).await;
    assert_eq!(wire.produce("events", 0, long.clone()).await, (0, 0));
    assert_eq!(wire.produce("events", 0, last.clone()).await, (0, 25_000));
    node.publish(EVENTS, vec![message("native")]).await;
    assert_eq!(wire.produce("events", 0, last.clone()).await, (0, 25_002));
    drop(wire);
    let stored = [at(0, &long), at(25_000, &last)].concat();
    let tail = ["24999", "last", "native", "last"];

    // The restart moves the batches from memory to a segment.
    for restarts in [true, false] {
        eventually("the partition is served", || async {
            connect(&node).await.fetch("events", 0, 0).await.error_code == 0
        })
        .await;
        let mut wire = connect(&node).await;
        let mut data = wire.fetch("events", 0, 20_000).await;
        let batches = data.records.as_mut().unwrap().split_to(stored.len());
        assert!(batches == stored);
        assert_eq!(values(&data), tail[2..]);
        let before_zstd = wire.call(9, &fetch("events", &[(0, 24_999)])).await;
        assert_eq!(values(&before_zstd.responses[0].partitions[0]), tail);

        let expected: Vec<_> = (24_999..).zip(tail.map(String::from)).collect();
        assert_eq!(read(&node, 24_999, 10).await, expected);
        assert_eq!(read(&node, 24_999, 3).await, expected[..3]);
        assert_eq!(read(&node, 7, 1).await, [(7, "7".to_owned())]);
        let newest = search::page(&node, search::of(EVENTS, 5)).await;
        let expected = ["last", "native", "last", "24999", "24998"];
        assert_eq!(search::texts(&newest.messages), expected);
        drop(wire);
        if restarts {
            node.restart().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_takes_a_large_record_whose_compressed_batch_fits() {
    let (_node, mut wire) = open().await;
    let created = create(&mut wire, new_topic("t", &[("cleanup.policy", "compact")])).await;
    assert_eq!(created.error_code, 0);
    let value = "x".repeat(1_500_000);
    let plain = keyed(&[("a", value.as_str())]);
    let small = compressed(&plain);

    assert_eq!(wire.produce("t", 0, plain).await, (10, -1));
    assert_eq!(wire.produce("t", 0, small.clone()).await, (0, 0));
    let stored = wire.fetch("t", 0, 0).await.records.unwrap();
    assert!(stored == at(0, &small));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_queue_gets_each_message_of_a_long_batch_once() {
    let binding = v1::Binding {
        topic: EVENTS.into(),
        pattern: "#".into(),
        ..Default::default()
    };
    let bound = queue_with("copies", |spec| {
        spec.bindings = vec![binding];
        spec.delivery.get_or_insert_default().max_in_flight = 10_000;
    });
    let node = node(vec![topic("events", 1), bound]).await;
    let all = numbers(2_500);
    let mut wire = connect(&node).await;
    assert_eq!(wire.produce("events", 0, zstd(&all)).await, (0, 0));
    let mut copied = Vec::new();
    while copied.len() < all.len() {
        copied.extend(payloads(&node.receive("queue/test/copies", 1000).await));
    }
    assert_eq!(copied, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_forwards_a_long_batch_as_it_is() {
    let (nodes, long) = (three().await, zstd(&numbers(70_000)));
    for (offset, node) in (0..).step_by(70_000).zip(&nodes) {
        node.has_every_feature().await;
        let address = node.running().addresses().listeners["kafkasingle"];
        eventually("the batch is stored", || async {
            let mut wire = Wire::connect(address).await;
            wire.produce("events", 0, long.clone()).await.0 == 0
        })
        .await;
        eventually("the node's replica hands it out", || async {
            let data = Wire::connect(address)
                .await
                .fetch("events", 0, offset)
                .await;
            let stored = at(offset.cast_unsigned(), &long);
            data.records.is_some_and(|it| it.starts_with(&stored))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_kafka_that_arrives_by_grpc_is_checked() {
    let node = node(vec![topic("events", 1), queue_with("jobs", |_| {})]).await;
    let publish = async |address: &str, count, records: Bytes| {
        let batch = v1::RecordBatch {
            count,
            records,
            codec: v1::record_batch::Codec::Kafka.into(),
            ..Default::default()
        };
        let request = v1::PublishRequest {
            batches: vec![batch],
            partition: Some(0),
            ignore_keys: true,
            ..publish_request(address, Vec::new())
        };
        let answer = node.publisher().await.publish(request).await.unwrap();
        answer.into_inner().results.remove(0)
    };
    let good = batch(&["a", "b"]);
    for (address, count, records, field) in [
        (EVENTS, 3, good.clone(), "batches[0].count"),
        (EVENTS, 2, good.slice(1..), "batches[0].records"),
        ("queue/test/jobs", 2, good.clone(), "batches[0].codec"),
    ] {
        let result = publish(address, count, records).await;
        assert_eq!(refused(&result).metadata["field"], field);
    }
    let offsets = acknowledged(&publish(EVENTS, 2, good).await)
        .offsets
        .unwrap();
    assert_eq!((offsets.first, offsets.end), (0, 2));
    assert_eq!(read(&node, 1, 5).await, [(1, "b".to_owned())]);
}
