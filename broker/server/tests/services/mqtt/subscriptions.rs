//! Tests the options of subscriptions, retained messages, and shared subscriptions.

use std::time::Duration;

use millrace_cluster::{Caller, ConnectClient, LiveOptions, SessionStart};
use millrace_mqtt::packet::{RetainHandling, Subscribe, SubscribeFilter, Unsubscribe};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode};

use super::*;
use crate::listeners::refusals;

fn retained(topic: &str, payload: &str) -> Publish {
    Publish {
        retain: true,
        ..message_at(topic, payload, AtLeastOnce)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_filter_of_a_packet_has_its_own_result() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, clean("a")).await;
    let filters = ["a/#/b", "a", "$share/g/b", "$queue/missing"];
    let asked = filters.map(|it| SubscribeFilter::new(it, ExactlyOnce));
    let reasons = device.subscribe_to(asked.into(), None).await;
    let numbers: Vec<_> = reasons.iter().map(|it| it.number()).collect();
    assert_eq!(numbers, [0x8F, 2, 1, 0x83]);

    let reasons = device.unsubscribe(&filters).await;
    let numbers: Vec<_> = reasons.iter().map(|it| it.number()).collect();
    assert_eq!(numbers, [0x8F, 0, 0, 0x11]);
    for topic in ["a", "b"] {
        let reason = device.publish(message_at(topic, "", AtLeastOnce)).await;
        assert_eq!(reason, ReasonCode::NoMatchingSubscribers, "{topic}");
    }
}

