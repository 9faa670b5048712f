//! Tests that AMQP clients which hold all the memory that they get leave enough to others.

use futures::future::join_all;
use millrace_cluster::QuotaLimits;
use tokio::io::AsyncWriteExt as _;

use super::wire::*;
use super::{ORDERS, guest, node};
use crate::memory_budget::{another_namespace_is_served, taken};
use crate::quotas::{NONE, limit};
use crate::support::*;

/// Sends up to 18 MB, until the broker says that the client is blocked.
async fn publish_until_blocked(wire: &mut Wire) {
    let (read, mut write) = wire.0.split();
    let message = publish("orders", &vec![0; 60_000]);
    let sending = async {
        for _ in 0..300 {
            write.write_all(&message).await.unwrap();
        }
        std::future::pending().await
    };
    let mut first = [0];
    tokio::select! {
        () = sending => {}
        _ = within(read.as_ref().peek(&mut first)) => {}
    }
    wire.expect((10, 60)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publishers_that_wait_for_their_quota_stop_no_other_namespace() {
    let (node, address) = node().await;
    let bytes = Some(1);
    limit(std::slice::from_ref(&node), QuotaLimits { bytes, ..NONE }).await;
    let mut writers = tokio::task::JoinSet::new();
    for mut wire in join_all((0..12).map(|_| guest(address))).await {
        let message = publish("orders", &vec![0; 60_000]);
        writers.spawn(async move { while wire.0.write_all(&message).await.is_ok() {} });
    }
    eventually("the publishers hold most of the share", || async {
        taken(&node, "publishes").await > 7e6
    })
    .await;

    another_namespace_is_served(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_stops_no_other_connection() {
    let (node, address) = node().await;
    let mut wire = guest(address).await;
    wire.call((90, 10), &[]).await;

    publish_until_blocked(&mut wire).await;

    node.publish(ORDERS, vec![message(&"x".repeat(900_000))])
        .await;
    another_namespace_is_served(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn channels_and_consumers_count_until_they_end() {
    let (node, address) = node().await;
    let mut wire = guest(address).await;
    wire.consume("orders").await;
    eventually("both count", || async {
        taken(&node, "subscriptions").await == 12_288.0
    })
    .await;
    drop(wire);
    eventually("neither counts", || async {
        taken(&node, "subscriptions").await == 0.0
    })
    .await;
}
