//! Brokers, topics and their names.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeClusterRequest, MetadataRequest, MetadataResponse};
use millrace_cluster::ClientQuotas;

use super::wire::{batch, name};
use super::{address, connect, listening, node};
use crate::support::{Node, queue, topic};

pub(super) fn about(topics: &[&str]) -> MetadataRequest {
    let topic = |it: &&str| MetadataRequestTopic::default().with_name(Some(name(it)));
    MetadataRequest::default().with_topics(Some(topics.iter().map(topic).collect()))
}

/// Name, error code and number of partitions of each topic.
pub(super) fn listed(response: &MetadataResponse) -> Vec<(&str, i16, usize)> {
    let topics = response.topics.iter();
    let listed = topics.map(|it| {
        (
            it.name.as_ref().unwrap(),
            it.error_code,
            it.partitions.len(),
        )
    });
    listed.map(|it| (it.0.as_str(), it.1, it.2)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_names_the_listener_and_tells_all_topics_from_none() {
    let node = node(vec![
        topic("events", 3),
        topic("not:kafka", 1),
        queue("jobs"),
    ])
    .await;
    let mut wire = connect(&node).await;
    for version in 0..=12 {
        let all = about(&[]).with_topics((version == 0).then(Vec::new));
        let response = wire.call(version, &all).await;
        assert_eq!(listed(&response), [("events", 0, 3)]);
        let (broker, partition) = (&response.brokers[0], &response.topics[0].partitions[2]);
        let advertised = format!("{}:{}", broker.host, broker.port);
        assert_eq!(advertised, address(&node).to_string());
        assert_eq!(
            (partition.leader_id, partition.leader_epoch),
            (broker.node_id, -1)
        );
        assert_eq!(partition.isr_nodes, [broker.node_id]);
        assert!(version == 0 || wire.call(version, &about(&[])).await.topics.is_empty());
    }
    for version in 0..=2 {
        let cluster = wire.call(version, &DescribeClusterRequest::default()).await;
        assert_eq!(cluster.controller_id, cluster.brokers[0].broker_id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_found_by_name_namespace_and_id_and_a_queue_by_name() {
    let node = node(vec![topic("events", 3), queue("jobs")]).await;
    let mut wire = connect(&node).await;
    let names = [
        "events",
        "test/events",
        "other/events",
        "jobs",
        "a b",
        "events",
    ];
    let response = wire.call(12, &about(&names)).await;
    let expected = [
        ("events", 0, 3),
        ("test/events", 0, 3),
        ("other/events", 3, 0),
        ("jobs", 0, 1),
        ("a b", 17, 0),
    ];
    assert_eq!(listed(&response), expected);

    let by_id = |at: usize| {
        let topic = MetadataRequestTopic::default().with_name(None);
        topic.with_topic_id(response.topics[at].topic_id)
    };
    let request = about(&[]).with_topics(Some(vec![by_id(0), by_id(3)]));
    let found = wire.call(12, &request).await.topics;
    assert_eq!(
        (&found[0].name, found[1].error_code),
        (&Some(name("events")), 100)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_created_at_its_first_use_where_clients_may_create() {
    let node = node(vec![]).await;
    let mut wire = connect(&node).await;
    assert_eq!(
        listed(&wire.call(12, &about(&["new"])).await),
        [("new", 3, 0)]
    );

    let cluster = node.running().cluster();
    cluster.allow_clients(ClientQuotas::everywhere(5));
    let unwanted = about(&["new"]).with_allow_auto_topic_creation(false);
    assert_eq!(listed(&wire.call(12, &unwanted).await), [("new", 3, 0)]);
    assert_eq!(wire.produce("new", 0, batch(&["a"])).await, (3, -1));
    assert_eq!(
        listed(&wire.call(12, &about(&["new"])).await),
        [("new", 0, 1)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_can_forbid_creation_at_first_use() {
    let node = Node::with(|config| {
        listening(config);
        config.listeners[0].settings.creates_topics = false;
        config.client_quotas = ClientQuotas::everywhere(5);
    });
    let node = node.await;
    node.has_every_feature().await;
    let response = connect(&node).await.call(12, &about(&["new"])).await;
    assert_eq!(listed(&response), [("new", 3, 0)]);
}