/// A SUBSCRIBE whose subscription id is its packet id.
fn subscribe(packet_id: u16, filter: &str) -> Packet {
    Packet::Subscribe(Subscribe {
        packet_id,
        subscription_id: Some(packet_id.into()),
        filters: vec![SubscribeFilter::new(filter, AtLeastOnce)],
        ..Subscribe::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn each_subscribe_of_a_burst_has_its_own_reply_and_retained_message() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, lasting("a")).await;
    let valid = || (1..=250).filter(|id| id % 7 != 0);
    for id in valid() {
        // The large ones are not kept when they are read ahead.
        let payload = "x".repeat(if id % 10 == 0 { 20_000 } else { 1 });
        device.publish(retained(&format!("a/{id}"), &payload)).await;
    }
    let filter = |id| format!("a/{id}{}", if id % 7 == 0 { "#" } else { "" });
    (device.send((1..=250).map(|id| subscribe(id, &filter(id))))).await;

    let (mut replies, mut values) = (Vec::new(), Vec::new());
    while replies.len() < 250 || values.len() < valid().count() {
        match device.next().await {
            Some(Packet::SubAck(it)) => replies.push((it.packet_id, it.reasons[0].is_failure())),
            Some(Packet::Publish(it)) => {
                values.push((it.topic, it.subscription_ids));
                device.send([Packet::PubAck(ack(it.packet_id))]).await;
            }
            other => panic!("{other:?}"),
        }
    }

    assert!(
        replies
            .into_iter()
            .eq((1..=250).map(|id| (id, id % 7 == 0)))
    );
    let expected = valid().map(|id| (format!("a/{id}"), vec![id]));
    assert_eq!(values, Vec::from_iter(expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ping_does_not_wait_for_the_end_of_a_burst_of_subscriptions() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, lasting("a")).await;
    let unsubscribe = Packet::Unsubscribe(Unsubscribe {
        packet_id: 9_999,
        filters: vec!["a".to_owned()],
        ..Unsubscribe::default()
    });
    let burst = (1..=500).flat_map(|id| [subscribe(id, "a"), unsubscribe.clone()]);
    device.send(burst).await;
    device.next().await;

    device.send([Packet::PingReq]).await;

    for _ in 1..1_000 {
        if device.next().await.unwrap() == Packet::PingResp {
            return;
        }
    }
    panic!("all replies came before PINGRESP");
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_subscriptions_get_one_message_with_their_options() {
    let (_node, address) = node().await;
    let mut reader = Device::connect(address, clean("reader")).await;
    for (id, filter, qos) in [(1, "a/+", AtMostOnce), (2, "a/#", AtLeastOnce)] {
        let filter = SubscribeFilter {
            no_local: true,
            retain_as_published: true,
            ..SubscribeFilter::new(filter, qos)
        };
        reader.subscribe_to(vec![filter], Some(id)).await;
    }
    reader.publish(message_at("a/own", "", AtLeastOnce)).await;
    let mut sent = retained("a/b", "x");
    sent.properties.expiry_s = Some(600);
    sent.properties.user_properties = vec![("z".into(), "1".into()), ("a".into(), "2".into())];
    let mut writer = Device::connect(address, clean("writer")).await;
    writer.publish(sent.clone()).await;

    let mut got = reader.receive().await;
    got.subscription_ids.sort_unstable();
    assert_eq!(
        (&*got.topic, got.qos, got.retain),
        ("a/b", AtLeastOnce, true)
    );
    assert_eq!(got.subscription_ids, [1, 2]);
    assert_eq!(
        got.properties.user_properties,
        sent.properties.user_properties
    );
    assert!((500..=600).contains(&got.properties.expiry_s.unwrap()));
    reader.ping().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn live_messages_wait_behind_the_retained_ones() {
    let (_node, address) = node().await;
    let mut writer = Device::connect(address, clean("writer")).await;
    for topic in ["a/1", "a/2", "a/3", "a/4"] {
        writer.publish(retained(topic, "old")).await;
    }
    writer.publish(retained("a/2", "")).await;
    let narrow = Connect {
        receive_max: Some(1),
        ..clean("reader")
    };
    let mut reader = Device::connect(address, narrow).await;
    reader.subscribe("a/+", AtLeastOnce).await;
    let first = reader.message().await;
    writer.publish(retained("a/4", "new")).await;
    reader.send([Packet::PubAck(ack(first.packet_id))]).await;

    for expected in [("a/3", true), ("a/4", true)] {
        let got = reader.receive().await;
        assert_eq!((&*got.topic, got.retain), expected);
    }
    let last = reader.receive().await;
    assert_eq!((&*last.payload, last.retain), (&b"new"[..], false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_returns_and_subscribes_gets_its_inbox_before_a_newer_retained_message() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, clean("device")).await;
    device.subscribe("state", AtMostOnce).await;
    let mut reader = Device::connect(address, lasting("reader")).await;
    reader.subscribe("state", AtLeastOnce).await;
    // The first round also resumes a subscription whose retained messages are not sent yet.
    for _ in 0..10 {
        reader.leave(ReasonCode::Success).await;
        let mut writer = Device::connect(address, clean("writer")).await;
        for (payload, qos) in [("offline", AtLeastOnce), ("online", AtMostOnce)] {
            let state = retained("state", payload);
            writer.publish(Publish { qos, ..state }).await;
            assert_eq!(device.receive().await.payload, payload);
        }

        reader = Device::connect(address, lasting("reader")).await;
        reader.send([subscribe(1, "state")]).await;

        assert_eq!(reader.receive().await.payload, "offline");
        let next = match reader.next().await {
            Some(Packet::Publish(resumed)) => resumed,
            _suback => reader.receive().await,
        };
        assert_eq!(next.payload, "online");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_session_gets_the_retained_messages_that_it_has_not_acknowledged() {
    let (_node, address) = node().await;
    let mut writer = Device::connect(address, clean("writer")).await;
    for topic in ["a/1", "a/2", "a/3", "b/1", "c/1"] {
        writer.publish(retained(topic, "x")).await;
    }
    let narrow = Connect {
        receive_max: Some(1),
        ..lasting("reader")
    };
    let mut reader = Device::connect(address, narrow).await;
    let filters = ["a/+", "b/+", "c/+"].map(|it| SubscribeFilter::new(it, AtLeastOnce));
    reader.subscribe_to(filters.into(), None).await;
    assert_eq!(reader.receive().await.topic, "a/1");
    assert_eq!(reader.message().await.topic, "a/2");
    reader.unsubscribe(&["c/+"]).await;
    drop(reader);

    let mut reader = Device::connect(address, lasting("reader")).await;
    for topic in ["a/2", "a/3", "b/1"] {
        let got = reader.receive().await;
        assert_eq!((&*got.topic, got.retain), (topic, true));
    }
    reader.leave(ReasonCode::Success).await;

    let mut reader = Device::connect(address, lasting("reader")).await;
    writer.publish(message_at("a/4", "", AtLeastOnce)).await;
    assert_eq!(reader.receive().await.topic, "a/4");
}

/// The test acts as the front of a frozen node: its connection does not close when it is taken
/// over, and reads a publish only after the next connection has stored a value.
#[tokio::test(flavor = "multi_thread")]
async fn a_publish_that_is_read_after_a_takeover_does_not_replace_the_newer_retained_message() {
    let (node, address) = node().await;
    let (cluster, caller) = (node.running().cluster(), Caller::anyone());
    let exchange: Address = EXCHANGE.parse().unwrap();
    // With QoS 2, the value of a lasting session goes through the outbox.
    for (id, qos) in [("a", AtLeastOnce), ("b", ExactlyOnce)] {
        let connect = ConnectClient {
            exchange: exchange.clone(),
            client_id: id.to_owned(),
            start: SessionStart::Clean,
            expiry: Duration::ZERO,
            will: None,
            receive_max: 1,
            limits: Default::default(),
        };
        let frozen = within(cluster.connect_client(&caller, connect)).await;
        let frozen = frozen.unwrap();
        let mut reader = Device::connect(address, clean("")).await;
        reader.subscribe(id, AtMostOnce).await;
        let mut moved = Device::connect(address, lasting(id)).await;
        let mut new = retained(id, "new");
        new.qos = qos;
        moved.publish(new).await;
        assert_eq!(reader.receive().await.payload, "new");

        let publisher = cluster.live_publisher(&caller, &exchange).await;
        let mut publisher = publisher.with_epoch(frozen.epoch());
        let old = v1::Message {
            subject: id.to_owned(),
            payload: "old".into(),
            ..v1::Message::default()
        };
        let options = LiveOptions {
            qos: AtLeastOnce,
            retain: true,
            sender: Some(id.to_owned()),
        };
        let result = within(publisher.send(old, options).await).await;

        assert_eq!(result.unwrap_err().code, ErrorCode::RevisionConflict);
        reader.subscribe(id, AtMostOnce).await;
        let found = reader.receive().await;
        assert_eq!((&*found.payload, found.retain), (&b"new"[..], true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retain_handling_decides_whether_a_subscription_gets_retained_messages() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, clean("a")).await;
    let unconfirmed = Publish {
        retain: true,
        ..Publish::new("a", "kept")
    };
    device.publish(unconfirmed).await;
    for (filter, retain_handling, expected) in [
        ("a", RetainHandling::IfNew, &["kept", "live"][..]),
        ("a", RetainHandling::IfNew, &["live"]),
        ("a", RetainHandling::Always, &["kept", "live"]),
        ("+", RetainHandling::Never, &["live"]),
    ] {
        let filter = SubscribeFilter {
            retain_handling,
            ..SubscribeFilter::new(filter, AtMostOnce)
        };
        device.subscribe_to(vec![filter], None).await;
        device.publish(Publish::new("a", "live")).await;
        for payload in expected {
            assert_eq!(
                device.message().await.payload,
                payload,
                "{retain_handling:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_message_goes_to_another_member_when_its_first_one_is_lost() {
    let (_node, address) = node().await;
    let mut first = Device::connect(address, clean("first")).await;
    first.subscribe("$share/g/a/+", AtLeastOnce).await;
    let mut writer = Device::connect(address, clean("writer")).await;
    writer.publish(message_at("a/1", "done", AtLeastOnce)).await;
    writer.publish(message_at("a/2", "open", AtLeastOnce)).await;
    assert_eq!(first.receive().await.payload, "done");
    assert_eq!(first.message().await.payload, "open");

    let mut second = Device::connect(address, clean("second")).await;
    second.subscribe("$share/g/a/+", AtLeastOnce).await;
    drop(first);
    assert_eq!(second.receive().await.topic, "a/2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_unsubscribed_takes_no_more_and_finishes_what_it_has() {
    let ((_node, address), filter) = (node().await, "$share/g/a");
    let mut writer = Device::connect(address, clean("writer")).await;
    let mut busy = Device::connect(address, clean("busy")).await;
    busy.subscribe(filter, AtLeastOnce).await;
    writer.publish(message_at("a", "open", AtLeastOnce)).await;
    let open = busy.message().await;
    let mut other = Device::connect(address, clean("other")).await;
    other.subscribe(filter, AtLeastOnce).await;

    assert_eq!(busy.unsubscribe(&[filter]).await, [ReasonCode::Success]);

    for payload in ["1", "2", "3", "4"] {
        writer.publish(message_at("a", payload, AtLeastOnce)).await;
        assert_eq!(other.receive().await.payload, payload);
    }
    busy.subscribe(filter, AtLeastOnce).await;
    other.unsubscribe(&[filter]).await;
    busy.send([Packet::PubAck(ack(open.packet_id))]).await;
    busy.ping().await;
    writer.publish(message_at("a", "last", AtLeastOnce)).await;
    assert_eq!(busy.receive().await.payload, "last");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_subscribes_again_before_its_last_puback_keeps_the_backlog() {
    let ((_node, address), filter) = (node().await, "$share/g/a");
    let mut writer = Device::connect(address, clean("writer")).await;
    let mut worker = Device::connect(address, clean("worker")).await;
    worker.subscribe(filter, AtLeastOnce).await;
    writer.publish(message_at("a", "open", AtLeastOnce)).await;
    let open = worker.message().await;
    worker.unsubscribe(&[filter]).await;
    writer.publish(message_at("a", "waits", AtLeastOnce)).await;

    let subscribe = Packet::Subscribe(Subscribe {
        packet_id: 9,
        filters: vec![SubscribeFilter::new(filter, AtLeastOnce)],
        ..Subscribe::default()
    });
    let puback = Packet::PubAck(ack(open.packet_id));
    worker.send([subscribe, puback]).await;

    assert!(matches!(worker.next().await, Some(Packet::SubAck(_))));
    writer.publish(message_at("a", "last", AtLeastOnce)).await;
    assert_eq!(worker.receive().await.payload, "waits");
    assert_eq!(worker.receive().await.payload, "last");
    // The PUBACK has taken effect: a member that joins later does not get that message.
    let mut other = Device::connect(address, clean("other")).await;
    other.subscribe(filter, AtLeastOnce).await;
    worker.leave(ReasonCode::Success).await;
    writer.publish(message_at("a", "next", AtLeastOnce)).await;
    assert_eq!(other.receive().await.payload, "next");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_session_has_its_shared_subscription_and_the_backlog() {
    let (_node, address) = node().await;
    let mut member = Device::connect(address, lasting("member")).await;
    let filter = SubscribeFilter::new("$share/g/a", AtLeastOnce);
    member.subscribe_to(vec![filter], Some(7)).await;
    member.leave(ReasonCode::Success).await;
    let mut writer = Device::connect(address, clean("writer")).await;
    writer.publish(message_at("a", "missed", AtLeastOnce)).await;

    let mut member = Device::connect(address, lasting("member")).await;
    let got = member.receive().await;
    assert_eq!(
        (&*got.payload, got.subscription_ids),
        (&b"missed"[..], vec![7])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_the_front_and_of_the_cluster_count_once() {
    let (node, address) = node().await;
    let replaced = Device::connect(address, clean("a")).await;
    let mut device = Device::connect(address, clean("a")).await;
    assert_eq!(replaced.disconnected().await, ReasonCode::SessionTakenOver);

    let asked = ["a/#/b", "$queue/missing"].map(|it| SubscribeFilter::new(it, AtLeastOnce));
    device.subscribe_to(asked.into(), None).await;
    device.send([Packet::Connect(Box::new(clean("a")))]).await;
    assert_eq!(device.disconnected().await, ReasonCode::ProtocolError);

    let counted = ["INVALID_ARGUMENT 2", "NO_SUCH_QUEUE 1"];
    assert_eq!(refusals(&node, "mqtt").await, counted);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_whose_filter_has_a_line_break_gets_one_in_a_topic() {
    let (_node, address) = node().await;
    let mut all = Device::connect(address, clean("all")).await;
    all.subscribe("a/#", AtLeastOnce).await;
    let mut exact = Device::connect(address, lasting("exact")).await;
    exact.subscribe("a/7\n", AtLeastOnce).await;
    let mut writer = Device::connect(address, clean("writer")).await;

    writer.publish(message_at("a/7\n", "1", AtLeastOnce)).await;
    assert_eq!(all.receive().await.topic, "a/7 ");
    assert_eq!(exact.receive().await.topic, "a/7\n");

    exact.leave(ReasonCode::Success).await;
    writer.publish(message_at("a/7\n", "2", AtLeastOnce)).await;
    let mut resumed = Device::connect(address, lasting("exact")).await;
    assert_eq!(resumed.receive().await.topic, "a/7\n");
}
