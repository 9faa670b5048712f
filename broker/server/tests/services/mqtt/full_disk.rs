//! Tests that publishers repeat nothing while the disk of another node is full.

use super::*;
use crate::amqp::wire::{Wire, publish_to};
use crate::elsewhere::{declared, founders};

/// Three nodes, of which the last has a full disk. The session `absent` subscribes to `a`.
async fn with_a_full_node() -> Vec<Node> {
    let mut nodes = declared(founders(with_mqtt).await).await;
    nodes[0].has_every_feature().await;
    let mut absent = Device::connect(address_of(&nodes[0]), lasting("absent")).await;
    absent.subscribe("a", AtLeastOnce).await;
    absent.subscribe("probe", AtLeastOnce).await;
    absent.leave(ReasonCode::Success).await;
    nodes[2].config.disk_reserve = Some(1 << 60);
    nodes[2].restart().await;
    until_refused(&nodes[0], clean("probe"), probe()).await;
    nodes
}

async fn free_disk(nodes: &mut [Node]) {
    nodes[2].config.disk_reserve = None;
    nodes[2].restart().await;
}

fn probe() -> Publish {
    message_at("probe", "x", AtLeastOnce)
}

async fn until_refused(node: &Node, connect: Connect, publish: Publish) {
    let mut device = Device::connect(address_of(node), connect).await;
    within(async {
        loop {
            device.send([Packet::Publish(publish.clone())]).await;
            match device.next().await {
                Some(Packet::PubAck(it) | Packet::PubRec(it)) if it.reason.is_failure() => {
                    break assert_eq!(it.reason, ReasonCode::QuotaExceeded);
                }
                Some(Packet::PubAck(_)) => {}
                Some(Packet::PubRec(it)) => {
                    device.send([Packet::PubRel(ack(it.packet_id))]).await;
                    device.next().await;
                }
                other => panic!("no acknowledgement: {other:?}"),
            }
        }
    })
    .await;
    device.leave(ReasonCode::Success).await;
}

async fn reader(node: &Node, filter: &str) -> Device {
    let mut reader = Device::connect(address_of(node), clean("reader")).await;
    reader.subscribe(filter, AtLeastOnce).await;
    reader
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_of_another_protocol_waits_for_inboxes_and_later_ones_are_not_taken() {
    let mut nodes = with_a_full_node().await;
    let mut reader = reader(&nodes[0], "a").await;
    let amqp = nodes[0].running().addresses().listeners["amqp"];
    let wire = Wire::login(amqp, "PLAIN", b"\0guest\0guest").await;
    let mut wire = wire.open(0).await;
    wire.call((85, 10), &[&[0]]).await;

    wire.send(&publish_to("amq.topic", "a", b"1")).await;
    assert_eq!(reader.receive().await.payload, "1");
    until_refused(&nodes[0], clean("probe"), probe()).await;
    wire.send(&publish_to("amq.topic", "a", b"2")).await;
    let (blocked, confirmed) = ((10, 60), (60, 80));
    wire.expect(blocked).await;
    let mut native = message("refused");
    native.subject = "a".into();
    let mut publisher = nodes[0].publisher().await;
    let published = within(publisher.publish(publish_request(EXCHANGE, vec![native]))).await;
    let results = published.unwrap().into_inner().results;
    assert_eq!(refused(&results[0]).reason, "DISK_FULL");
    reader.ping().await;

    free_disk(&mut nodes).await;
    wire.expect(confirmed).await;
    assert_eq!(reader.receive().await.payload, "2");
    let mut back = Device::connect(address_of(&nodes[0]), lasting("absent")).await;
    let mut stored = Vec::new();
    while stored.len() < 2 {
        let got = back.receive().await;
        stored.extend((got.topic == "a").then_some(got.payload));
    }
    assert_eq!(stored, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_2_of_an_older_persistent_session_waits_for_disk_space() {
    let mut nodes = with_a_full_node().await;
    let mut reader = reader(&nodes[0], "b").await;
    let once = || message_at("probe", "x", ExactlyOnce);
    until_refused(&nodes[0], lasting("writer"), once()).await;
    let mut writer = Device::connect(address_of(&nodes[0]), older(lasting("writer"))).await;

    let publish = Packet::Publish(message_at("b", "1", ExactlyOnce));
    writer.send([publish]).await;
    for _ in 0..3 {
        until_refused(&nodes[0], clean("probe"), probe()).await;
        writer.ping().await;
    }

    free_disk(&mut nodes).await;
    writer.expect(Packet::PubRec(ack(1))).await;
    assert_eq!(reader.receive().await.payload, "1");
    reader.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_retained_message_waits_for_disk_space_and_undoes_no_later_one() {
    let mut nodes = with_a_full_node().await;
    let retained = |packet_id, payload| Publish {
        packet_id,
        retain: true,
        ..message_at("b", payload, AtLeastOnce)
    };
    until_refused(&nodes[1], clean("probe"), retained(1, "probe")).await;
    let mut writer = Device::connect(address_of(&nodes[0]), older(clean("writer"))).await;

    // A full disk takes the deletion at once.
    let publishes = [retained(1, "kept"), retained(2, "")];
    writer.send(publishes.map(Packet::Publish)).await;
    for _ in 0..3 {
        until_refused(&nodes[1], clean("probe"), retained(1, "probe")).await;
        writer.ping().await;
    }

    free_disk(&mut nodes).await;
    for id in [1, 2] {
        writer.expect(Packet::PubAck(ack(id))).await;
    }
    let mut reader = reader(&nodes[0], "b").await;
    writer.publish(message_at("b", "live", AtLeastOnce)).await;
    assert_eq!(reader.receive().await.payload, "live");
}
