//! A link to Kafka, which the Kafka front of another broker plays.

use std::path::Path;

use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteRecordsRequest, DeleteTopicsRequest};
use millrace_proto::v1;
use millrace_proto::v1::linked_object::State;
use millrace_proto::v1::links_client::LinksClient;
use millrace_proto::v1::promote_link_request::Mode;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::admin::{create, new_topic};
use super::compaction::{keyed, offsets};
use super::cursors::{commit, committed, cursor};
use super::groups::{coordinating, enter, id};
use super::wire::{batch, name, records, values};
use super::{address, connect, listening, node};
use crate::access::using;
use crate::support::{Node, assert_refused, channel, detail, eventually, payloads, queue, topic};

pub(super) async fn links(node: &Node) -> LinksClient<Channel> {
    LinksClient::new(channel(node.running().addresses().control.to_string()).await)
}

pub(super) async fn link(node: &Node, source: String) -> Result<v1::LinkStatus, Status> {
    link_of(node, source, "test/*").await
}

pub(super) async fn link_of(
    node: &Node,
    source: String,
    topics: &str,
) -> Result<v1::LinkStatus, Status> {
    let request = v1::CreateLinkRequest {
        spec: Some(v1::LinkSpec {
            name: "old".into(),
            source,
            topics: vec![topics.into()],
            queues: Vec::new(),
        }),
        ..Default::default()
    };
    Ok(links(node).await.create(request).await?.into_inner())
}

async fn shows(node: &Node, what: &str, holds: impl Fn(&v1::LinkStatus) -> bool) {
    eventually(what, || async {
        let request = v1::LinkStatusRequest::default();
        let reply = links(node).await.status(request).await;
        reply.is_ok_and(|it| holds(&it.into_inner().links[0]))
    })
    .await;
}

/// Waits until the first partition of a topic ends at an offset.
pub(super) async fn reaches(node: &Node, topic: &str, end: i64) {
    eventually("the records are copied", || async {
        let data = connect(node).await.fetch(topic, 0, 0).await;
        (data.error_code, data.high_watermark) == (0, end)
    })
    .await;
}

async fn follows(node: &Node, group: &str, offset: i64) {
    eventually("the group is copied", || async {
        cursor(&mut connect(node).await, 7, group, 0).await == (0, offset)
    })
    .await;
}

pub(super) async fn promote(node: &Node, topics: &[&str]) -> Result<v1::LinkStatus, Status> {
    let request = v1::PromoteLinkRequest {
        name: "old".into(),
        mode: Mode::Planned.into(),
        dry_run: false,
        topics: topics.iter().map(ToString::to_string).collect(),
    };
    Ok(links(node).await.promote(request).await?.into_inner())
}

/// A broker whose clients may declare and bind.
async fn open(object: v1::TopologyObject) -> Node {
    let node = Node::with(|config| {
        listening(config);
        config.client_quotas = "test=5".parse().unwrap();
    });
    let node = node.await;
    node.has_every_feature().await;
    node.declare(vec![object]).await;
    node
}

