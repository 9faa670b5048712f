//! Versions, the order of responses, and the end of a connection.

use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, ProduceRequest};

use super::wire::{batch, fetch, produce, produced, values};
use super::{connect, node};
use crate::support::topic;

#[tokio::test(flavor = "multi_thread")]
async fn a_version_of_api_versions_that_is_too_new_is_refused_in_version_0() {
    let node = node(vec![]).await;
    let mut wire = connect(&node).await;
    wire.send_frame(&[0, 18, 0, 99, 0, 0, 0, 7, 0xff]).await;
    let refused = wire.receive::<ApiVersionsRequest>(0, 7).await;
    let row = &refused.api_keys[0];
    assert_eq!(
        (refused.error_code, row.api_key, row.max_version),
        (35, 18, 4)
    );

    for version in 0..=4 {
        let served = wire.call(version, &ApiVersionsRequest::default()).await;
        let produce = served.api_keys.iter().find(|row| row.api_key == 0).unwrap();
        assert_eq!((served.error_code, produce.min_version), (0, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_keep_the_order_of_their_requests_and_acks_0_has_none() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    let mut answered = Vec::new();
    for number in 0..200 {
        let request = produce("events", 0, batch(&[&number.to_string()]));
        let id = wire
            .send(9, &request.with_acks(i16::from(number % 2 == 0)))
            .await;
        answered.extend((number % 2 == 0).then_some((id, number)));
    }
    let last = wire.send(12, &fetch("events", &[(0, 0)])).await;

    for (id, offset) in answered {
        let response = wire.receive::<ProduceRequest>(9, id).await;
        assert_eq!(produced(&response), (0, offset));
    }
    let fetched = wire.receive::<FetchRequest>(12, last).await;
    let all: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    assert_eq!(values(&fetched.responses[0].partitions[0]), all);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_closes_only_its_own_connection() {
    let node = node(vec![topic("events", 1)]).await;
    let mut other = connect(&node).await;
    let metadata_of_many = b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x01\0\0\x7f\xff\xff\xff";
    let produce_version_2 = b"\0\0\0\x0a\0\0\0\x02\0\0\0\x01\0\0";
    for bytes in [
        &metadata_of_many[..],
        produce_version_2,
        b"\x7f\xff\xff\xff\0\0\0\x09",
        b"\0\0\0\x04\x7f\0\0\0",
        b"\0\0\0\0",
    ] {
        let mut wire = connect(&node).await;
        wire.send_bytes(bytes).await;
        assert_eq!(wire.frame().await, None, "{bytes:?}");
    }
    assert_eq!(other.produce("events", 0, batch(&["a"])).await, (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_answers_a_waiting_fetch_and_closes_the_connection() {
    let mut node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    let first = wire.send(9, &produce("events", 0, batch(&["a"]))).await;
    let waiting = fetch("events", &[(0, 1)]).with_max_wait_ms(30_000);
    let id = wire.send(12, &waiting).await;
    wire.receive::<ProduceRequest>(9, first).await;

    let reading = async move {
        wire.receive::<FetchRequest>(12, id).await;
        assert_eq!(wire.frame().await, None);
    };
    tokio::join!(node.stop(), reading);
}
