//! Tests windows, sizes, aliases, and clients that are fast, slow or silent.

use millrace_mqtt::packet::Disconnect;

use super::*;

fn numbered(packet_id: u16, qos: millrace_types::Qos) -> Packet {
    Packet::Publish(Publish {
        packet_id,
        ..message_at("a", &packet_id.to_string(), qos)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_publishes_are_acknowledged_and_delivered_in_order() {
    let (_node, address) = node().await;
    let mut reader = Device::connect(address, clean("reader")).await;
    reader.subscribe("a", AtLeastOnce).await;
    let older = Connect {
        version: Version::V311,
        ..clean("writer")
    };
    let mut writer = Device::connect(address, older).await;
    // More than the broker keeps for a connection, so it has to stop reading for a while.
    let ids = 1..=4_000;
    let writing = async {
        writer
            .send(ids.clone().map(|id| numbered(id, AtLeastOnce)))
            .await;
        for id in ids.clone() {
            writer.expect(Packet::PubAck(ack(id))).await;
        }
    };
    let reading = async {
        for id in ids.clone() {
            assert_eq!(reader.receive().await.payload, id.to_string());
        }
    };
    tokio::join!(writing, reading);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_right_before_a_close_are_not_lost() {
    let (_node, address) = node().await;
    let mut reader = Device::connect(address, clean("reader")).await;
    reader.subscribe("#", AtLeastOnce).await;
    let mut writer = Device::connect(address, with_will(clean("writer"), "will")).await;
    writer
        .send((1..=100).map(|id| numbered(id, AtLeastOnce)))
        .await;
    writer
        .send([Packet::Disconnect(Disconnect::default())])
        .await;
    drop(writer);
    for id in 1..=100 {
        assert_eq!(reader.receive().await.payload, id.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_window_holds_messages_back_and_nothing_else() {
    let (_node, address) = node().await;
    for connect in [clean("clean"), lasting("lasting")] {
        let narrow = Connect {
            receive_max: Some(2),
            ..connect
        };
        let mut reader = Device::connect(address, narrow).await;
        reader.subscribe("a", AtLeastOnce).await;
        let mut writer = Device::connect(address, clean("writer")).await;
        for payload in ["1", "2", "3"] {
            writer.publish(message_at("a", payload, AtLeastOnce)).await;
        }
        let (_first, second) = (reader.message().await, reader.message().await);
        reader.ping().await;
        reader.publish(message_at("b", "", AtLeastOnce)).await;
        for payload in ["passes", "passes too"] {
            writer.publish(message_at("a", payload, AtMostOnce)).await;
            assert_eq!(reader.message().await.payload, payload);
        }
        reader.send([Packet::PubAck(ack(second.packet_id))]).await;
        assert_eq!(reader.message().await.payload, "3");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_subscription_waits_for_a_full_window_only_with_a_retained_message_that_needs_it() {
    let (_node, address) = node().await;
    let narrow = Connect {
        receive_max: Some(1),
        ..clean("worker")
    };
    let mut worker = Device::connect(address, narrow).await;
    let mut writer = Device::connect(address, clean("writer")).await;
    for (topic, qos) in [("light", AtMostOnce), ("assured", AtLeastOnce)] {
        let value = Publish {
            retain: true,
            ..message_at(topic, "old", qos)
        };
        writer.publish(value).await;
    }
    worker.subscribe("jobs", AtLeastOnce).await;
    writer.publish(message_at("jobs", "", AtLeastOnce)).await;
    let job = worker.message().await;

    worker.subscribe("reply", AtLeastOnce).await;
    writer.publish(message_at("reply", "yes", AtMostOnce)).await;
    assert_eq!(worker.message().await.payload, "yes");
    worker.subscribe("light", AtLeastOnce).await;
    assert_eq!(worker.message().await.payload, "old");

    worker.subscribe("assured", AtLeastOnce).await;
    (writer.publish(message_at("assured", "new", AtMostOnce))).await;
    writer.publish(message_at("other", "", AtLeastOnce)).await;
    worker.ping().await;
    worker.send([Packet::PubAck(ack(job.packet_id))]).await;
    assert_eq!(worker.message().await.payload, "old");
    assert_eq!(worker.message().await.payload, "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ping_of_a_slow_client_waits_behind_twenty_messages_at_most() {
    let (_node, address) = node().await;
    let mut writer = Device::connect(address, clean("writer")).await;
    let settings = Publish {
        retain: true,
        ..message_at("settings", "on", AtLeastOnce)
    };
    writer.publish(settings).await;
    for (connect, filter) in [
        (older(clean("clean")), "a"),
        (lasting("lasting"), "a"),
        (clean("member"), "$share/workers/a"),
    ] {
        let usual = Connect {
            keep_alive_s: 60,
            ..connect
        };
        let mut reader = Device::connect(address, usual).await;
        reader.subscribe(filter, AtLeastOnce).await;
        for number in 1..=100 {
            let message = message_at("a", &number.to_string(), AtLeastOnce);
            writer.publish(message).await;
        }
        let mut acks = Vec::new();
        for _ in 1..=20 {
            acks.push(Packet::PubAck(ack(reader.message().await.packet_id)));
        }

        reader.ping().await;

        reader.subscribe("settings", AtLeastOnce).await;
        assert_eq!(reader.receive().await.topic, "settings");
        // If the window had doubled to make room, further jobs would come first.
        reader.ping().await;
        if filter.starts_with("$share") {
            reader.subscribe("reply", AtLeastOnce).await;
            writer.publish(message_at("reply", "", AtLeastOnce)).await;
            assert_eq!(reader.receive().await.topic, "reply");
        }
        reader.send(acks).await;
        for number in 21..=100 {
            assert_eq!(reader.receive().await.payload, number.to_string());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_exceeds_the_receive_maximum_is_disconnected() {
    let (_node, address) = node().await;
    let mut device = Device::connect(address, clean("a")).await;
    device
        .send((1..=1_025).map(|id| numbered(id, ExactlyOnce)))
        .await;
    for id in 1..=1_024 {
        assert!(matches!(device.next().await, Some(Packet::PubRec(it)) if it.packet_id == id));
    }
    assert_eq!(
        device.disconnected().await,
        ReasonCode::ReceiveMaximumExceeded
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_above_the_maximum_packet_size_is_skipped_and_frees_its_place() {
    let (_node, address) = node().await;
    for connect in [clean("clean"), lasting("lasting")] {
        let small = Connect {
            packet_bytes_max: Some(64),
            receive_max: Some(1),
            ..connect
        };
        let mut reader = Device::connect(address, small).await;
        reader.subscribe("a", AtLeastOnce).await;
        let mut writer = Device::connect(address, clean("writer")).await;
        writer
            .publish(message_at("a", &"x".repeat(64), AtLeastOnce))
            .await;
        writer.publish(message_at("a", "small", AtLeastOnce)).await;
        assert_eq!(reader.receive().await.payload, "small");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aliases_stand_for_topics_in_both_directions() {
    let (_node, address) = node().await;
    let connect = Connect {
        topic_alias_max: Some(1),
        ..clean("a")
    };
    let mut device = Device::connect(address, connect).await;
    device.subscribe("#", AtMostOnce).await;
    for (sent, expected) in [
        ("a", ("a", Some(1))),
        ("", ("", Some(1))),
        ("b", ("b", None)),
        ("", ("b", None)),
    ] {
        let publish = Publish {
            topic_alias: Some(16),
            ..Publish::new(sent, "")
        };
        device.publish(publish).await;
        let got = device.message().await;
        assert_eq!((&*got.topic, got.topic_alias), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_is_still_heard_and_gets_whole_packets() {
    let (_node, address) = node().await;
    let mut slow = Device::connect(address, clean("slow")).await;
    slow.subscribe("large", AtMostOnce).await;
    let mut other = Device::connect(address, clean("other")).await;
    other.subscribe("sign", AtMostOnce).await;
    let large = "x".repeat(500_000);
    for _ in 0..40 {
        other
            .publish(message_at("large", &large, AtLeastOnce))
            .await;
    }
    slow.send([Packet::Publish(Publish::new("sign", "alive"))])
        .await;
    assert_eq!(other.message().await.payload, "alive");

    slow.send([Packet::PingReq]).await;
    let mut count = 0;
    while let Packet::Publish(publish) = slow.next().await.unwrap() {
        assert!(publish.payload == large);
        count += 1;
    }
    assert!((1..40).contains(&count), "{count}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_client_is_disconnected_and_its_will_is_sent() {
    let (_node, address) = node().await;
    let mut reader = Device::connect(address, clean("reader")).await;
    reader.subscribe("will", AtLeastOnce).await;
    let connect = Connect {
        keep_alive_s: 1,
        ..with_will(clean("silent"), "will")
    };
    let start = tokio::time::Instant::now();
    let silent = Device::connect(address, connect).await;
    assert_eq!(silent.disconnected().await, ReasonCode::KeepAliveTimeout);
    assert!(start.elapsed().as_millis() >= 1_500);
    assert_eq!(reader.receive().await.payload, "silent");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_makes_no_publisher_repeat_what_subscribers_have() {
    let (mut node, address) = node().await;
    let mut absent = Device::connect(address, lasting("absent")).await;
    absent.subscribe("a", AtLeastOnce).await;
    absent.leave(ReasonCode::Success).await;
    node.config.disk_reserve = Some(1 << 60);
    node.restart().await;
    node.has_every_feature().await;
    let address = address_of(&node);
    let mut reader = Device::connect(address, clean("reader")).await;
    reader.subscribe("a", AtLeastOnce).await;
    let older = Connect {
        version: Version::V311,
        ..clean("older")
    };
    let mut older = Device::connect(address, older).await;
    let mut newer = Device::connect(address, clean("newer")).await;

    older.publish(message_at("b", "0", AtLeastOnce)).await;
    older.send([numbered(1, ExactlyOnce)]).await;
    assert_eq!(reader.receive().await.payload, "1");
    for payload in ["2", "3"] {
        let reason = newer.publish(message_at("a", payload, AtLeastOnce)).await;
        assert_eq!(reason, ReasonCode::QuotaExceeded);
        assert_eq!(reader.receive().await.payload, payload);
        older.ping().await;
    }
    let kept = || Publish {
        retain: true,
        packet_id: 2,
        ..message_at("a", "kept", AtLeastOnce)
    };
    assert_eq!(newer.publish(kept()).await, ReasonCode::QuotaExceeded);
    older.send([Packet::Publish(kept())]).await;
    for _ in 0..3 {
        assert_eq!(newer.publish(kept()).await, ReasonCode::QuotaExceeded);
        older.ping().await;
    }
    reader.ping().await;
    // A subscription may free the disk, so it passes the publishes that wait.
    older.subscribe("b", AtLeastOnce).await;
}
