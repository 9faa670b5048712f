//! Tests the streams that nodes share for forwarded consumers and publishers.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use millrace_cluster::{
    Caller, Cluster, Consumer, ConsumerEvent, ConsumerOptions, Credit, FailurePolicy, LeaderChange,
    OpenConsumer, RetryPolicy, Settle, SettleTag, Window,
};
use millrace_proto::v1;

use crate::elsewhere::{QUEUE, lead, three};
use crate::support::*;

/// More than the calls that may be under way to one node.
const CONSUMERS: usize = 3_700;

async fn consumer(cluster: &Cluster, messages: u64) -> Consumer {
    with_window(cluster, messages, 1).await
}

async fn with_window(cluster: &Cluster, messages: u64, window: u32) -> Consumer {
    let open = OpenConsumer {
        address: QUEUE.parse().unwrap(),
        consumer: String::new(),
        resume: None,
        in_flight: Window {
            messages: window,
            bytes: 0,
        },
        credit: Credit { messages, bytes: 0 },
        lease: Some(Duration::MAX),
        policy: FailurePolicy::Requeue,
        options: ConsumerOptions::default(),
    };
    let caller = Caller::anyone().awaiting_leader(RetryPolicy::up_to(LIMIT).at_least_once());
    let opened = cluster.consume(&caller, open, LeaderChange::GoesOn).await;
    opened.unwrap()
}

async fn delivery(consumer: &mut Consumer) {
    loop {
        match within(consumer.next(&|bytes| bytes)).await {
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

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_consumer_that_does_not_read_is_heard_and_holds_up_no_other() {
    let nodes = three().await;
    lead(&nodes, 0).await;
    let cluster = nodes[1].running().cluster();
    let mut slow = with_window(cluster, u64::MAX, 20).await;
    nodes[0].publish(QUEUE, vec![message("first")]).await;
    let Some(ConsumerEvent::Deliveries(first)) = within(slow.next(&|bytes| bytes)).await else {
        panic!("there is no delivery");
    };
    // The large messages use up the credit of the substream, and the others fill the replies that
    // the leader keeps for it.
    let large = "a".repeat(1_000_000);
    for payload in [&*large; 3].into_iter().chain(["small"; 16]) {
        nodes[0].publish(QUEUE, vec![message(payload)]).await;
    }
    let mut fast = consumer(cluster, u64::MAX).await;
    nodes[0].publish(QUEUE, vec![message("last")]).await;
    delivery(&mut fast).await;

    let accept = SettleTag {
        tag: first[0].tag.clone(),
        settle: Settle::Accept,
        lease: None,
    };
    slow.settle(1, vec![accept]).unwrap();
    eventually("the ack is stored", || async {
        let (mut admin, address) = (nodes[0].admin().await, QUEUE.to_owned());
        let described = admin.describe(v1::DescribeRequest { address }).await;
        match described.unwrap().into_inner().summary.unwrap().stats {
            Some(v1::summary::Stats::Queue(stats)) => stats.ready + stats.in_flight == 20,
            _ => false,
        }
    })
    .await;
    loop {
        match within(slow.next(&|bytes| bytes)).await {
            Some(ConsumerEvent::Settled(results)) => {
                assert_eq!(results.settled, 1);
                return;
            }
            Some(ConsumerEvent::Deliveries(_) | ConsumerEvent::LeasesLost(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}
