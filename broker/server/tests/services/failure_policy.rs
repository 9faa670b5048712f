//! Tests what it means for a batch that its leases end, at the leader and at a node that forwards.

use millrace_cluster::{
    Caller, ConsumerEvent, Credit, FailurePolicy, LeaderChange, OpenConsumer, Window,
};
use millrace_proto::v1;
use serde_json::json;

use crate::elsewhere::{self, QUEUE};
use crate::sqs::{self, ORDERS};
use crate::support::*;

const BATCH: [&str; 3] = ["1", "2", "3"];

/// Three nodes with a batch in their queue, and the index of a node that does not lead the queue.
async fn three_with_a_batch() -> (Vec<Node>, usize) {
    let nodes = elsewhere::declared(elsewhere::founders(sqs::listening).await).await;
    for node in &nodes {
        node.has_every_feature().await;
    }
    nodes[0].publish(QUEUE, BATCH.map(message).into()).await;
    let follower = (elsewhere::leader(&nodes, QUEUE).await + 1) % nodes.len();
    (nodes, follower)
}

/// Waits for messages, and settles none of them.
async fn lose(node: &Node, policy: v1::FailurePolicy) -> (Vec<String>, Vec<u32>) {
    let request = v1::ReceiveRequest {
        lease: Some(seconds(1)),
        failure_policy: policy.into(),
        ..receive_request(QUEUE, 10)
    };
    let answer = within(node.consumer().await.receive(request)).await;
    let deliveries = answer.unwrap().into_inner().deliveries;
    let attempts = deliveries.iter().map(|one| one.attempts).collect();
    (payloads(&deliveries), attempts)
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_become_suspects_when_they_are_lost_a_second_time() {
    let node = Node::declaring(vec![queue("orders")]).await;
    node.has_every_feature().await;
    node.publish(QUEUE, BATCH.map(message).into()).await;

    for _ in 0..2 {
        let (texts, attempts) = lose(&node, v1::FailurePolicy::Unspecified).await;
        assert_eq!(
            (texts, attempts),
            (BATCH.map(String::from).into(), vec![0; 3])
        );
    }
    let (texts, attempts) = lose(&node, v1::FailurePolicy::Unspecified).await;
    assert_eq!((texts, attempts), (vec!["1".to_owned()], vec![0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_policy_count_each_lost_message_has_failed() {
    let node = Node::declaring(vec![queue("orders")]).await;
    node.has_every_feature().await;
    node.publish(QUEUE, BATCH.map(message).into()).await;

    for failures in 0..3 {
        let (_, attempts) = lose(&node, v1::FailurePolicy::Count).await;
        assert_eq!(attempts, [failures; 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_sqs_get_whole_batches_until_they_are_dead_letters_also_through_a_follower() {
    let (nodes, follower) = three_with_a_batch().await;
    let leaders = elsewhere::routing(&nodes[follower]).await.leaders;

    for _ in 0..3 {
        let brief = json!({"VisibilityTimeout": 1});
        let batch = sqs::receive(&nodes[follower], ORDERS, brief).await;
        let bodies: Vec<_> = batch.iter().map(|one| &one["Body"]).collect();
        assert_eq!(bodies, BATCH);
    }
    // A message dies when it would be delivered next, so a call has to wait for it.
    let waiting = sqs::receive(&nodes[follower], ORDERS, json!({"WaitTimeSeconds": 3})).await;
    let dead = nodes[follower].receive(&format!("{QUEUE}/dead"), 1).await;
    // A lease that outlives its leader does not count, and leaders move while a cluster is new.
    let has_moved = elsewhere::routing(&nodes[follower]).await.leaders != leaders;
    assert!(
        waiting.is_empty() && payloads(&dead) == ["1"] || has_moved,
        "{dead:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_messages_of_a_requeuing_consumer_that_vanishes_come_back_at_once_at_any_node() {
    let (nodes, _) = three_with_a_batch().await;
    let leaders = elsewhere::routing(&nodes[0]).await.leaders;
    for (failures, node) in (0..).zip(&nodes) {
        let open = OpenConsumer {
            address: QUEUE.parse().unwrap(),
            consumer: "requeuing".into(),
            resume: None,
            in_flight: Window {
                messages: 0,
                bytes: 0,
            },
            credit: Credit {
                messages: 9,
                bytes: 0,
            },
            lease: Some(std::time::Duration::MAX),
            policy: FailurePolicy::Requeue,
            options: Default::default(),
        };
        let (cluster, caller) = (node.running().cluster(), Caller::anyone());
        let opened = cluster.consume(&caller, open, LeaderChange::GoesOn);
        let mut consumer = within(opened).await.unwrap();
        let mut got = Vec::new();
        while got.len() < BATCH.len() {
            let event = within(consumer.next(&|bytes| bytes)).await.unwrap();
            if let ConsumerEvent::Deliveries(delivered) = event {
                got.extend(delivered);
            }
        }
        let seen: Vec<_> = got
            .iter()
            .map(|one| (one.offset.get(), one.attempts))
            .collect();
        let has_moved = elsewhere::routing(&nodes[0]).await.leaders != leaders;
        assert!(
            seen == [0, 1, 2].map(|offset| (offset, failures)) || has_moved,
            "{seen:?}"
        );
        // This policy counts all messages, whichever the client has begun.
        consumer.begin(&[got[0].tag.clone()]);
        consumer.vanished();
    }
}
