//! Topics that clients change, trim, and search by the times of their producers.

use std::time::Duration;

use millrace_proto::v1;
use millrace_proto::v1::position::{At, LastProduced};
use millrace_proto::v1::queues_client::QueuesClient;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::trim_request::{All, Extent};
use millrace_server::config::ClientQuotas;
use tonic::{Code, Status};

use crate::elsewhere::{QUEUE, TOPIC, formed, three};
use crate::ordered_producers;
use crate::support::*;

/// A node on which a client has declared `TOPIC`, and bound `QUEUE` to it.
async fn bound() -> Node {
    let node = Node::with(|config| config.client_quotas = ClientQuotas::everywhere(9)).await;
    node.has_every_feature().await;
    let named = |address: &str| v1::TopologyObject {
        address: address.to_owned(),
        ..v1::TopologyObject::default()
    };
    let objects = vec![named(TOPIC), named(QUEUE)];
    let mut admin = node.admin().await;
    admin.declare(v1::DeclareRequest { objects }).await.unwrap();
    let binding = v1::QueueBinding {
        queue: QUEUE.to_owned(),
        binding: Some(v1::Binding {
            topic: TOPIC.to_owned(),
            ..v1::Binding::default()
        }),
    };
    let (bindings, removed) = (vec![binding], Vec::new());
    admin
        .bind(v1::BindRequest { bindings, removed })
        .await
        .unwrap();
    node
}

async fn change(node: &Node, edit: impl FnOnce(&mut v1::ChangeTopicRequest)) -> Result<(), Status> {
    let mut request = v1::ChangeTopicRequest {
        address: TOPIC.to_owned(),
        ..v1::ChangeTopicRequest::default()
    };
    edit(&mut request);
    node.admin().await.change_topic(request).await.map(drop)
}

pub(crate) async fn described(node: &Node, address: &str) -> v1::DescribeResponse {
    let address = address.to_owned();
    let mut admin = node.admin().await;
    let described = admin.describe(v1::DescribeRequest { address }).await;
    described.unwrap().into_inner()
}

async fn spec(node: &Node) -> v1::TopicSpec {
    match described(node, TOPIC).await.declared.unwrap().spec {
        Some(Spec::Topic(spec)) => spec,
        other => panic!("{other:?}"),
    }
}

async fn has_ready(node: &Node, count: u64) {
    eventually("the queue has its copies", || async {
        let stats = described(node, QUEUE).await.summary.unwrap().stats;
        matches!(stats, Some(v1::summary::Stats::Queue(it)) if it.ready == count)
    })
    .await;
}

async fn trim(node: &Node, extent: Option<Extent>) -> Result<u64, Status> {
    let request = v1::TrimRequest {
        address: TOPIC.to_owned(),
        partition: 0,
        extent,
    };
    let trimmed = node.admin().await.trim(request).await;
    trimmed.map(|answer| answer.into_inner().first)
}

/// The offset of the first message from a position on; `None` if there is none.
async fn offset_at(node: &Node, at: At) -> Option<u64> {
    let request = v1::ReadRequest {
        address: TOPIC.to_owned(),
        from: Some(v1::Position { at: Some(at) }),
        messages_max: 1,
        ..v1::ReadRequest::default()
    };
    let mut reader = node.reader().await;
    let mut look = tokio::time::interval(Duration::from_millis(10));
    within(async {
        loop {
            match reader.read(request.clone()).await {
                Ok(read) => return read.into_inner().messages.first().map(|it| it.offset),
                Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
            }
            look.tick().await;
        }
    })
    .await
}

fn label(name: &str, value: &str) -> v1::Label {
    let (name, value) = (name.to_owned(), value.to_owned());
    v1::Label { name, value }
}

