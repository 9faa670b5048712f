//! Members of consumer groups, in every version of Kafka's requests.

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, ListGroupsRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::cursors::{commit, committed, cursor};
use super::nodes::three;
use super::wire::Wire;
use super::{address, connect, node};
use crate::support::{Node, eventually, topic};

/// A subscription to the topic `events`, and an assignment of its partition 0.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x06events";
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x06events\0\0\0\x01\0\0\0\0";

pub(super) fn id(group: &str) -> GroupId {
    GroupId(StrBytes::from_string(group.to_owned()))
}

/// Waits until all shards have a leader that answers.
pub(super) async fn coordinating(node: &Node) -> Wire {
    eventually("all groups have a coordinator", || async {
        let mut wire = connect(node).await;
        wire.call(0, &ListGroupsRequest::default()).await.error_code == 0
    })
    .await;
    connect(node).await
}

pub(super) fn join(group: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name("range".into())
        .with_metadata(Bytes::from_static(SUBSCRIPTION));
    JoinGroupRequest::default()
        .with_group_id(id(group))
        .with_session_timeout_ms(60_000)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![protocol])
}

/// Joins a group that has no other member, and assigns partition 0 to the new one.
pub(super) async fn enter(wire: &mut Wire, version: i16, group: &str) -> JoinGroupResponse {
    let mut joined = wire.call(version, &join(group)).await;
    if version >= 4 {
        assert_eq!(joined.error_code, 79);
        let again = join(group).with_member_id(joined.member_id);
        joined = wire.call(version, &again).await;
    }
    assert_eq!((joined.error_code, &joined.leader), (0, &joined.member_id));
    assert_eq!(joined.members[0].metadata, SUBSCRIPTION);
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(Bytes::from_static(ASSIGNMENT));
    let sync = SyncGroupRequest::default()
        .with_group_id(id(group))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_assignments(vec![assignment]);
    let synced = wire.call(version.min(5), &sync).await;
    assert_eq!((synced.error_code, &*synced.assignment), (0, ASSIGNMENT));
    joined
}

fn heartbeat(group: &str, joined: &JoinGroupResponse) -> HeartbeatRequest {
    HeartbeatRequest::default()
        .with_group_id(id(group))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
}

