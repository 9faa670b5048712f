//! Tests that subscriptions, inboxes and wills count in the memory budget and in quotas.

use millrace_cluster::QuotaLimits;
use millrace_mqtt::packet::{ReasonCode, SubscribeFilter};
use millrace_types::Qos::AtLeastOnce;

use super::device::*;
use super::node;
use crate::memory_budget::{another_namespace_is_served, taken};
use crate::quotas::{NONE, limit};
use crate::support::*;

/// Counts as 62 KB, of which most is shared with the others, so that tests stay quick.
fn deep(number: usize) -> String {
    format!("{}{number}", "x/".repeat(120))
}

/// Returns how many are granted.
async fn subscribe_deeply(device: &mut Device, count: usize) -> usize {
    let filters = (0..count).map(|it| SubscribeFilter::new(deep(it), AtLeastOnce));
    let reasons = device.subscribe_to(filters.collect(), None).await;
    let granted = reasons.iter().take_while(|it| !it.is_failure()).count();
    assert_eq!(
        reasons[granted..],
        vec![ReasonCode::QuotaExceeded; count - granted]
    );
    granted
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_beyond_the_memory_of_a_connection_are_refused_until_it_gives_some_up() {
    let (node, address) = node().await;
    let mut greedy = Device::connect(address, clean("greedy")).await;
    let granted = subscribe_deeply(&mut greedy, 300).await;
    assert!((200..300).contains(&granted), "{granted}");

    greedy.subscribe(&deep(0), AtLeastOnce).await;
    greedy.unsubscribe(&[&deep(1)]).await;
    greedy.subscribe(&deep(999), AtLeastOnce).await;
    let mut other = Device::connect(address, clean("other")).await;
    assert_eq!(subscribe_deeply(&mut other, 10).await, 10);
    another_namespace_is_served(&node).await;
    drop((greedy, other));
    eventually("the memory is free", || async {
        taken(&node, "subscriptions").await == 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sessions_of_absent_clients_are_bounded_and_those_that_exist_go_on() {
    let (_node, address) = node().await;
    let mut last = None;
    for id in (0..20).map(|it| format!("d{it}")) {
        let mut device = Device::connect(address, lasting(&id)).await;
        let granted = subscribe_deeply(&mut device, 100).await;
        device.leave(ReasonCode::Success).await;
        if granted < 100 {
            last = Some((id, granted));
            break;
        }
    }
    let (id, granted) = last.expect("subscriptions are refused");
    let mut refusal = None;
    for number in 0..1_000 {
        let device = Device::open(address, lasting(&format!("new{number}"))).await;
        if device.connack.reason.is_failure() {
            refusal = Some(device.connack.reason);
            break;
        }
    }
    assert_eq!(refusal, Some(ReasonCode::QuotaExceeded));

    let mut device = Device::connect(address, lasting(&id)).await;
    assert_eq!(subscribe_deeply(&mut device, 100).await, granted);
}

#[tokio::test(flavor = "multi_thread")]
async fn inboxes_and_wills_count_as_bytes_and_a_client_can_still_empty_its_inbox() {
    let (node, address) = node().await;
    let bytes = Some(100_000);
    limit(std::slice::from_ref(&node), QuotaLimits { bytes, ..NONE }).await;
    let with_large_will = |id| {
        let mut connect = with_will(clean(id), "gone");
        connect.will.as_mut().unwrap().payload = vec![0; 60_000].into();
        connect
    };
    let mut sender = Device::connect(address, with_large_will("sender")).await;
    let second = Device::open(address, with_large_will("second")).await;
    assert_eq!(second.connack.reason, ReasonCode::QuotaExceeded);
    let mut absent = Device::connect(address, lasting("absent")).await;
    absent.subscribe("cmd", AtLeastOnce).await;
    absent.leave(ReasonCode::Success).await;
    let command = || message_at("cmd", &"x".repeat(50_000), AtLeastOnce);
    let used = || node.running().cluster().quota_use()[0].bytes;

    assert_eq!(sender.publish(command()).await, ReasonCode::Success);
    eventually("the inbox counts", || async { used() > 100_000 }).await;
    assert_eq!(sender.publish(command()).await, ReasonCode::QuotaExceeded);

    let mut back = Device::connect(address, with_will(lasting("absent"), "gone")).await;
    back.receive().await;
    eventually("the inbox is empty", || async { used() < 100_000 }).await;
    assert_eq!(sender.publish(command()).await, ReasonCode::Success);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_wait_for_a_shared_subscription_count_and_all_arrive() {
    let (node, address) = node().await;
    node.declare(vec![queue("jobs")]).await;
    let mut connect = clean("slow");
    connect.receive_max = Some(1);
    let mut slow = Device::connect(address, connect).await;
    slow.subscribe("first", AtLeastOnce).await;
    slow.subscribe("$queue/jobs", AtLeastOnce).await;
    let mut sender = Device::connect(address, clean("sender")).await;
    sender.publish(message_at("first", "", AtLeastOnce)).await;
    let first = slow.message().await;

    node.publish("queue/test/jobs", vec![message(&"x".repeat(500_000)); 2])
        .await;

    eventually("a message counts", || async {
        taken(&node, "replies").await > 5e5
    })
    .await;
    slow.send([millrace_mqtt::packet::Packet::PubAck(ack(first.packet_id))])
        .await;
    for _ in 0..2 {
        assert_eq!(slow.receive().await.payload.len(), 500_000);
    }
}
