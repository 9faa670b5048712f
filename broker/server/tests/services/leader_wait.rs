//! Tests that a front chooses how long its calls wait for a leader.

use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use millrace_cluster::{Acknowledge, Caller, Entries, Partitioning, Publish, RetryPolicy};
use millrace_types::{Applied, ErrorCode, Refusal};
use serde_json::json;
use tokio::time::timeout;

use crate::elsewhere::{QUEUE, declared, founders, lead, leader, routing};
use crate::sqs::{ORDERS, ask, done, json_head, listening};
use crate::support::*;

async fn publish(node: &Node, caller: Caller) -> Result<(), Refusal> {
    let publish = Publish {
        address: QUEUE.parse().unwrap(),
        entries: Entries::new(vec![message("a")], Vec::new())?,
        partitioning: Partitioning::ByKey,
        acknowledge: Acknowledge::AsDeclared,
    };
    let mut results = node.running().cluster().publish(&caller, publish).await;
    results.remove(0).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_patient_call_outlasts_a_time_without_leaders_and_others_are_refused() {
    let mut nodes = declared(founders(listening).await).await;
    let last = nodes.remove(0);
    join_all(nodes.iter_mut().map(Node::stop)).await;
    eventually("no shard has a leader", || async {
        routing(&last).await.leaders.is_empty()
    })
    .await;
    let patient = Caller::anyone().awaiting_leader(RetryPolicy::UNTIL_DEADLINE.at_least_once());
    {
        let mut waiting = pin!(publish(&last, patient.clone()));
        let mut sending = pin!(done(
            &last,
            "SendMessage",
            json!({"QueueUrl": ORDERS, "MessageBody": "b"})
        ));
        let refusals = async {
            for caller in [Caller::anyone(), patient.within(Duration::from_secs(1))] {
                let refusal = publish(&last, caller).await.unwrap_err();
                // Either code says that the shard has no leader, and that nothing was stored.
                let codes = [ErrorCode::NotLeader, ErrorCode::ShardUnavailable];
                assert!(codes.contains(&refusal.code), "{refusal}");
                assert_eq!(refusal.applied, Applied::No, "{refusal}");
            }
        };
        tokio::select! {
            ended = &mut waiting => panic!("the call has not waited: {ended:?}"),
            ended = &mut sending => panic!("the request has not waited: {ended}"),
            () = within(refusals) => {}
        }

        join_all(nodes.iter_mut().map(Node::start_again)).await;

        within(waiting).await.unwrap();
    }
    nodes.push(last);
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_a_long_poll_fails_only_if_an_sdk_repeats_it() {
    let mut nodes = declared(founders(listening).await).await;
    let mut last = nodes.remove(0);
    join_all(nodes.iter_mut().map(Node::stop)).await;
    eventually("no shard has a leader", || async {
        routing(&last).await.leaders.is_empty()
    })
    .await;
    let poll = json!({"QueueUrl": ORDERS, "WaitTimeSeconds": 20}).to_string();
    let of_celery = json_head("ReceiveMessage");
    let of_sdk = format!("{of_celery}\r\namz-sdk-invocation-id: 7");

    let (empty, failed) = tokio::join!(ask(&last, &of_celery, &poll), ask(&last, &of_sdk, &poll));

    assert_eq!(empty.body, "{}");
    assert!(failed.head.contains(" 503 "), "{}", failed.head);
    last.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_outlasts_changes_of_leader_that_are_far_apart() {
    let mut nodes = declared(founders(listening).await).await;
    let first = leader(&nodes, QUEUE).await;
    let poll = json!({"QueueUrl": ORDERS, "WaitTimeSeconds": 20});
    let leaves = async {
        eventually("the node has read the request", || async {
            let metrics = nodes[first].get("/metrics").await.1;
            metrics.contains(r#"millrace_requests_total{protocol="sqs"} 1"#)
        })
        .await;
        lead(&nodes, (first + 1) % 3).await;
    };
    let mut polling = Box::pin(done(&nodes[first], "ReceiveMessage", poll));
    tokio::select! {
        ended = &mut polling => panic!("the poll has not waited: {ended}"),
        () = leaves => {}
    }
    let beyond_leader_wait = Duration::from_millis(8_500);
    timeout(beyond_leader_wait, &mut polling).await.unwrap_err();

    lead(&nodes, first).await;

    let patient = Caller::anyone().awaiting_leader(RetryPolicy::UNTIL_DEADLINE);
    publish(&nodes[first], patient).await.unwrap();
    assert_eq!(polling.await["Messages"][0]["Body"], "a");
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