/// The life of a group, in each request's version that is nearest to `version`.
async fn live(node: &Node, version: i16) {
    let (mut wire, group) = (connect(node).await, &format!("team/{version}"));
    let joined = enter(&mut wire, version, group).await;
    let beat = heartbeat(group, &joined);
    assert_eq!(wire.call(version.min(4), &beat).await.error_code, 0);
    let by_member = commit(group, "events", &[(0, 7)])
        .with_generation_id_or_member_epoch(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    assert_eq!(committed(&wire.call(version.max(2), &by_member).await), [0]);
    assert_eq!(cursor(&mut wire, version.max(1), group, 0).await, (0, 7));
    assert_eq!(cursor(&mut wire, version.max(1), group, 1).await, (0, -1));

    let describe = DescribeGroupsRequest::default().with_groups(vec![id(group)]);
    let described = &wire.call(version.min(6), &describe).await.groups[0];
    assert_eq!(described.group_state.as_str(), "Stable");
    assert_eq!(described.members[0].member_assignment, ASSIGNMENT);
    let listed = wire
        .call(version.min(5), &ListGroupsRequest::default())
        .await;
    assert!(listed.groups.iter().any(|it| it.group_id == id(group)));
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![id(group)]);
    assert_eq!(
        wire.call(version.min(2), &delete).await.results[0].error_code,
        68
    );

    let leave = LeaveGroupRequest::default().with_group_id(id(group));
    let leave = match version {
        ..3 => leave.with_member_id(joined.member_id),
        _ => leave.with_members(vec![
            MemberIdentity::default().with_member_id(joined.member_id),
        ]),
    };
    assert_eq!(wire.call(version.min(5), &leave).await.error_code, 0);
    assert_eq!(wire.call(version.min(4), &beat).await.error_code, 25);
    assert_eq!(
        committed(&wire.call(version.max(2), &by_member).await),
        [25]
    );
    for code in [0, 69] {
        assert_eq!(
            wire.call(version.min(2), &delete).await.results[0].error_code,
            code
        );
    }
    let gone = &wire.call(version.min(6), &describe).await.groups[0];
    let code = if version >= 6 { 69 } else { 0 };
    assert_eq!((gone.error_code, gone.group_state.as_str()), (code, "Dead"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_commits_and_leaves_in_every_version() {
    let node = node(vec![topic("events", 2)]).await;
    coordinating(&node).await;
    futures::future::join_all((0..=9).map(|version| live(&node, version))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_and_transactions_have_a_coordinator() {
    let node = node(vec![]).await;
    let (mut wire, port) = (coordinating(&node).await, address(&node).port().into());
    for version in 1..=6 {
        for (kind, key, expected) in [(0, "g", (0, port)), (0, "", (24, -1)), (1, "t", (0, port))] {
            let find = FindCoordinatorRequest::default().with_key_type(kind);
            let (code, port, text) = if version < 4 {
                let found = wire.call(version, &find.with_key(key.into())).await;
                (found.error_code, found.port, found.error_message)
            } else {
                let find = find.with_coordinator_keys(vec![key.into()]);
                let found = wire.call(version, &find).await.coordinators.remove(0);
                (found.error_code, found.port, found.error_message)
            };
            assert_eq!(((code, port), text.is_some()), (expected, code != 0));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_ends_a_waiting_join_and_keeps_the_generation_and_the_cursors() {
    let mut node = node(vec![topic("events", 1)]).await;
    let mut wire = coordinating(&node).await;
    assert_eq!(
        committed(&wire.call(9, &commit("g", "events", &[(0, 3)])).await),
        [0]
    );
    let beat = heartbeat("g", &enter(&mut wire, 9, "g").await);
    let waiting = wire.send(3, &join("g")).await;
    eventually("the member hears of the rebalance", || async {
        connect(&node).await.call(4, &beat).await.error_code == 27
    })
    .await;
    let (_, ended) = tokio::join!(node.restart(), wire.receive::<JoinGroupRequest>(3, waiting));
    assert_eq!(ended.error_code, 16);

    let mut wire = coordinating(&node).await;
    assert_eq!(wire.call(4, &beat).await.error_code, 0);
    assert_eq!(cursor(&mut wire, 9, "g", 0).await, (0, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_outlives_its_coordinator_and_a_single_address_reaches_it_at_any_node() {
    let mut nodes = three().await;
    let single = |node: &Node| Wire::connect(node.running().addresses().listeners["kafkasingle"]);
    for node in &nodes {
        eventually("the node takes a commit", || async {
            let request = commit("g", "events", &[(0, 3)]);
            committed(&single(node).await.call(9, &request).await) == [0]
        })
        .await;
    }
    let beat = heartbeat("g", &enter(&mut single(&nodes[0]).await, 9, "g").await);
    let mut answers = Vec::new();
    for node in &nodes {
        assert_eq!(single(node).await.call(4, &beat).await.error_code, 0);
        answers.push(cursor(&mut connect(node).await, 9, "g", 0).await);
    }
    let coordinator = answers.iter().position(|it| *it == (0, 3)).unwrap();
    answers.remove(coordinator);
    assert_eq!(answers, [(16, -1); 2]);

    nodes.remove(coordinator).stop().await;
    for node in &nodes {
        eventually("the member and the cursor are there", || async {
            let mut wire = single(node).await;
            let (code, found) = (
                wire.call(4, &beat).await.error_code,
                cursor(&mut wire, 1, "g", 0).await,
            );
            assert!([0, 15, 16].contains(&code), "{code}");
            assert!([(0, 3), (15, -1), (16, -1)].contains(&found), "{found:?}");
            (code, found) == (0, (0, 3))
        })
        .await;
    }
}
