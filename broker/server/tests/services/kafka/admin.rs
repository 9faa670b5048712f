//! Creating, growing, trimming and deleting topics, and the calls for ACLs.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    CreateAclsRequest, CreatePartitionsRequest, CreateTopicsRequest, DeleteAclsRequest,
    DeleteRecordsRequest, DeleteTopicsRequest, DescribeAclsRequest,
};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_server::config::ClientQuotas;

use super::wire::{Wire, batch, name, values};
use super::{connect, listening};
use crate::listeners::refusals;
use crate::support::{Node, keyed, queue, topic};

/// A node on which clients may have five topics, beside the topic `owned` and the queue `jobs`.
pub(super) async fn open() -> (Node, Wire) {
    let node = Node::with(|config| {
        listening(config);
        config.client_quotas = "test=5".parse::<ClientQuotas>().unwrap();
    })
    .await;
    node.has_every_feature().await;
    node.declare(vec![topic("owned", 1), queue("jobs")]).await;
    let wire = connect(&node).await;
    (node, wire)
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn new_topic(topic: &str, settings: &[(&str, &str)]) -> CreatableTopic {
    let settings = settings.iter().map(|(name, value)| {
        let setting = CreatableTopicConfig::default().with_name(text(name));
        setting.with_value(Some(text(value)))
    });
    CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_configs(settings.collect())
}

pub(super) async fn create(wire: &mut Wire, topic: CreatableTopic) -> CreatableTopicResult {
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    wire.call(7, &request).await.topics.remove(0)
}

fn growth(topic: &str, count: i32) -> CreatePartitionsRequest {
    let topic = CreatePartitionsTopic::default().with_name(name(topic));
    let topic = topic.with_count(count).with_assignments(None);
    CreatePartitionsRequest::default().with_topics(vec![topic])
}

async fn trim(wire: &mut Wire, version: i16, index: i32, offset: i64) -> (i16, i64) {
    let cut = DeleteRecordsPartition::default().with_partition_index(index);
    let topic = DeleteRecordsTopic::default().with_name(name("owned"));
    let topic = topic.with_partitions(vec![cut.with_offset(offset)]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let result = &wire.call(version, &request).await.topics[0].partitions[0];
    (result.error_code, result.low_watermark)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_is_refused_as_the_creation_is_and_creates_nothing() {
    let (_node, mut wire) = open().await;
    let plain = |topic| new_topic(topic, &[]);
    let cases = [
        (plain("new"), 0),
        (plain("new"), 42),
        (plain("owned"), 36),
        (plain("jobs"), 36),
        (plain("a b"), 17),
        (plain("elsewhere/new"), 44),
        (plain("none").with_num_partitions(0), 37),
        (plain("many").with_num_partitions(1025), 37),
        (plain("copies").with_replication_factor(2), 38),
        (
            plain("placed").with_assignments(vec![CreatableReplicaAssignment::default()]),
            39,
        ),
        (new_topic("shred", &[("cleanup.policy", "shred")]), 40),
        (new_topic("typo", &[("retension.ms", "1")]), 40),
    ];
    let (topics, codes): (Vec<_>, Vec<i16>) = cases.into_iter().unzip();
    let request = CreateTopicsRequest::default().with_topics(topics);
    for version in 2..=7 {
        let request = request.clone().with_validate_only(version < 7);
        let results = wire.call(version, &request).await.topics;
        let found: Vec<i16> = results.iter().map(|it| it.error_code).collect();
        assert_eq!(found, codes, "{version}");
        let reason = results[10].error_message.as_deref().unwrap();
        assert!(reason.contains("want delete, compact"), "{reason}");
    }
    assert_eq!(create(&mut wire, plain("new")).await.error_code, 36);

    for (topic, code) in [("a", 0), ("b", 0), ("c", 0), ("d", 0), ("over", 44)] {
        assert_eq!(create(&mut wire, plain(topic)).await.error_code, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_grows_and_native_keys_go_where_java_would_send_them() {
    let (node, mut wire) = open().await;
    let created = create(&mut wire, new_topic("t", &[]).with_num_partitions(2)).await;
    assert_eq!((created.num_partitions, created.replication_factor), (2, 1));
    for (version, request, code) in [
        (0, growth("t", 20).with_validate_only(true), 0),
        (1, growth("t", 1025).with_validate_only(true), 37),
        (2, growth("t", 10), 0),
        (3, growth("t", 10), 37),
        (3, growth("none", 10), 3),
        (3, growth("owned", 10), 44),
    ] {
        let result = wire.call(version, &request).await.results.remove(0);
        assert_eq!(result.error_code, code, "{result:?}");
    }

    node.publish("topic/test/t", vec![keyed("order-1", "m")])
        .await;
    assert_eq!(values(&wire.fetch("t", 6, 0).await), ["m"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_of_clients_are_deleted_with_their_messages_by_name_or_id() {
    let (_node, mut wire) = open().await;
    for version in 1..=5 {
        create(&mut wire, new_topic("t", &[])).await;
        assert_eq!(wire.produce("t", 0, batch(&["m"])).await, (0, 0));
        let names = ["t", "none", "jobs", "owned"].map(name);
        let request = DeleteTopicsRequest::default().with_topic_names(names.into());
        let results = wire.call(version, &request).await.responses;
        let codes: Vec<i16> = results.iter().map(|it| it.error_code).collect();
        assert_eq!(codes, [0, 3, 3, 44]);
        let reason = results[3].error_message.as_deref().unwrap_or_default();
        assert_eq!(reason.contains("topic/test/owned"), version == 5);
    }

    let id = create(&mut wire, new_topic("t", &[])).await.topic_id;
    let topic = DeleteTopicState::default()
        .with_name(None)
        .with_topic_id(id);
    let request = DeleteTopicsRequest::default().with_topics(vec![topic]);
    for code in [0, 100] {
        assert_eq!(wire.call(6, &request).await.responses[0].error_code, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exchange_is_no_topic() {
    let (node, mut wire) = open().await;
    let exchange = v1::TopologyObject {
        address: "topic/test/routes".to_owned(),
        spec: Some(Spec::Topic(v1::TopicSpec {
            exchange: Some(v1::Exchange::default()),
            ..v1::TopicSpec::default()
        })),
        ..v1::TopologyObject::default()
    };
    let request = v1::DeclareRequest {
        objects: vec![exchange],
    };
    node.admin().await.declare(request).await.unwrap();

    let request = DeleteTopicsRequest::default().with_topic_names(vec![name("routes")]);
    assert_eq!(wire.call(5, &request).await.responses[0].error_code, 17);
    assert_eq!(
        create(&mut wire, new_topic("routes", &[])).await.error_code,
        17
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_are_out_of_range() {
    let (_node, mut wire) = open().await;
    wire.produce("owned", 0, batch(&["a", "b", "c"])).await;
    assert_eq!(trim(&mut wire, 0, 0, 2).await, (0, 2));
    assert_eq!(wire.fetch("owned", 0, 1).await.error_code, 1);
    // As in Kafka, the client skips the records of a batch that lie before its offset.
    assert_eq!(values(&wire.fetch("owned", 0, 2).await), ["a", "b", "c"]);
    for (index, offset, result) in [
        (0, 1, (0, 2)),
        (0, 4, (1, -1)),
        (0, -2, (1, -1)),
        (-1, 0, (3, -1)),
        (0, -1, (0, 3)),
    ] {
        assert_eq!(trim(&mut wire, 2, index, offset).await, result, "{offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_for_acls_say_that_there_are_none() {
    let (_node, mut wire) = open().await;
    let create = CreateAclsRequest::default().with_creations(vec![Default::default(); 2]);
    let delete = DeleteAclsRequest::default().with_filters(vec![Default::default(); 2]);
    for version in 1..=3 {
        let described = wire.call(version, &DescribeAclsRequest::default()).await;
        assert_eq!(described.error_code, 54);
        assert_eq!(wire.call(version, &create).await.results[1].error_code, 54);
        let deleted = wire.call(version, &delete).await;
        assert_eq!(deleted.filter_results[1].error_code, 54);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_partitions_of_a_namespace_are_bounded_by_its_quota() {
    let (_node, mut wire) = open().await;
    for (topic, partitions, code) in [("a", 1024, 0), ("b", 51, 44), ("b", 49, 0)] {
        let created = create(
            &mut wire,
            new_topic(topic, &[]).with_num_partitions(partitions),
        );
        assert_eq!(created.await.error_code, code, "{partitions}");
    }
    for (partitions, code) in [(51, 44), (50, 0)] {
        let grown = wire.call(3, &growth("b", partitions)).await;
        assert_eq!(grown.results[0].error_code, code, "{partitions}");
    }
    let deletion = DeleteTopicsRequest::default().with_topic_names(vec![name("b")]);
    assert_eq!(wire.call(5, &deletion).await.responses[0].error_code, 0);
    assert_eq!(create(&mut wire, new_topic("c", &[])).await.error_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_the_front_and_of_the_cluster_count_once() {
    let (node, mut wire) = open().await;
    let create = CreateAclsRequest::default().with_creations(vec![Default::default(); 2]);
    wire.call(3, &create).await;
    wire.call(3, &DescribeAclsRequest::default()).await;
    assert_eq!(wire.produce("missing", 0, batch(&["a"])).await.0, 3);
    wire.send_frame(&[]).await;
    assert_eq!(wire.frame().await, None);

    let counted = ["INVALID_ARGUMENT 3", "NO_SUCH_TOPIC 1"];
    assert_eq!(refusals(&node, "kafka").await, counted);
}
