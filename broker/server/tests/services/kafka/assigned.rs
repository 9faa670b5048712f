//! Groups of `group.protocol=consumer`, whose partitions the broker assigns.

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    DescribeGroupsRequest, ListGroupsRequest, MetadataRequest, TopicName,
};

use super::cursors::{commit, committed};
use super::groups::{coordinating, enter, id, join};
use super::link::{link, promote};
use super::metadata::about;
use super::wire::batch;
use super::{connect, node};
use crate::group_stream::{self, Member};
use crate::support::{Node, eventually, topic, within};

const GROUP: &str = "readers";

fn joining(member: &'static str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(id(GROUP))
        .with_member_id(member.into())
        .with_rebalance_timeout_ms(300_000)
        .with_subscribed_topic_names(Some(vec![TopicName("t".into())]))
        .with_topic_partitions(Some(Vec::new()))
}

/// The heartbeat of a member that has done what a response says.
fn after(response: &ConsumerGroupHeartbeatResponse) -> ConsumerGroupHeartbeatRequest {
    let topics = response
        .assignment
        .iter()
        .flat_map(|it| &it.topic_partitions);
    let topics = topics.map(|it| {
        let topic = TopicPartitions::default().with_topic_id(it.topic_id);
        topic.with_partitions(it.partitions.clone())
    });
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(id(GROUP))
        .with_member_id(response.member_id.clone().unwrap())
        .with_member_epoch(response.member_epoch)
        .with_topic_partitions(Some(topics.collect()))
}

fn partitions(response: &ConsumerGroupHeartbeatResponse) -> Vec<Vec<i32>> {
    assert_eq!(response.error_code, 0, "{response:?}");
    let topics = response
        .assignment
        .iter()
        .flat_map(|it| &it.topic_partitions);
    topics.map(|it| it.partitions.clone()).collect()
}

#[tokio::test]
async fn a_consumer_shares_a_group_with_a_native_reader() {
    let node = node(vec![topic("t", 2)]).await;
    let mut wire = coordinating(&node).await;
    // In version 0, the broker gives the member its id.
    let first = wire.call(0, &joining("")).await;
    assert_eq!(partitions(&first), [[0, 1]]);

    let mut native = Member::open(&node, group_stream::open("native")).await;
    within(async { while partitions(&wire.call(1, &after(&first)).await) != [[0]] {} }).await;
    let revoked = wire.call(1, &after(&first)).await;
    let last = commit(GROUP, "t", &[(1, 0)])
        .with_generation_id_or_member_epoch(first.member_epoch)
        .with_member_id(first.member_id.clone().unwrap());
    assert_eq!(committed(&wire.call(9, &last).await), [0]);
    let released = wire.call(1, &after(&revoked)).await;
    assert_eq!(native.assigned().await.partition, 1);
    assert_eq!(committed(&wire.call(9, &last).await), [113]);

    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![id(GROUP)]);
    let described = &wire.call(1, &describe).await.groups[0];
    assert_eq!(described.group_state.as_str(), "Stable");
    assert_eq!(described.assignor_name.as_str(), "uniform");
    let mut members = described.members.iter();
    let of_native = members.find(|it| it.member_id.as_str() == "native");
    let of_native = &of_native.unwrap().assignment.topic_partitions[0];
    assert_eq!(of_native.topic_name.as_str(), "t");
    let older = DescribeGroupsRequest::default().with_groups(vec![id(GROUP)]);
    let members = &wire.call(5, &older).await.groups[0].members;
    let bytes = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x01\xff\xff\xff\xff";
    assert!(members.iter().any(|it| *it.member_assignment == *bytes));
    let listed = wire.call(5, &ListGroupsRequest::default()).await;
    assert_eq!(listed.groups[0].group_type.as_str(), "consumer");

    let left = wire.call(1, &after(&released).with_member_epoch(-1)).await;
    assert_eq!((left.error_code, left.member_epoch), (0, -1));
    assert_eq!(native.assigned().await.partition, 0);
}

