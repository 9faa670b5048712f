//! Tests messages, requests and replies between MQTT and the other protocols.

use millrace_mqtt::packet::{Ack, SubscribeFilter};
use millrace_proto::v1;

use super::*;
use crate::amqp::wire::{self, Wire};
use crate::exchanges::{about, binding};

const WORK: &str = "queue/test/work";

fn work(change: impl FnOnce(&mut v1::QueueSpec)) -> v1::TopologyObject {
    queue_with("work", |spec| {
        spec.bindings.push(binding(EXCHANGE, "devices.*.temp"));
        change(spec);
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_queue_has_what_is_acknowledged_and_refuses_when_it_is_full() {
    let (node, address) = node().await;
    let small = work(|spec| spec.limits.get_or_insert_default().max_messages = 1);
    node.declare(vec![small]).await;
    let mut device = Device::connect(address, clean("7")).await;
    let reading = message_at("devices/7/temp", "21", AtLeastOnce);

    assert_eq!(device.publish(reading.clone()).await, ReasonCode::Success);
    assert_eq!(
        device.publish(reading.clone()).await,
        ReasonCode::QuotaExceeded
    );
    // The publisher stays connected also if a subscriber has got the message.
    let mut display = Device::connect(address, clean("display")).await;
    display.subscribe("devices/#", AtLeastOnce).await;
    assert_eq!(device.publish(reading).await, ReasonCode::QuotaExceeded);
    assert_eq!(display.receive().await.topic, "devices/7/temp");
    let stored = node.receive(WORK, 9).await;
    assert_eq!(payloads(&stored), ["21"]);
    assert_eq!(
        stored[0].message.as_ref().unwrap().subject,
        "devices.7.temp"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_client_stays_connected_while_its_messages_wait_for_a_full_queue() {
    let (node, address) = node().await;
    let small = work(|spec| spec.limits.get_or_insert_default().max_messages = 1);
    node.declare(vec![small]).await;
    let older = Connect {
        version: Version::V311,
        ..clean("7")
    };
    let mut device = Device::connect(address, older).await;
    let mut display = Device::connect(address, clean("display")).await;
    display.subscribe("devices/#", AtLeastOnce).await;
    for (packet_id, payload) in (1..).zip(["1", "2", "3"]) {
        let reading = Publish {
            packet_id,
            retain: packet_id == 2,
            ..message_at("devices/7/temp", payload, AtLeastOnce)
        };
        device.send([Packet::Publish(reading)]).await;
        assert_eq!(display.receive().await.payload, payload);
    }
    device.expect(Packet::PubAck(ack(1))).await;
    // The reply to a subscription comes when the queue has answered for all earlier publishes.
    device.subscribe("commands", AtLeastOnce).await;
    device
        .publish(message_at("devices/7", "4", AtMostOnce))
        .await;
    assert_eq!(display.receive().await.payload, "4");
    device.ping().await;

    node.declare(vec![work(|_| {})]).await;
    for packet_id in [2, 3] {
        device.expect(Packet::PubAck(ack(packet_id))).await;
    }
    assert_eq!(payloads(&node.receive(WORK, 9).await), ["1", "2", "3"]);
    display.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_client_waits_for_a_frozen_queue_and_others_get_its_message_once() {
    let (old, _) = node().await;
    old.declare(vec![work(|_| {})]).await;
    let (node, _backup) = crate::restoring::restored(old, with_mqtt).await;
    let older = Connect {
        version: Version::V311,
        ..clean("7")
    };
    let mut device = Device::connect(address_of(&node), older).await;
    let mut display = Device::connect(address_of(&node), clean("display")).await;
    display.subscribe("devices/#", AtLeastOnce).await;
    let reading = Publish {
        packet_id: 1,
        ..message_at("devices/7/temp", "21", AtLeastOnce)
    };
    device.send([Packet::Publish(reading)]).await;
    assert_eq!(display.receive().await.payload, "21");
    // The reply to a subscription comes when the queue has refused the publish.
    device.subscribe("commands", AtLeastOnce).await;

    node.declare(vec![work(|_| {})]).await;

    device.expect(Packet::PubAck(ack(1))).await;
    assert_eq!(payloads(&node.receive(WORK, 9).await), ["21"]);
    display.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_brokers_reserve_is_served_or_refused() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, clean("7")).await;
    device.subscribe("$SYS/#", AtLeastOnce).await;
    for (topic, part) in [("version", "millrace version "), ("uptime", " seconds")] {
        let got = device.receive().await;
        assert_eq!(got.topic, format!("$SYS/broker/{topic}"));
        assert!(String::from_utf8_lossy(&got.payload).contains(part));
    }
    let silent = [
        "$SYS/broker/clients/connected",
        "$SYS/brokers/+/clients/#",
        "$share/a/$SYS/broker/load/#",
        "$exclusive/a",
        "$SYS/+/clients/#",
        "$share/a/$SYS/#",
        "$share/a/$queue/b",
    ];
    let filters = silent.map(|it| SubscribeFilter::new(it, AtLeastOnce));
    let reasons = device.subscribe_to(filters.into(), None).await;
    assert_eq!(reasons, [ReasonCode::TopicFilterInvalid; 7]);
    for topic in ["$queue/work", "$share/a/b", "$delayed/5/a", "$CONTROL/a"] {
        let reason = device.publish(message_at(topic, "", AtLeastOnce)).await;
        assert_eq!(reason, ReasonCode::TopicNameInvalid, "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_publish_reaches_subscribers_with_qos_1() {
    let (node, address) = node().await;
    let mut device = Device::connect(address, clean("7")).await;
    device.subscribe("devices/#", ExactlyOnce).await;
    node.publish(EXCHANGE, vec![about("devices.#"), about("devices.7")])
        .await;
    let got = device.receive().await;
    assert_eq!((&*got.topic, got.qos), ("devices/7", AtLeastOnce));
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_of_grpc_and_amqp_reply_to_a_request_with_binary_correlation_data() {
    let (node, address) = node().await;
    node.declare(vec![work(|_| {})]).await;
    let mut device = Device::connect(address, clean("7")).await;
    device.subscribe("replies/10.0.0.7", AtLeastOnce).await;
    let mut request = message_at("devices/7/temp", "?", AtLeastOnce);
    request.properties.response_topic = Some("replies/10.0.0.7".to_owned());
    request.properties.correlation_data = Some(vec![0xff, 0, 1].into());
    device.publish(request.clone()).await;

    let asked = node.receive(WORK, 1).await.remove(0).message.unwrap();
    let reply = v1::Message {
        correlation_id: asked.correlation_id,
        ..message("of gRPC")
    };
    node.publish(&asked.reply_to, vec![reply]).await;
    let got = device.receive().await;
    assert_eq!(got.payload, "of gRPC");
    assert_eq!(
        got.properties.correlation_data,
        request.properties.correlation_data
    );

    let amqp = node.running().addresses().listeners["amqp"];
    let mut worker = Wire::login(amqp, "PLAIN", b"\0a\0b").await.open(0).await;
    let key = format!(
        "amq.rabbitmq.reply-to.{}",
        asked.reply_to["reply/".len()..].replace('/', ".")
    );
    worker.send(&wire::publish(&key, b"of AMQP")).await;
    assert_eq!(device.receive().await.payload, "of AMQP");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_queue_keeps_a_message_with_qos_0_until_its_worker_acknowledges() {
    let (node, address) = node().await;
    node.declare(vec![work(|_| {})]).await;
    let mut device = Device::connect(address, clean("7")).await;
    device.subscribe("$queue/work", AtLeastOnce).await;
    let sent = message_at("devices/7/temp", "21", AtMostOnce);
    device.send([Packet::Publish(sent)]).await;

    assert_eq!(device.message().await.qos, AtLeastOnce);
    drop(device);

    assert_eq!(payloads(&node.receive(WORK, 1).await), ["21"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_consumes_a_declared_queue_and_its_refusal_makes_a_dead_letter() {
    let (node, address) = node().await;
    node.declare(vec![work(|_| {})]).await;
    node.publish(WORK, vec![message("good"), message("bad")])
        .await;
    let mut device = Device::connect(address, clean("7")).await;
    device.subscribe("$queue/work", AtLeastOnce).await;

    assert_eq!(device.receive().await.topic, "$queue/work");
    let bad = Ack::new(
        device.message().await.packet_id,
        ReasonCode::PayloadFormatInvalid,
    );
    device.send([Packet::PubAck(bad)]).await;
    assert_eq!(
        payloads(&node.receive(&format!("{WORK}/dead"), 9).await),
        ["bad"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_of_an_older_client_that_is_too_large_for_a_queue_reaches_nobody() {
    let (node, address) = node().await;
    node.declare(vec![work(|_| {})]).await;
    let mut reader = Device::connect(address, clean("reader")).await;
    reader.subscribe("#", AtLeastOnce).await;
    let older = Connect {
        version: Version::V311,
        ..with_will(clean("7"), "gone")
    };
    let mut device = Device::connect(address, older).await;
    let mut large = message_at("devices/7/temp", &"x".repeat(1_200_000), AtLeastOnce);
    large.packet_id = 1;

    device.send([Packet::Publish(large)]).await;

    assert!(device.next().await.is_none());
    assert_eq!(reader.receive().await.topic, "gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_session_consumes_a_deleted_queue_when_it_is_back() {
    let (node, address) = node().await;
    let (cluster, caller) = (node.running().cluster(), millrace_cluster::Caller::anyone());
    let object = v1::TopologyObject {
        address: WORK.to_owned(),
        spec: queue("work").spec,
        ..v1::TopologyObject::default()
    };
    cluster
        .declare(&caller, vec![object.clone()])
        .await
        .unwrap();
    let mut device = Device::connect(address, lasting("7")).await;
    device.subscribe("$queue/work", AtLeastOnce).await;
    device.leave(ReasonCode::Success).await;
    let (addresses, how) = ([WORK.to_owned()], millrace_cluster::Deletion::WithMessages);
    cluster.delete(&caller, &addresses, how).await.unwrap();

    let mut device = Device::connect(address, lasting("7")).await;
    device.ping().await;
    cluster.declare(&caller, vec![object]).await.unwrap();
    node.publish(WORK, vec![message("back")]).await;

    assert_eq!(device.receive().await.payload, "back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_replies_to_the_inbox_of_a_native_request() {
    let (node, address) = node().await;
    let (cluster, caller) = (node.running().cluster(), millrace_cluster::Caller::anyone());
    let mut inbox = cluster.answers(&caller, &[]).await.unwrap();
    let mut device = Device::connect(address, clean("7")).await;
    device.subscribe("devices/7", AtLeastOnce).await;
    let request = v1::Message {
        reply_to: inbox.address().to_owned(),
        correlation_id: "5".to_owned(),
        ..about("devices.7")
    };
    node.publish(EXCHANGE, vec![request]).await;

    let asked = device.receive().await.properties;
    let mut reply = message_at(&asked.response_topic.unwrap(), "on", AtLeastOnce);
    reply.properties.correlation_data = asked.correlation_data;
    assert_eq!(device.publish(reply).await, ReasonCode::Success);
    let millrace_cluster::AnswerEvent::Answer(bytes) = within(inbox.next()).await else {
        panic!("the inbox has ended");
    };
    let got: v1::Message = prost::Message::decode(bytes).unwrap();
    assert_eq!((&*got.payload, &*got.correlation_id), (&b"on"[..], "5"));
}
