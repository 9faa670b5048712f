//! Tests publishers whose namespace has used up a quota.

use futures::future::join_all;
use millrace_cluster::QuotaLimits;

use super::*;
use crate::quotas::{NONE, limit};

const QUOTA_BYTES: u64 = 10_000;

async fn limited_node() -> (Node, SocketAddr) {
    let (node, address) = node().await;
    let bytes = Some(QUOTA_BYTES);
    limit(std::slice::from_ref(&node), QuotaLimits { bytes, ..NONE }).await;
    (node, address)
}

fn larger_than_the_quota(topic: &str) -> Publish {
    message_at(topic, &"x".repeat(15_000), AtLeastOnce)
}

/// Publishes a message that only an inbox or the retained messages keep.
async fn fill(node: &Node, sender: &mut Device, publish: Publish) {
    assert!(!sender.publish(publish).await.is_failure());
    let used = || node.running().cluster().quota_use()[0].bytes;
    eventually("the quota is used up", || async { used() > QUOTA_BYTES }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn results_of_an_older_worker_wait_until_its_acknowledgement_frees_the_quota() {
    for (qos, retain) in [
        (AtLeastOnce, false),
        (AtLeastOnce, true),
        (ExactlyOnce, false),
    ] {
        let (node, address) = limited_node().await;
        let mut reader = Device::connect(address, clean("reader")).await;
        reader.subscribe("results", AtLeastOnce).await;
        let mut worker = Device::connect(address, older(lasting("worker"))).await;
        worker.subscribe("jobs", AtLeastOnce).await;
        let mut sender = Device::connect(address, clean("sender")).await;
        fill(&node, &mut sender, larger_than_the_quota("jobs")).await;
        let job = worker.message().await;

        let result = |packet_id: u16| Publish {
            packet_id,
            retain,
            ..message_at("results", &packet_id.to_string(), qos)
        };
        worker.send([1, 2].map(result).map(Packet::Publish)).await;
        let mut passer = Device::connect(address, older(clean("passer"))).await;
        let unheard = message_at("nobody", "x", qos);
        passer.send([Packet::Publish(unheard)]).await;
        for _ in 0..3 {
            let probe = message_at("results", "x", AtLeastOnce);
            assert_eq!(sender.publish(probe).await, ReasonCode::QuotaExceeded);
            for device in [&mut worker, &mut passer, &mut reader] {
                device.ping().await;
            }
        }

        worker.send([Packet::PubAck(ack(job.packet_id))]).await;
        let reply = |id| match qos {
            ExactlyOnce => Packet::PubRec(ack(id)),
            _ => Packet::PubAck(ack(id)),
        };
        for id in [1, 2] {
            worker.expect(reply(id)).await;
            assert_eq!(reader.receive().await.payload, id.to_string());
        }
        passer.expect(reply(1)).await;
        reader.ping().await;
    }
}

/// An older client whose first publish waits for the quota.
async fn waiting_device(node: &Node, address: SocketAddr, keep_alive_s: u16) -> Device {
    let mut sender = Device::connect(address, clean("sender")).await;
    let mut filling = larger_than_the_quota("filling");
    filling.retain = true;
    fill(node, &mut sender, filling).await;
    let connect = Connect {
        keep_alive_s,
        ..older(clean("device"))
    };
    let mut device = Device::connect(address, connect).await;
    let alarm = message_at("alarm", "x", AtLeastOnce);
    device.send([Packet::Publish(alarm)]).await;
    device
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_is_heard_however_much_it_sends_with_qos_0_behind_a_waiting_publish() {
    let (node, address) = limited_node().await;
    let mut device = waiting_device(&node, address, 0).await;

    let reading = || Packet::Publish(message_at("reading", "x", AtMostOnce));
    device.send((0..5_000).map(|_| reading())).await;

    device.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_ends_when_its_pings_cannot_be_read_in_time() {
    let (node, address) = limited_node().await;
    let mut device = waiting_device(&node, address, 1).await;

    let later = |packet_id| Publish {
        packet_id,
        ..message_at("alarm", "x", AtLeastOnce)
    };
    device
        .send((2..2_100).map(later).map(Packet::Publish))
        .await;

    assert_eq!(device.next().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_worker_that_publishes_before_it_subscribes_frees_the_quota() {
    let (node, address) = limited_node().await;
    let mut absent = Device::connect(address, lasting("absent")).await;
    absent.subscribe("$share/g/jobs", AtLeastOnce).await;
    absent.leave(ReasonCode::Success).await;
    let mut sender = Device::connect(address, clean("sender")).await;
    let large = |topic| message_at(topic, &"x".repeat(6_000), AtLeastOnce);
    assert!(!sender.publish(large("jobs")).await.is_failure());
    let kept = Publish {
        retain: true,
        ..large("kept")
    };
    fill(&node, &mut sender, kept).await;

    let mut worker = Device::connect(address, older(clean("worker"))).await;
    let online = Publish {
        packet_id: 1,
        retain: true,
        ..message_at("workers/1", "online", AtLeastOnce)
    };
    worker.send([Packet::Publish(online)]).await;
    worker.subscribe("workers/+", AtLeastOnce).await;
    worker.subscribe("$share/g/jobs", AtLeastOnce).await;

    assert_eq!(worker.receive().await.topic, "jobs");
    let rest = [worker.next().await.unwrap(), worker.next().await.unwrap()];
    assert!(rest.contains(&Packet::PubAck(ack(1))), "{rest:?}");
    let is_own = |it: &Packet| matches!(it, Packet::Publish(it) if it.payload == "online");
    assert!(rest.iter().any(is_own), "{rest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn older_publishers_wait_for_the_quota_of_messages() {
    let (node, address) = node().await;
    let mut limits = NONE;
    limits.messages_per_second = Some(2);
    limit(std::slice::from_ref(&node), limits).await;
    let mut devices = Vec::new();
    for number in 0..8 {
        devices.push(Device::connect(address, older(clean(&format!("d{number}")))).await);
    }

    let publish = || message_at("a", "x", AtLeastOnce);
    let reasons = join_all(devices.iter_mut().map(|it| it.publish(publish()))).await;

    assert_eq!(reasons, [ReasonCode::Success; 8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_no_empty_quota_would_hold_does_not_wait() {
    let (_node, address) = limited_node().await;
    let mut member = Device::connect(address, clean("member")).await;
    member.subscribe("$share/g/a", AtLeastOnce).await;
    let mut writer = Device::connect(address, older(clean("writer"))).await;

    let publish = Packet::Publish(larger_than_the_quota("a"));
    writer.send([publish]).await;

    assert_eq!(writer.next().await, None);
    member.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retained_message_can_be_cleared_at_a_full_quota() {
    let (node, address) = limited_node().await;
    let retained = |publish| Publish {
        retain: true,
        ..publish
    };
    let small = |payload| retained(message_at("a", payload, AtLeastOnce));
    let mut sender = Device::connect(address, clean("sender")).await;
    fill(&node, &mut sender, retained(larger_than_the_quota("a"))).await;
    assert_eq!(sender.publish(small("x")).await, ReasonCode::QuotaExceeded);

    assert!(!sender.publish(small("")).await.is_failure());

    assert!(!sender.publish(small("x")).await.is_failure());
}