const fn time(seconds: i64) -> prost_types::Timestamp {
    prost_types::Timestamp { seconds, nanos: 0 }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_grows_keys_follow_its_partitioner_and_its_queue_gets_all() {
    let mut node = bound().await;
    // The partitions of this key, as Kafka's clients compute them.
    let partitioners = [
        (v1::Partitioner::Murmur2, 326),
        (v1::Partitioner::Crc32, 79),
    ];
    for (partitioner, partition) in partitioners {
        let edit = |it: &mut v1::ChangeTopicRequest| {
            (it.partitions, it.partitioner) = (Some(1000), Some(partitioner.into()));
        };
        change(&node, edit).await.unwrap();
        node.restart().await;
        node.publish(TOPIC, vec![keyed("order-1", "m")]).await;
        let partitions = described(&node, TOPIC).await.partitions;
        assert_eq!(partitions[partition].offsets.unwrap().end, 1);
    }
    has_ready(&node, 2).await;

    for wrong in [0, 999, 1025] {
        let changed = change(&node, |it| it.partitions = Some(wrong)).await;
        let error = assert_refused(changed, Code::InvalidArgument, "INVALID_ARGUMENT");
        assert_eq!(error.metadata["field"], "topic.partitions");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_sets_what_it_names_and_takes_effect() {
    let node = bound().await;
    node.publish(TOPIC, vec![message("m"); 5]).await;
    let first = change(&node, |it| {
        it.retention_age = Some(seconds(3600));
        (it.retention_messages, it.max_message_bytes) = (Some(2), Some(10));
        it.labels = vec![label("b", "1"), label("a", "1"), label("c", "1")];
    });
    first.await.unwrap();
    let second = change(&node, |it| {
        it.retention_age = Some(seconds(0));
        (it.labels, it.removed_labels) = (vec![label("b", "2")], vec!["c".to_owned()]);
    });
    second.await.unwrap();

    let spec = spec(&node).await;
    let retention = spec.retention.unwrap();
    assert_eq!((retention.age, retention.messages), (None, 2));
    assert_eq!(spec.labels, [label("a", "1"), label("b", "2")]);
    let request = publish_request(TOPIC, vec![message("more than ten bytes")]);
    let answer = node.publisher().await.publish(request).await.unwrap();
    assert_eq!(
        refused(&answer.get_ref().results[0]).reason,
        "MESSAGE_TOO_LARGE"
    );
    eventually("retention follows", || async {
        offset_at(&node, At::Offset(0)).await == Some(3)
    })
    .await;

    node.declare(vec![topic("events", 1)]).await;
    let adopted = change(&node, |it| it.partitions = Some(2)).await;
    assert_eq!(detail(&adopted.unwrap_err()).reason, "NOT_ALLOWED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_takes_nothing_that_a_bound_queue_still_needs() {
    let node = bound().await;
    let queues = QueuesClient::new(node.clients().await);
    let pause = async |paused: v1::Paused| {
        let (address, paused) = (QUEUE.to_owned(), paused.into());
        let request = v1::PauseRequest { address, paused };
        queues.clone().pause(request).await.unwrap();
    };
    node.publish(TOPIC, vec![message("m"); 3]).await;
    has_ready(&node, 3).await;
    pause(v1::Paused::PublishingPaused).await;
    node.publish(TOPIC, vec![message("m"); 2]).await;

    let all = Some(Extent::All(All {}));
    let error = assert_refused(trim(&node, all).await, Code::FailedPrecondition, "IN_USE");
    assert_eq!(error.metadata["limit"], "3");
    assert_eq!(offset_at(&node, At::Offset(0)).await, Some(0));
    for before in [3, 1] {
        assert_eq!(trim(&node, Some(Extent::Before(before))).await.unwrap(), 3);
    }
    assert_eq!(offset_at(&node, At::Offset(0)).await, Some(3));
    let beyond = trim(&node, Some(Extent::Before(6))).await;
    assert_refused(beyond, Code::OutOfRange, "OFFSET_OUT_OF_RANGE");
    assert_refused(
        trim(&node, None).await,
        Code::InvalidArgument,
        "INVALID_ARGUMENT",
    );

    pause(v1::Paused::NothingPaused).await;
    has_ready(&node, 5).await;
    assert_eq!(trim(&node, all).await.unwrap(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_finds_messages_by_the_time_of_their_producer_and_trims() {
    let nodes = three().await;
    let produced = |seconds: Option<i64>, bytes: usize| v1::Message {
        produced_at: seconds.map(time),
        // With two partitions, this key has the first.
        ..keyed("a", &"x".repeat(bytes))
    };
    // Messages of very different sizes are in different spans.
    for (times, bytes) in [([20, 90, 10], 1), ([30, 70, 70], 1000), ([5, 6, 7], 1)] {
        let messages = times.map(|seconds| produced(Some(seconds), bytes));
        nodes[0].publish(TOPIC, messages.to_vec()).await;
    }
    let last = At::LastProduced(LastProduced {});
    for node in &nodes {
        for (seconds, offset) in [(0, Some(0)), (21, Some(1)), (90, Some(1)), (91, None)] {
            assert_eq!(offset_at(node, At::Produced(time(seconds))).await, offset);
        }
        assert_eq!(offset_at(node, last).await, Some(1));
    }

    for (node, before) in nodes.iter().zip([0, 1, 2]) {
        eventually("it is trimmed", || async {
            trim(node, Some(Extent::Before(before))).await.ok() == Some(before)
        })
        .await;
    }
    assert_eq!(offset_at(&nodes[0], At::Produced(time(31))).await, Some(4));
    assert_eq!(offset_at(&nodes[0], last).await, Some(4));
    let mixed = vec![produced(Some(8), 1), produced(None, 1)];
    nodes[0].publish(TOPIC, mixed).await;
    assert_eq!(offset_at(&nodes[0], At::Produced(time(91))).await, Some(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_earlier_brokers_would_get_wrong_waits_for_its_feature_level() {
    let node = Node::with(|config| {
        config.client_quotas = ClientQuotas::everywhere(9);
        config.feature_level_max = 3;
    })
    .await;
    formed(std::slice::from_ref(&node)).await;
    node.declare(vec![topic("events", 256)]).await;
    let timed = v1::Message {
        produced_at: Some(time(5)),
        ..message("m")
    };
    node.publish(TOPIC, vec![timed]).await;
    let needs_four = |status: Status| assert_eq!(detail(&status).metadata["feature_level"], "4");

    let mut hashed = topic("hashed", 1);
    if let Some(Spec::Topic(spec)) = &mut hashed.spec {
        spec.partitioner = v1::Partitioner::Crc32.into();
    }
    for object in [hashed, topic("wide", 257)] {
        let objects = vec![object];
        let mut admin = node.admin().await;
        needs_four(
            admin
                .declare(v1::DeclareRequest { objects })
                .await
                .unwrap_err(),
        );
    }
    needs_four(change(&node, |_| {}).await.unwrap_err());
    needs_four(trim(&node, Some(Extent::Before(0))).await.unwrap_err());
    let at = Some(At::Produced(time(1)));
    let request = v1::ReadRequest {
        address: TOPIC.to_owned(),
        from: Some(v1::Position { at }),
        ..v1::ReadRequest::default()
    };
    needs_four(node.reader().await.read(request).await.unwrap_err());
    let ordered = ordered_producers::request(TOPIC, ordered_producers::numbered(0, 0));
    let answer = node.publisher().await.publish(ordered).await.unwrap();
    let error = refused(&answer.get_ref().results[0]);
    assert_eq!(error.metadata["feature_level"], "4");
}
