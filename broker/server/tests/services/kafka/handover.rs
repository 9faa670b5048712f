//! What a client of Kafka is told when another cluster has taken over its topic.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::OffsetFetchRequest;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use millrace_proto::v1;

use super::cursors::commit;
use super::groups::{coordinating, id};
use super::link::{link, promote, reaches};
use super::metadata::about;
use super::wire::{batch, name, produce};
use super::{connect, node};
use crate::support::{Node, eventually, queue, topic, within};

async fn send(wire: &mut super::Wire) -> i16 {
    wire.produce("events", 0, batch(&["a"])).await.0
}

/// The old and the new side after a planned promotion of `events`.
pub(super) async fn taken_over() -> (Node, Node) {
    taken_over_beside(Vec::new()).await
}

pub(super) async fn taken_over_beside(mut objects: Vec<v1::TopologyObject>) -> (Node, Node) {
    objects.push(topic("events", 1));
    let (old, new) = tokio::join!(node(objects), node(Vec::new()));
    assert_eq!(send(&mut connect(&old).await).await, 0);
    let source = format!("http://{}", old.running().addresses().clients);
    link(&new, source).await.unwrap();
    reaches(&new, "events", 1).await;
    promote(&new, &[]).await.unwrap();
    let moved = ResponseError::RebootstrapRequired.code();
    eventually("the old side sends clients away", || async {
        let mut wire = connect(&old).await;
        wire.call(13, &about(&["events"])).await.error_code == moved
    })
    .await;
    (old, new)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_that_sends_before_it_asks_is_sent_to_its_bootstrap_address() {
    let (old, _new) = taken_over().await;
    let moved = ResponseError::RebootstrapRequired.code();
    let mut wire = connect(&old).await;
    for _ in 0..2 {
        assert_eq!(
            send(&mut wire).await,
            ResponseError::NotLeaderOrFollower.code()
        );
    }
    assert_eq!(wire.call(13, &about(&["events"])).await.error_code, moved);
    assert_eq!(wire.frame().await, None);

    // Nothing else would make a producer that gets no responses ask.
    let mut wire = connect(&old).await;
    let unanswered = produce("events", 0, batch(&["a"])).with_acks(0);
    wire.send(9, &unanswered).await;
    assert_eq!(wire.frame().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_only_produces_is_closed_in_the_end() {
    let (old, _new) = taken_over().await;
    let (mut wire, request) = (connect(&old).await, produce("events", 0, batch(&["a"])));
    within(async {
        wire.send(12, &request).await;
        while wire.frame().await.is_some() {
            tokio::time::sleep(Duration::from_millis(100)).await; // polls
            wire.send(12, &request).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_commits_or_asks_for_its_offsets_is_sent_away() {
    let (old, _new) = taken_over().await;
    let mut wire = coordinating(&old).await;
    let request = commit("readers", "events", &[(0, 1)]);
    wire.send(8, &request).await;
    assert_eq!(wire.frame().await, None);

    let topic = OffsetFetchRequestTopic::default().with_name(name("events"));
    let request = OffsetFetchRequest::default()
        .with_group_id(id("readers"))
        .with_topics(Some(vec![topic.with_partition_indexes(vec![0])]));
    let mut wire = connect(&old).await;
    wire.send(7, &request).await;
    assert_eq!(wire.frame().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_client_is_sent_away_before_it_names_a_topic_unless_something_is_left_for_it() {
    let foreign = v1::TopologyObject {
        address: "topic/other/events".into(),
        ..topic("events", 1)
    };
    for (left, expected) in [
        (vec![], ResponseError::RebootstrapRequired.code()),
        (vec![queue("jobs")], 0),
        (vec![foreign], 0),
    ] {
        let (old, _new) = taken_over_beside(left).await;

        let brokers = connect(&old).await.call(13, &about(&[])).await;

        assert_eq!(brokers.error_code, expected);
    }
}
