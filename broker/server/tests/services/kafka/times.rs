//! The times of records: the producer's, or with `LogAppendTime` the broker's.

use bytes::{Buf as _, Bytes};
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::records::{Record, TimestampType};

use super::admin::{create, new_topic, open};
use super::wire::{Wire, batch_of, name, produce, record, records};

pub(super) const LARGEST: i64 = -3;
/// Place of the latest time in a batch.
const MAX_TIMESTAMP_AT: usize = 35;

fn at(times: &[i64]) -> Bytes {
    let timed = |timestamp: &i64| Record {
        timestamp: *timestamp,
        ..record("m")
    };
    batch_of(times.iter().map(timed).collect())
}

/// Offset and time of the record that a search finds.
pub(super) async fn find(wire: &mut Wire, topic: &str, time: i64) -> (i64, i64) {
    let partition = ListOffsetsPartition::default().with_timestamp(time);
    let topic = ListOffsetsTopic::default().with_name(name(topic));
    let topics = vec![topic.with_partitions(vec![partition])];
    let request = ListOffsetsRequest::default().with_topics(topics);
    let found = &wire.call(7, &request).await.topics[0].partitions[0];
    assert_eq!(found.error_code, 0);
    (found.offset, found.timestamp)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_goes_by_the_times_of_producers() {
    let (_node, mut wire) = open().await;
    assert_eq!(find(&mut wire, "owned", LARGEST).await, (-1, -1));
    wire.produce("owned", 0, at(&[200, 100, 500])).await;
    wire.produce("owned", 0, at(&[900, 900, 300])).await;
    for (time, found) in [
        (0, (0, 200)),
        (201, (2, 500)),
        (900, (3, 900)),
        (901, (-1, -1)),
        (LARGEST, (3, 900)),
    ] {
        assert_eq!(find(&mut wire, "owned", time).await, found, "{time}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_append_time_producer_consumer_and_search_see_the_same_times() {
    let (_node, mut wire) = open().await;
    let settings = [("message.timestamp.type", "LogAppendTime")];
    create(&mut wire, new_topic("t", &settings)).await;
    let mut told: Vec<i64> = Vec::new();
    while told.first() == told.last() {
        let response = wire.call(12, &produce("t", 0, at(&[900, 100]))).await;
        let time = response.responses[0].partition_responses[0].log_append_time_ms;
        assert!(time > 900);
        told.extend([time; 2]);
    }

    let data = wire.fetch("t", 0, 0).await;
    let (fetched, batches) = (records(&data), data.records.unwrap());
    // Clients take this kind of time from the batch's header, which the library does not.
    let batches = batches.chunks(at(&[900, 100]).len());
    let time = |batch: &[u8]| (&batch[MAX_TIMESTAMP_AT..]).get_i64();
    let times: Vec<i64> = batches.flat_map(|batch| [time(batch); 2]).collect();
    assert_eq!(times, told);
    assert!(
        fetched
            .iter()
            .all(|it| it.timestamp_type == TimestampType::LogAppend)
    );
    let last = (i64::try_from(told.len()).unwrap() - 2, told[told.len() - 1]);
    assert_eq!(find(&mut wire, "t", 901).await, (0, told[0]));
    assert_eq!(find(&mut wire, "t", told[0] + 1).await, last);
    assert_eq!(find(&mut wire, "t", LARGEST).await, last);
}
