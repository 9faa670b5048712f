//! The cursors of consumer groups, over Kafka's protocol and the service `Groups`.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    ListGroupsRequest, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest,
    OffsetFetchRequest,
};
use millrace_proto::v1;
use millrace_proto::v1::groups_client::GroupsClient;
use millrace_proto::v1::position::{At, Earliest, Latest};
use millrace_server::config::ClientQuotas;
use tonic::Code;

use super::groups::{coordinating, enter, id, join};
use super::login::log_in;
use super::wire::{Wire, name};
use super::{connect, listening, node};
use crate::access::using;
use crate::support::{Node, assert_refused, by, eventually, message, topic};

const EVENTS: &str = "topic/test/events";
const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}, {name: eve, token: of-eve}]
rights:
- {users: [ann, bob], verbs: [consume, browse], consumerGroups: ['test/g']}
- {users: [ann, eve], verbs: [consume], topics: ['test/events']}
";

/// A commit of a client that is no member.
pub(super) fn commit(group: &str, topic: &str, offsets: &[(i32, i64)]) -> OffsetCommitRequest {
    let partitions = offsets.iter().map(|(index, offset)| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(*index)
            .with_committed_offset(*offset)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(name(topic))
        .with_partitions(partitions.collect());
    OffsetCommitRequest::default()
        .with_group_id(id(group))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

/// The error codes of all partitions.
pub(super) fn committed(response: &OffsetCommitResponse) -> Vec<i16> {
    let partitions = response.topics.iter().flat_map(|it| &it.partitions);
    partitions.map(|it| it.error_code).collect()
}

/// Error code and offset of a partition of `events`.
pub(super) async fn cursor(wire: &mut Wire, version: i16, group: &str, index: i32) -> (i16, i64) {
    let request = OffsetFetchRequest::default();
    if version < 8 {
        let topic = OffsetFetchRequestTopic::default().with_name(name("events"));
        let topics = Some(vec![topic.with_partition_indexes(vec![index])]);
        let request = request.with_group_id(id(group)).with_topics(topics);
        let found = &wire.call(version, &request).await.topics[0].partitions[0];
        return (found.error_code, found.committed_offset);
    }
    let topic = OffsetFetchRequestTopics::default().with_name(name("events"));
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(id(group))
        .with_topics(Some(vec![topic.with_partition_indexes(vec![index])]));
    let response = wire.call(version, &request.with_groups(vec![group])).await;
    let found = &response.groups[0].topics[0].partitions[0];
    assert_eq!(found.committed_leader_epoch, -1);
    (found.error_code, found.committed_offset)
}

/// Topic, partition and offset of all cursors of the group `g`.
async fn all_cursors(wire: &mut Wire) -> Vec<String> {
    let request = OffsetFetchRequest::default().with_group_id(id("g"));
    let mut all = Vec::new();
    for topic in wire.call(7, &request.with_topics(None)).await.topics {
        for it in topic.partitions {
            let (topic, index) = (topic.name.as_str(), it.partition_index);
            all.push(format!("{topic} {index} {}", it.committed_offset));
        }
    }
    all
}

fn describe() -> v1::DescribeGroupRequest {
    v1::DescribeGroupRequest {
        namespace: "test".into(),
        name: "g".into(),
    }
}

fn reset(to: At, dry_run: bool) -> v1::ResetGroupRequest {
    v1::ResetGroupRequest {
        namespace: "test".into(),
        name: "g".into(),
        to: Some(v1::Position { at: Some(to) }),
        dry_run,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_partition_of_a_commit_has_its_own_result_and_unread_cursors_can_be_deleted() {
    let node = node(vec![topic("events", 3), topic("old", 1)]).await;
    let mut wire = coordinating(&node).await;
    let mut request = commit("g", "events", &[(0, 5), (3, 1), (-1, 1), (1, 6), (2, 7)]);
    request.topics[0].partitions[3].committed_metadata = Some("x".repeat(4_097).into());
    for other in ["bad name", "missing", "old"] {
        request.topics.extend(commit("g", other, &[(0, 1)]).topics);
    }
    assert_eq!(
        committed(&wire.call(9, &request).await),
        [0, 3, 3, 12, 0, 3, 3, 0]
    );
    wire.call(9, &commit("g", "events", &[(2, -1)])).await;
    assert_eq!(all_cursors(&mut wire).await, ["events 0 5", "old 0 1"]);

    enter(&mut wire, 9, "g").await;
    assert_eq!(
        committed(&wire.call(9, &commit("g", "old", &[(0, 2)])).await),
        [25]
    );
    let topics = ["events", "old"].map(|topic| {
        OffsetDeleteRequestTopic::default()
            .with_name(name(topic))
            .with_partitions(vec![OffsetDeleteRequestPartition::default()])
    });
    let delete = OffsetDeleteRequest::default().with_group_id(id("g"));
    let deleted = wire.call(0, &delete.with_topics(topics.into())).await;
    let codes = deleted.topics.iter().map(|it| it.partitions[0].error_code);
    assert_eq!(codes.collect::<Vec<_>>(), [86, 0]);
    assert_eq!(all_cursors(&mut wire).await, ["events 0 5"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_made_anew_has_no_cursors() {
    let node = Node::with(|config| {
        listening(config);
        config.client_quotas = ClientQuotas::everywhere(10);
    })
    .await;
    let (mut wire, mut admin) = (coordinating(&node).await, node.admin().await);
    let object = v1::TopologyObject {
        address: EVENTS.into(),
        ..Default::default()
    };
    let objects = vec![object];
    let declare = v1::DeclareRequest { objects };
    admin.declare(declare.clone()).await.unwrap();
    assert_eq!(
        committed(&wire.call(9, &commit("g", "events", &[(0, 5)])).await),
        [0]
    );
    let delete = v1::DeleteRequest {
        addresses: vec![EVENTS.into()],
        ..Default::default()
    };
    admin.delete(delete).await.unwrap();
    admin.declare(declare).await.unwrap();
    assert_eq!(cursor(&mut wire, 9, "g", 0).await, (0, -1));

    let groups = GroupsClient::new(node.clients().await);
    eventually("the stored cursor is removed", || async {
        let list = v1::ListGroupsRequest {
            topic: EVENTS.into(),
            ..Default::default()
        };
        let listed = groups.clone().list(list).await.unwrap();
        listed.into_inner().groups.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_needs_a_right_to_its_group_and_one_to_its_topic() {
    let node = node(vec![topic("events", 1)]).await;
    let mut anyone = coordinating(&node).await;
    anyone.call(9, &commit("secret", "events", &[(0, 1)])).await;
    using(&node, USERS);
    let mut groups = GroupsClient::new(node.clients().await);
    for (user, code, offset, listed, shown) in [
        ("ann", 0, 5, 1, Some(1)),
        ("bob", 29, -1, 1, Some(0)),
        ("eve", 30, -1, 0, None),
    ] {
        let (mut wire, token) = (connect(&node).await, format!("of-{user}"));
        log_in(&mut wire, "PLAIN", &format!("\0{user}\0{token}")).await;
        assert_eq!(
            committed(&wire.call(9, &commit("g", "events", &[(0, 5)])).await),
            [code]
        );
        assert_eq!(cursor(&mut wire, 9, "g", 0).await, (code, offset));
        assert_eq!(all_cursors(&mut wire).await.len(), shown.unwrap_or(0));
        assert_eq!(wire.call(9, &join("secret")).await.error_code, 30);
        let all = wire.call(5, &ListGroupsRequest::default()).await;
        assert_eq!(all.groups.len(), listed);
        let described = groups.describe(by(&token, describe())).await.ok();
        assert_eq!(described.map(|it| it.into_inner().cursors.len()), shown);
        let v1::DescribeGroupRequest { namespace, name } = describe();
        let delete = groups.delete(by(&token, v1::DeleteGroupRequest { namespace, name }));
        assert_refused(delete.await, Code::PermissionDenied, "FORBIDDEN");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_shows_its_lag_and_is_reset_while_it_has_no_members() {
    let node = node(vec![topic("events", 1)]).await;
    node.publish(EVENTS, vec![message("m"); 10]).await;
    let mut wire = coordinating(&node).await;
    let mut groups = GroupsClient::new(node.clients().await);
    assert_refused(
        groups.describe(describe()).await,
        Code::NotFound,
        "NO_SUCH_GROUP",
    );
    wire.call(9, &commit("g", "events", &[(0, 4)])).await;
    for (to, dry_run, after, stored) in [
        (At::Latest(Latest {}), true, 10, 4),
        (At::Latest(Latest {}), false, 10, 10),
        (At::Time(Default::default()), false, 0, 0),
        (At::Offset(7), false, 7, 7),
        (At::Earliest(Earliest {}), true, 0, 7),
    ] {
        let moved = groups.reset(reset(to, dry_run)).await.unwrap().into_inner();
        assert_eq!(moved.cursors[0].after, after);
        assert_eq!(cursor(&mut wire, 9, "g", 0).await, (0, stored));
    }
    let beyond = groups.reset(reset(At::Offset(11), false)).await;
    assert_refused(beyond, Code::OutOfRange, "OFFSET_OUT_OF_RANGE");

    enter(&mut wire, 9, "g").await;
    let early = groups.reset(reset(At::Offset(0), true)).await;
    assert_refused(early, Code::FailedPrecondition, "IN_USE");
    let found = groups.describe(describe()).await.unwrap().into_inner();
    assert_eq!(
        (found.cursors[0].end, found.cursors[0].lag),
        (Some(10), Some(3))
    );
    let assigned = &found.members[0].assigned[0];
    assert_eq!(
        (&*assigned.topic, &*assigned.partitions),
        (EVENTS, &[0][..])
    );
    let line =
        r#"millrace_group_lag_messages{tenant="test",group="g",topic="topic/test/events"} 3"#;
    assert!(node.get("/metrics").await.1.contains(line));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_has_the_groups_of_all_shards_in_pages() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = coordinating(&node).await;
    let names: Vec<String> = (0..10).map(|number| format!("g/{number}")).collect();
    for name in &names {
        wire.call(9, &commit(name, "events", &[(0, 0)])).await;
    }
    let (mut groups, mut listed) = (GroupsClient::new(node.clients().await), Vec::new());
    let mut list = v1::ListGroupsRequest {
        page_size: 3,
        ..Default::default()
    };
    for _ in 0..4 {
        let page = groups.list(list.clone()).await.unwrap().into_inner();
        listed.extend(page.groups.into_iter().map(|it| it.name));
        list.page_token = page.next_page_token;
    }
    assert_eq!((listed, list.page_token), (names, String::new()));
}
