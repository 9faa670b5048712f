//! Tests the streams that nodes share for forwarded consumers and publishers.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use millrace_cluster::{
    Caller, Cluster, Consumer, ConsumerEvent, ConsumerOptions, Credit, FailurePolicy, LeaderChange,
    LeaderWait, OpenConsumer, Window,
};

use crate::elsewhere::{QUEUE, lead, three};
use crate::support::*;

/// More than the calls that may be under way to one node.
const CONSUMERS: usize = 3_700;

async fn consumer(cluster: &Cluster, messages: u64) -> Consumer {
    let open = OpenConsumer {
        address: QUEUE.parse().unwrap(),
        consumer: String::new(),
        resume: None,
        in_flight: Window {
            messages: 1,
            bytes: 0,
        },
        credit: Credit { messages, bytes: 0 },
        lease: Some(Duration::MAX),
        policy: FailurePolicy::Requeue,
        options: ConsumerOptions::default(),
    };
    let caller = Caller::anyone().awaiting_leader(LeaderWait::up_to(LIMIT).at_least_once());
    let opened = cluster.consume(&caller, open, LeaderChange::GoesOn).await;
    opened.unwrap()
}

async fn delivery(consumer: &mut Consumer) {
    loop {
        match within(consumer.next(|bytes| bytes)).await {
            Some(ConsumerEvent::Deliveries(_)) => return,
            Some(ConsumerEvent::LeasesLost(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_forwarded_consumers_leave_room_for_publishes() {
    let nodes = three().await;
    lead(&nodes, 0).await;
    let cluster = nodes[1].running().cluster();
    let opening = stream::iter(0..CONSUMERS).map(|_| consumer(cluster, 0));
    let idle: Vec<Consumer> = opening.buffer_unordered(500).collect().await;

    nodes[1].publish(QUEUE, vec![message("one")]).await;
    drop(idle);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_with_endless_credit_goes_on_at_another_leader() {
    let nodes = three().await;
    lead(&nodes, 0).await;
    let mut consumer = consumer(nodes[1].running().cluster(), u64::MAX).await;
    lead(&nodes, 2).await;
    nodes[2].publish(QUEUE, vec![message("one")]).await;
    delivery(&mut consumer).await;
    within(consumer.close()).await.unwrap();
}
