//! What a client of Kafka is told when another cluster has taken over its topic.

use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeTopicPartitionsRequest, FindCoordinatorRequest, MetadataRequest,
    OffsetFetchRequest,
};
use millrace_proto::v1;

use super::cursors::commit;
use super::groups::{coordinating, id, join};
use super::link::{link_of, promote, reaches};
use super::metadata::{about, listed};
use super::nodes::three;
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
    take_over(&old, &new, "test/*").await;
    (old, new)
}

/// Writes a record to `events`, and promotes the topics of a pattern.
pub(super) async fn take_over(old: &Node, new: &Node, pattern: &str) {
    assert_eq!(send(&mut connect(old).await).await, 0);
    let source = format!("http://{}", old.running().addresses().clients);
    link_of(new, source, pattern).await.unwrap();
    reaches(new, "events", 1).await;
    promote(new, &[]).await.unwrap();
    let moved = ResponseError::RebootstrapRequired.code();
    eventually("the old side sends clients away", || async {
        let mut wire = connect(old).await;
        wire.client_id = "probe";
        wire.call(13, &about(&["events"])).await.error_code == moved
    })
    .await;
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

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_client_that_has_named_a_moved_topic_is_sent_away_for_a_while() {
    let (old, _new) = taken_over_beside(vec![queue("jobs")]).await;
    let topic = TopicRequest::default().with_name(name("events"));
    let describe = DescribeTopicPartitionsRequest::default().with_topics(vec![topic]);
    let mut wire = connect(&old).await;
    wire.send(0, &describe).await;
    within(async { while wire.frame().await.is_some() {} }).await;
    let brokers = async |client_id, version| {
        let mut wire = connect(&old).await;
        wire.client_id = client_id;
        let response = wire.call(version, &about(&[])).await;
        (response.error_code, response.brokers.len())
    };

    let moved = ResponseError::RebootstrapRequired.code();
    for _ in 0..2 {
        assert_eq!(brokers("test", 13).await, (moved, 0));
    }
    // Another client goes on, and so does one that would not return to its bootstrap addresses.
    assert_eq!(brokers("other", 13).await, (0, 1));
    assert_eq!(brokers("test", 12).await, (0, 1));
    eventually("the client is served again", || async {
        brokers("test", 13).await == (0, 1)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_client_that_one_broker_has_refused_is_sent_away_by_all() {
    let (old, new) = tokio::join!(three(), node(Vec::new()));
    let source = format!("http://{}", old[0].running().addresses().clients);
    link_of(&new, source, "test/events").await.unwrap();
    reaches(&new, "events", 0).await;
    promote(&new, &[]).await.unwrap();
    let moved = ResponseError::RebootstrapRequired.code();

    eventually("the other brokers refuse it too", || async {
        connect(&old[0]).await.call(13, &about(&["events"])).await;
        let mut codes = Vec::new();
        for other in &old[1..] {
            codes.push(connect(other).await.call(13, &about(&[])).await.error_code);
        }
        codes == [moved; 2]
    })
    .await;

    let mut wire = connect(&old[1]).await;
    wire.client_id = "other";
    assert_eq!(wire.call(13, &about(&[])).await.error_code, 0);
}

fn of_consumer(topic: &str) -> MetadataRequest {
    about(&[topic]).with_allow_auto_topic_creation(false)
}

/// A connection that begins as those of librdkafka do, and has used this many correlation ids.
async fn of_librdkafka(node: &Node, ids: usize) -> super::Wire {
    let mut wire = coordinating(node).await;
    for _ in 0..ids {
        wire.call(3, &ApiVersionsRequest::default()).await;
    }
    wire
}

async fn knowing_no_topic(mut wire: super::Wire) -> super::Wire {
    assert_eq!(wire.call(13, &about(&[])).await.error_code, 0);
    wire
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_consumer_of_librdkafka_that_starts_finds_a_topic_that_has_moved() {
    let (old, _new) = taken_over_beside(vec![queue("jobs")]).await;
    let (moved, request) = (
        ResponseError::RebootstrapRequired.code(),
        of_consumer("events"),
    );
    let starting = async || knowing_no_topic(of_librdkafka(&old, 1).await).await;
    let mut wire = starting().await;

    assert_eq!(listed(&wire.call(13, &request).await), [("events", 0, 1)]);

    within(async { while wire.call(13, &request).await.error_code != moved {} }).await;
    assert_eq!(wire.frame().await, None);
    for (mut wire, topic) in [
        (knowing_no_topic(connect(&old).await).await, "events"),
        (of_librdkafka(&old, 1).await, "events"),
        // The other cluster may have it by now.
        (starting().await, "later"),
    ] {
        assert_eq!(wire.call(13, &of_consumer(topic)).await.error_code, moved);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_could_not_join_is_sent_away_twelve_times_but_no_new_one() {
    let (old, _new) = taken_over_beside(vec![queue("jobs")]).await;
    let mut wire = of_librdkafka(&old, 1).await;
    wire.send(3, &join("readers")).await;
    assert_eq!(wire.frame().await, None);

    for ids in 1..=14 {
        let mut wire = of_librdkafka(&old, ids).await;
        let code = wire.call(13, &about(&[])).await.error_code;

        let is_sent_away = code == ResponseError::RebootstrapRequired.code();
        assert_eq!(is_sent_away, (2..=13).contains(&ids), "after {ids} ids");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_librdkafka_has_time_to_connect_before_it_learns_its_coordinator() {
    let (old, _new) = taken_over_beside(vec![queue("jobs")]).await;
    let mut wire = knowing_no_topic(of_librdkafka(&old, 1).await).await;
    let request = FindCoordinatorRequest::default().with_key("readers".into());
    let asked = Instant::now();

    assert_eq!(wire.call(2, &request).await.error_code, 0);

    assert!(asked.elapsed() >= Duration::from_millis(300));
    let found = wire.call(13, &of_consumer("events")).await;
    assert_eq!(listed(&found), [("events", 0, 1)]);
}

/// Asks for a coordinator, and again as librdkafka does when it cannot use that one.
async fn search_twice(node: &Node, kind: i8, metadata: Option<i16>) -> (super::Wire, [i16; 2]) {
    let request = FindCoordinatorRequest::default().with_key("readers".into());
    let (mut wire, request) = (of_librdkafka(node, 1).await, request.with_key_type(kind));
    if let Some(version) = metadata {
        wire.call(version, &about(&[])).await;
    }
    let first = wire.call(2, &request).await.error_code;
    tokio::time::sleep(Duration::from_millis(500)).await; // polls
    let second = wire.call(2, &request).await.error_code;
    (wire, [first, second])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_keeps_looking_for_its_coordinator_has_to_forget_the_old_one() {
    let (old, new) = taken_over_beside(vec![queue("jobs")]).await;
    let (unlinked, none) = (
        node(Vec::new()).await,
        ResponseError::CoordinatorNotAvailable,
    );

    let (mut wire, codes) = search_twice(&old, 0, None).await;
    assert_eq!((codes, wire.frame().await), ([0, 0], None));
    for kind in [0, 1] {
        assert_eq!(search_twice(&new, kind, Some(12)).await.1, [0, none.code()]);
        assert_eq!(search_twice(&unlinked, kind, Some(13)).await.1, [0, 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_that_confirms_its_coordinator_loses_it_only_once() {
    let (_old, new) = taken_over().await;
    let (mut wire, _) = search_twice(&new, 1, Some(13)).await;
    let request = FindCoordinatorRequest::default().with_key("readers".into());
    let request = request.with_key_type(1);

    // librdkafka 2.17 asks again half a second after it has found its coordinator.
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(500)).await; // polls
        assert_eq!(wire.call(2, &request).await.error_code, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_monitor_of_another_library_finds_its_coordinator_each_time() {
    let (old, new) = taken_over_beside(vec![queue("jobs")]).await;

    for side in [&old, &new] {
        let (mut wire, codes) = search_twice(side, 0, Some(11)).await;

        assert_eq!(codes, [0, 0]);
        assert_eq!(wire.call(11, &about(&[])).await.error_code, 0);
    }
}