/// franz-go stops using a topic whose id has changed.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_keeps_its_id_in_a_promotion_and_a_failback() {
    let source = |of: &Node| format!("http://{}", of.running().addresses().clients);
    // The log id that `t` has in the east belongs to another topic in the west.
    let (east, west) = tokio::join!(node(vec![topic("t", 2)]), node(vec![topic("own", 1)]));
    let first = connect(&east).await.call(12, &about(&["t"])).await.topics[0].topic_id;
    for (old, new) in [(&east, &west), (&west, &east)] {
        link(new, source(old)).await.unwrap();
        eventually("it can be promoted", || async {
            promote(new, &[]).await.is_ok()
        })
        .await;
        let mut wire = coordinating(new).await;
        eventually("the topic is served", || async {
            connect(new).await.produce("t", 1, batch(&["a"])).await.0 == 0
        })
        .await;
        let topic = MetadataRequestTopic::default().with_name(None);
        let by_id = MetadataRequest::default().with_topics(Some(vec![topic.with_topic_id(first)]));
        let found = &wire.call(12, &by_id).await.topics[0];
        assert_eq!((found.error_code, found.partitions.len()), (0, 2));

        let joined = wire.call(1, &joining("a")).await;
        let assigned = &joined.assignment.as_ref().unwrap().topic_partitions[0];
        assert_eq!((assigned.topic_id, assigned.partitions.len()), (first, 2));
        // The partition stays with its owner for as long as that reports it.
        let second = wire.call(1, &joining("b")).await;
        let revoked = wire.call(1, &after(&joined)).await;
        assert_eq!(partitions(&revoked), [[0]]);
        assert_eq!(partitions(&wire.call(1, &after(&joined)).await), [[0]]);
        assert!(partitions(&wire.call(1, &after(&second)).await).is_empty());
        wire.call(1, &after(&revoked)).await;
        assert_eq!(partitions(&wire.call(1, &after(&second)).await), [[1]]);
        for member in [joined, second] {
            wire.call(1, &after(&member).with_member_epoch(-1)).await;
        }
    }
}

#[tokio::test]
async fn a_pattern_finds_whole_names_and_the_topics_that_appear_or_grow() {
    let node = node(vec![topic("ab", 1), topic("cab", 1)]).await;
    let mut wire = coordinating(&node).await;
    let request = joining("a").with_subscribed_topic_regex(Some("a.".into()));
    let joined = wire.call(1, &request).await;
    assert_eq!(partitions(&joined), [[0]]);

    node.declare(vec![topic("ab", 2), topic("t", 3)]).await;

    let grown = wire.call(1, &after(&joined)).await;
    assert_eq!(partitions(&grown), [vec![0, 1], vec![0, 1, 2]]);
}

#[tokio::test]
async fn each_refusal_of_a_heartbeat_has_its_own_code() {
    let node = node(vec![topic("t", 1)]).await;
    let mut wire = coordinating(&node).await;
    let fixed = |member| joining(member).with_instance_id(Some("pod".into()));
    let joined = wire.call(1, &fixed("a")).await;
    enter(&mut wire, 3, "classic").await;

    for (request, code) in [
        (joining("b").with_member_epoch(1), 25),
        (joining("b").with_rebalance_timeout_ms(-1), 42),
        (joining("b").with_group_id(id("classic")), 69),
        (fixed("b").with_member_epoch(1), 82),
        (after(&joined).with_member_epoch(99), 110),
        (fixed("b"), 111),
        (joining("b").with_server_assignor(Some("x".into())), 112),
        (
            joining("b").with_subscribed_topic_regex(Some("a)(b".into())),
            128,
        ),
    ] {
        assert_eq!(wire.call(1, &request).await.error_code, code, "{request:?}");
    }
    assert_eq!(wire.call(3, &join(GROUP)).await.error_code, 23);
    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![id("classic")]);
    assert_eq!(wire.call(0, &describe).await.groups[0].error_code, 69);

    let paused = wire.call(1, &fixed("a").with_member_epoch(-2)).await;
    assert_eq!((paused.error_code, paused.member_epoch), (0, -2));
    let back = wire.call(1, &fixed("b")).await;
    assert_eq!(back.member_epoch, joined.member_epoch);
}
