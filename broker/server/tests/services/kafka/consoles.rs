//! What consoles and monitors ask for.

use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{
    DescribeClientQuotasRequest, DescribeLogDirsRequest, ListPartitionReassignmentsRequest,
};

use super::admin::open;
use super::metadata::{about, listed};
use super::nodes::three;
use super::wire::{Wire, batch, name};
use super::{connect, node};
use crate::support::{eventually, topic};

/// Index and size in whole kilobytes of each partition.
async fn sizes(
    wire: &mut Wire,
    version: i16,
    topics: Option<Vec<DescribableLogDirTopic>>,
) -> Vec<(i32, i64)> {
    let request = DescribeLogDirsRequest::default().with_topics(topics);
    let directory = wire.call(version, &request).await.results.remove(0);
    assert_eq!(directory.total_bytes > 0, version >= 4);
    let partitions = directory.topics.iter().flat_map(|it| &it.partitions);
    partitions
        .map(|it| (it.partition_index, it.partition_size / 1_000))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_console_gets_sizes_and_neither_quotas_nor_reassignments() {
    let node = node(vec![topic("events", 2)]).await;
    let mut wire = connect(&node).await;
    wire.produce("events", 1, batch(&[&"a".repeat(5_000)]))
        .await;
    let named = ["events", "missing", "events"].map(|it| {
        DescribableLogDirTopic::default()
            .with_topic(name(it))
            .with_partitions(vec![1, 7, -1])
    });
    for version in 1..=4 {
        assert_eq!(sizes(&mut wire, version, None).await, [(0, 0), (1, 5)]);
        assert_eq!(
            sizes(&mut wire, version, Some(named.to_vec())).await,
            [(1, 5)]
        );
    }
    for version in 0..=1 {
        let quotas = wire
            .call(version, &DescribeClientQuotasRequest::default())
            .await;
        assert_eq!((quotas.error_code, quotas.entries), (0, Some(Vec::new())));
    }
    let moves = wire
        .call(0, &ListPartitionReassignmentsRequest::default())
        .await;
    assert_eq!((moves.error_code, moves.topics.len()), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_replica_tells_its_size() {
    let nodes = three().await;
    eventually("a record is stored", || async {
        let single = nodes[0].running().addresses().listeners["kafkasingle"];
        let records = batch(&[&"a".repeat(5_000)]);
        Wire::connect(single)
            .await
            .produce("events", 0, records)
            .await
            .0
            == 0
    })
    .await;
    for node in &nodes {
        eventually("the replica has the record", || async {
            let found = sizes(&mut connect(node).await, 3, None).await;
            matches!(found.first(), Some((0, 5..)))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn first_use_creates_no_internal_topic_of_kafka() {
    let (_node, mut wire) = open().await;
    let names = ["__consumer_offsets", "test/__transaction_state", "_schemas"];
    let response = wire
        .call(3, &about(&names).with_allow_auto_topic_creation(true))
        .await;
    let wanted = [(names[0], 3, 0), (names[1], 3, 0), (names[2], 0, 1)];
    assert_eq!(listed(&response), wanted);
}