/// Kafka with three records in `events`, and a broker that has copied them.
async fn linked() -> (Node, Node) {
    let (kafka, here) = tokio::join!(open(topic("events", 2)), open(queue("jobs")));
    let mut there = coordinating(&kafka).await;
    assert_eq!(
        there.produce("events", 0, batch(&["a", "b", "c"])).await,
        (0, 0)
    );
    link(&here, format!("kafka://{}", address(&kafka)))
        .await
        .unwrap();
    reaches(&here, "events", 3).await;
    (kafka, here)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_and_groups_follow_and_a_queue_can_bind_to_the_copy() {
    let (kafka, here) = linked().await;
    let (mut there, mut wire) = (connect(&kafka).await, coordinating(&here).await);
    let copy = wire.fetch("events", 0, 0).await;
    assert_eq!(records(&copy), records(&there.fetch("events", 0, 0).await));
    assert_ne!(wire.produce("events", 0, batch(&["own"])).await.0, 0);

    let ahead = wire.fetch("events", 0, 9).await;
    assert_eq!(
        (ahead.error_code, ahead.records.unwrap_or_default().len()),
        (0, 0)
    );

    let binding = v1::QueueBinding {
        queue: "queue/test/jobs".into(),
        binding: Some(v1::Binding {
            topic: "topic/test/events".into(),
            ..Default::default()
        }),
    };
    let request = v1::BindRequest {
        bindings: vec![binding],
        removed: Vec::new(),
    };
    here.admin().await.bind(request).await.unwrap();
    assert_eq!(there.produce("events", 0, batch(&["d"])).await, (0, 3));
    for payload in ["a", "b", "c", "d"] {
        let received = here.receive("queue/test/jobs", 1).await;
        assert_eq!(payloads(&received), [payload]);
    }

    for group in ["early", "late"] {
        let request = commit(group, "events", &[(0, 1)]);
        assert_eq!(committed(&there.call(8, &request).await), [0]);
        follows(&here, group, 1).await;
    }
    let request = commit("early", "events", &[(0, 2)]);
    assert_eq!(committed(&wire.call(8, &request).await), [0]);
    for group in ["early", "late"] {
        let request = commit(group, "events", &[(0, 9)]);
        assert_eq!(committed(&there.call(8, &request).await), [0]);
    }
    follows(&here, "late", 4).await;
    shows(&here, "a group has moved", |it| {
        it.moved_groups == ["group/test/early"]
    })
    .await;
    assert_eq!(cursor(&mut wire, 7, "early", 0).await, (0, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_group_outlasts_its_deletion_in_kafka_and_follows_again_after_one_here() {
    let (kafka, here) = linked().await;
    let (mut there, mut wire) = (connect(&kafka).await, coordinating(&here).await);
    for group in ["stays", "back"] {
        let request = commit(group, "events", &[(0, 1)]);
        assert_eq!(committed(&there.call(8, &request).await), [0]);
        follows(&here, group, 1).await;
        let request = commit(group, "events", &[(0, 2)]);
        assert_eq!(committed(&wire.call(8, &request).await), [0]);
    }

    let delete = |group| DeleteGroupsRequest::default().with_groups_names(vec![id(group)]);
    let deleted = there.call(2, &delete("stays")).await;
    assert_eq!(deleted.results[0].error_code, 0);
    let deleted = wire.call(2, &delete("back")).await;
    assert_eq!(deleted.results[0].error_code, 0);
    follows(&here, "back", 1).await;

    promote(&here, &["test/events"]).await.unwrap();
    assert_eq!(cursor(&mut wire, 7, "stays", 0).await, (0, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_follows_and_one_that_is_made_anew_is_named() {
    let (kafka, here) = linked().await;
    let mut there = connect(&kafka).await;
    assert_eq!(
        create(&mut there, new_topic("new", &[])).await.error_code,
        0
    );
    assert_eq!(there.produce("new", 0, batch(&["a"])).await, (0, 0));
    reaches(&here, "new", 1).await;

    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name("new")]);
    assert_eq!(there.call(5, &delete).await.responses[0].error_code, 0);
    let refused = detail(&promote(&here, &[]).await.unwrap_err());
    assert!(
        refused.message.contains("has deleted topic/test/new"),
        "{refused:?}"
    );
    assert_eq!(
        create(&mut there, new_topic("new", &[])).await.error_code,
        0
    );
    let is_replaced = |it: &v1::LinkedObject| it.state() == State::SourceReplaced;
    shows(&here, "the topic is named", |it| {
        it.objects.iter().any(is_replaced)
    })
    .await;
    assert_eq!(
        values(&connect(&here).await.fetch("new", 0, 0).await),
        ["a"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_topic_goes_on_without_a_jump_and_later_writes_are_counted() {
    let (kafka, here) = linked().await;
    let (mut there, mut wire) = (connect(&kafka).await, connect(&here).await);
    let unknown = promote(&here, &["test/other"]).await;
    assert_refused(unknown, Code::InvalidArgument, "INVALID_ARGUMENT");

    let status = promote(&here, &["test/events"]).await.unwrap();
    assert_eq!(status.objects[0].state(), State::Promoted);
    assert_eq!(wire.produce("events", 0, batch(&["own"])).await, (0, 3));

    assert_eq!(there.produce("events", 0, batch(&["x", "y"])).await, (0, 3));
    shows(&here, "the writes are counted", |it| {
        it.written_after_promotion == 2
    })
    .await;
    assert_eq!(values(&wire.fetch("events", 0, 3).await), ["own"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_topic_that_is_deleted_and_made_anew_is_not_copied_again() {
    let (kafka, here) = linked().await;
    let (mut there, mut wire) = (connect(&kafka).await, connect(&here).await);
    promote(&here, &["test/events"]).await.unwrap();

    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name("events")]);
    assert_eq!(wire.call(5, &delete).await.responses[0].error_code, 0);
    let created = create(&mut wire, new_topic("events", &[])).await;
    assert_eq!(created.error_code, 0);

    // Its copy shows that the link has compared the topics again.
    let created = create(&mut there, new_topic("new", &[])).await;
    assert_eq!(created.error_code, 0);
    reaches(&here, "new", 0).await;
    assert_eq!(wire.produce("events", 0, batch(&["own"])).await, (0, 0));
    promote(&here, &["test/events"]).await.unwrap();
}

/// Copies the keys a, b and c. While the link is down, Kafka gets more and compacts to `left`.
async fn after_compaction(more: &[(&'static str, &str)], left: &[i64]) -> (Node, Node) {
    let (kafka, mut here) = linked().await;
    let mut there = connect(&kafka).await;
    let settings = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "2"),
        ("delete.retention.ms", "0"),
    ];
    let created = create(&mut there, new_topic("t", &settings)).await;
    assert_eq!(created.error_code, 0);
    let older = keyed(&[("a", "1"), ("b", "1"), ("c", "1")]);
    assert_eq!(there.produce("t", 0, older).await, (0, 0));
    reaches(&here, "t", 3).await;
    here.stop().await;
    assert_eq!(there.produce("t", 0, keyed(more)).await, (0, 3));
    holds(&kafka, left).await;
    here.start_again().await;
    (kafka, here)
}

async fn holds(node: &Node, wanted: &[i64]) {
    eventually("only these offsets are left", || async {
        offsets(&mut connect(node).await, 0).await == wanted
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_whose_tombstone_kafka_has_removed_leaves_the_copy() {
    let (_kafka, here) = after_compaction(&[("b", ""), ("d", "1")], &[0, 2, 4]).await;
    reaches(&here, "t", 5).await;
    holds(&here, &[0, 2, 4]).await;
    shows(&here, "nothing is left to compare", |link| {
        link.objects.iter().all(|it| it.problem.is_empty())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_goes_on_if_kafka_has_overwritten_its_last_keys() {
    let (_kafka, here) = after_compaction(&[("c", "2"), ("b", "2")], &[0, 3, 4]).await;
    reaches(&here, "t", 5).await;
    holds(&here, &[0, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_keeps_last_keys_that_a_restore_of_kafka_could_have_lost() {
    let (_kafka, here) = after_compaction(&[("c", ""), ("d", "1")], &[0, 1, 4]).await;
    shows(&here, "the record is named", |link| {
        let only_here = link.objects.iter().flat_map(|it| &it.only_here);
        only_here.map(|it| (it.start, it.end)).eq([(2, 3)])
    })
    .await;
    holds(&here, &[0, 1, 2]).await;
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to);
        } else if from.is_file() {
            std::fs::copy(from, to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_that_is_restored_and_has_grown_again_is_named() {
    let (mut kafka, here) = linked().await;
    let backup = kafka.dir.path().join("backup");
    kafka.stop().await;
    copy_folder(&kafka.config.data_dir, &backup);
    // It gets another port with each start, so the link sees only the end of each history.
    let grow = async |kafka: &mut Node, values: &[&str]| {
        kafka.start_again().await;
        let mut there = coordinating(kafka).await;
        reaches(kafka, "events", 3).await;
        assert_eq!(there.produce("events", 0, batch(values)).await, (0, 3));
        let url = format!("kafka://{}", address(kafka));
        link(&here, url).await.unwrap();
    };
    grow(&mut kafka, &["d"]).await;
    reaches(&here, "events", 4).await;

    kafka.stop().await;
    kafka.config.data_dir = backup;
    grow(&mut kafka, &["x", "y"]).await;
    shows(&here, "the topic is named", |it| {
        it.objects[0].state() == State::Diverged
    })
    .await;
    let copy = connect(&here).await.fetch("events", 0, 0).await;
    assert_eq!(values(&copy), ["a", "b", "c", "d"]);
    let refused = detail(&promote(&here, &["test/events"]).await.unwrap_err());
    assert!(refused.message.contains("or restored"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_link_keeps_its_missed_messages_and_counts_new_topics() {
    let (kafka, mut here) = linked().await;
    let mut there = connect(&kafka).await;
    here.stop().await;
    assert_eq!(
        there.produce("events", 0, batch(&["d", "e", "f"])).await,
        (0, 3)
    );
    let cut = DeleteRecordsPartition::default().with_offset(5);
    let topic = DeleteRecordsTopic::default().with_name(name("events"));
    let topics = vec![topic.with_partitions(vec![cut])];
    let request = DeleteRecordsRequest::default().with_topics(topics);
    let deleted = there.call(2, &request).await;
    assert_eq!(deleted.topics[0].partitions[0].error_code, 0);
    here.start_again().await;
    shows(&here, "two are missed", |it| it.missed_messages == 2).await;

    let request = v1::PromoteLinkRequest {
        name: "old".into(),
        mode: Mode::Forced.into(),
        ..Default::default()
    };
    links(&here).await.promote(request).await.unwrap();
    let created = create(&mut there, new_topic("new", &[])).await;
    assert_eq!(created.error_code, 0);
    assert_eq!(
        there.produce("new", 0, batch(&["a", "b", "c"])).await,
        (0, 0)
    );
    shows(&here, "the new topic is counted", |link| {
        let new = link
            .objects
            .iter()
            .find(|it| it.address == "topic/test/new");
        new.is_some_and(|it| it.written_after_promotion == 3) && link.missed_messages == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_still_written_is_not_promoted() {
    let (kafka, here) = linked().await;
    let mut there = connect(&kafka).await;
    let writing = async {
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(200));
        loop {
            pace.tick().await;
            there.produce("events", 1, batch(&["more"])).await;
        }
    };
    let refused = tokio::select! {
        refused = promote(&here, &["test/events"]) => detail(&refused.unwrap_err()),
        () = writing => unreachable!("it never ends"),
    };
    assert_eq!(refused.reason, "IN_USE");
    assert!(refused.message.contains("is still written"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_not_promoted_while_members_here_keep_offsets_from_being_copied() {
    let (kafka, here) = linked().await;
    let (mut there, mut wire) = (connect(&kafka).await, coordinating(&here).await);
    enter(&mut wire, 5, "split").await;
    let request = commit("split", "events", &[(0, 2)]);
    assert_eq!(committed(&there.call(8, &request).await), [0]);
    shows(&here, "the group is named", |it| {
        it.busy_groups == ["group/test/split"]
    })
    .await;
    let refused = detail(&promote(&here, &[]).await.unwrap_err());
    assert!(refused.message.contains("split has members"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_more_partitions_here_is_refused() {
    let (kafka, here) = tokio::join!(open(topic("events", 1)), open(topic("events", 2)));
    let refused = link(&here, format!("kafka://{}", address(&kafka))).await;
    let text = detail(&refused.unwrap_err()).message;
    assert!(text.contains("2 partitions here and 1 in Kafka"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_address_or_login_is_named_and_the_right_one_is_taken() {
    let (kafka, here) = tokio::join!(node(vec![topic("events", 1)]), node(Vec::new()));
    using(&kafka, "users: [{name: ann, token: of-ann}]");
    let (url, own) = (format!("kafka://{}", address(&kafka)), address(&here));
    let refusal = |result: Result<v1::LinkStatus, Status>| detail(&result.unwrap_err()).message;
    let metrics = here.running().addresses().metrics;
    for (source, why) in [
        (format!("kafka://{metrics}"), "protocol"),
        (format!("kafka://{own}"), "it is this cluster"),
        (format!("{url}/topic"), "must be kafka://"),
        (format!("{url}?sasl=plain"), "username and password"),
    ] {
        let text = refusal(link(&here, source).await);
        assert!(text.contains(why), "{text}");
    }

    for (password, is_right) in [("guess", false), ("of-ann", true)] {
        let files = [("username", "ann"), ("password", password)];
        let credentials = v1::LinkCredentials {
            name: "old".into(),
            files: files
                .map(|(name, text)| (name.to_owned(), text.into()))
                .into(),
        };
        links(&here)
            .await
            .set_credentials(credentials)
            .await
            .unwrap();
        for query in ["", "?sasl=scram-sha-256", "?sasl=plain"] {
            match link(&here, format!("{url}{query}")).await {
                Ok(_) => assert!(is_right),
                wrong => assert!(!is_right && refusal(wrong).contains("refuses the login")),
            }
        }
    }
}
