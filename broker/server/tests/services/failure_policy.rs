//! Tests what it means for a batch that its leases end, at the leader and at a node that forwards.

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
    let dead = nodes[follower].receive(&format!("{QUEUE}/dead"), 1).await;
    // A lease that outlives its leader does not count, and leaders move while a cluster is new.
    let has_moved = elsewhere::routing(&nodes[follower]).await.leaders != leaders;
    assert!(payloads(&dead) == ["1"] || has_moved, "{dead:?}");
}
