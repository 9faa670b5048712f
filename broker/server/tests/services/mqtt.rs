//! Tests the MQTT front with raw packets against nodes in this process. Real clients are tested in
//! `tests/cluster`.

mod bridges;
mod device;
mod flow;
mod full_disk;
mod full_quota;
mod leaderless;
mod neighbours;
mod sessions;
mod subscriptions;
mod transports;

use std::net::SocketAddr;

use millrace_cluster::ClientQuotas;
use millrace_front::TlsMode;
use millrace_mqtt::packet::{Authentication, Connect, Packet, Publish, ReasonCode, Version};
use millrace_server::config::{Config, ListenerConfig};
use millrace_types::Qos::{AtLeastOnce, AtMostOnce, ExactlyOnce};

use crate::access::using;
use crate::support::*;
use device::*;

const EXCHANGE: &str = "topic/test/amq.topic";
const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: eve, token: of-eve}]
rights:
- {users: [ann], verbs: [publish, consume], topics: [test/amq.topic]}
- {users: [eve], verbs: [consume], topics: [test/amq.topic]}
";

fn with_mqtt(config: &mut Config) {
    for name in ["mqtt", "amqp"] {
        let mut rows = millrace_crds::listeners::LISTENERS.iter();
        let mut listener = ListenerConfig::local(rows.find(|row| row.name == name).unwrap());
        listener.settings.tls = TlsMode::Optional;
        listener.settings.namespace = "test".to_owned();
        config.listeners.push(listener);
    }
    config.client_quotas = ClientQuotas::everywhere(10);
}

fn address_of(node: &Node) -> SocketAddr {
    node.running().addresses().listeners["mqtt"]
}

async fn node() -> (Node, SocketAddr) {
    let node = Node::with(with_mqtt).await;
    node.has_every_feature().await;
    let address = address_of(&node);
    (node, address)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_publishes_and_receives_with_each_qos() {
    let (_node, address) = node().await;
    for version in [Version::V31, Version::V311, Version::V5] {
        let named = |id| Connect {
            version,
            ..clean(id)
        };
        let mut reader = Device::connect(address, named("reader")).await;
        let mut writer = Device::connect(address, named("writer")).await;
        reader.subscribe("a/+", ExactlyOnce).await;
        for qos in [AtMostOnce, AtLeastOnce, ExactlyOnce] {
            writer.publish(message_at("a/1.5", "x", qos)).await;
            let got = reader.receive().await;
            assert_eq!(
                (&*got.topic, &*got.payload, got.qos),
                ("a/1.5", &b"x"[..], qos)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connack_names_the_limits_the_assigned_id_and_the_granted_expiry() {
    let (_node, address) = node().await;
    let forever = Connect {
        session_expiry_s: Some(u32::MAX),
        ..clean("")
    };
    let first = Device::connect(address, forever).await.connack;
    let second = Device::connect(address, clean("")).await.connack;

    assert_eq!(first.session_expiry_s, Some(7 * 24 * 3_600));
    assert_eq!(second.session_expiry_s, None);
    assert_eq!(
        (first.receive_max, first.topic_alias_max),
        (Some(1_024), Some(16))
    );
    assert_ne!(
        first.assigned_client_id.unwrap(),
        second.assigned_client_id.unwrap()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connect_that_cannot_be_served_is_refused_with_its_reason() {
    let (_node, address) = node().await;
    let unnamed = Connect {
        version: Version::V311,
        ..lasting("")
    };
    let enhanced = Connect {
        authentication: Some(Authentication::default()),
        ..clean("a")
    };
    for (connect, reason) in [
        (unnamed, ReasonCode::ClientIdentifierNotValid),
        (
            clean(&"a".repeat(256)),
            ReasonCode::ClientIdentifierNotValid,
        ),
        (enhanced, ReasonCode::BadAuthenticationMethod),
        (
            with_will(clean("a"), &"a".repeat(256)),
            ReasonCode::TopicNameInvalid,
        ),
    ] {
        let mut device = Device::open(address, connect).await;
        assert_eq!(device.connack.reason, reason);
        assert_eq!(device.next().await, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_packet_that_breaks_the_protocol_ends_the_connection_with_its_reason() {
    let (_node, address) = node().await;
    let aliased = |topic: &str, alias| {
        Packet::Publish(Publish {
            topic_alias: Some(alias),
            ..Publish::new(topic, "")
        })
    };
    for (packet, reason) in [
        (
            Packet::Connect(Box::new(clean("a"))),
            ReasonCode::ProtocolError,
        ),
        (aliased("a", 17), ReasonCode::TopicAliasInvalid),
        (aliased("", 3), ReasonCode::ProtocolError),
        (
            Packet::Publish(Publish::new("a".repeat(256), "")),
            ReasonCode::TopicNameInvalid,
        ),
    ] {
        let mut device = Device::connect(address, clean("a")).await;
        device.send([packet]).await;
        assert_eq!(device.disconnected().await, reason);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_has_the_rights_of_its_user_and_ends_with_its_password() {
    let (node, address) = node().await;
    using(&node, USERS);
    let login = |user: &str, password: &'static str| Connect {
        user: Some(user.to_owned()),
        password: Some(password.into()),
        ..clean(user)
    };
    let wrong = Device::open(address, login("ann", "of-eve")).await;
    assert_eq!(wrong.connack.reason, ReasonCode::BadUserNameOrPassword);
    let forbidden_will = Device::open(address, with_will(login("eve", "of-eve"), "a")).await;
    assert_eq!(forbidden_will.connack.reason, ReasonCode::NotAuthorized);

    let mut eve = Device::connect(address, login("eve", "of-eve")).await;
    let refused = eve.publish(message_at("a", "", AtLeastOnce)).await;
    assert_eq!(refused, ReasonCode::NotAuthorized);
    let older = Connect {
        version: Version::V311,
        ..login("eve", "of-eve")
    };
    let mut eve = Device::connect(address, older).await;
    eve.send([Packet::Publish(message_at("a", "", AtLeastOnce))])
        .await;
    assert_eq!(eve.next().await, None, "a PUBACK would lie");

    let mut ann = Device::connect(address, login("ann", "of-ann")).await;
    let taken = ann.publish(message_at("a", "", AtLeastOnce)).await;
    assert_eq!(taken, ReasonCode::NoMatchingSubscribers);
    using(&node, &USERS.replace("of-ann", "new"));
    assert_eq!(ann.disconnected().await, ReasonCode::NotAuthorized);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_that_may_not_report_its_state_stays_connected_and_reports_nothing() {
    const STATE: &str = "$SYS/broker/connection/site/state";
    let node = Node::with(|config| {
        with_mqtt(config);
        for listener in &mut config.listeners {
            listener.settings.mqtt.topic = Some("x".to_owned());
        }
    })
    .await;
    node.has_every_feature().await;
    let rule = |user: &str, subjects: &str| millrace_proto::v1::SubjectRule {
        users: vec![user.to_owned()],
        publish: vec![subjects.to_owned()],
        subscribe: vec![subjects.to_owned()],
        ..Default::default()
    };
    let rules = vec![
        rule("ann", "$SYS.#"),
        rule("ann", "site.#"),
        rule("eve", "site.#"),
    ];
    node.declare(vec![crate::exchanges::exchange_with("x", |it| {
        it.subjects = rules
    })])
    .await;
    using(
        &node,
        &USERS
            .replace("amq.topic", "x")
            .replace("[consume]", "[publish, consume]"),
    );
    let login = |user: &str, id: &str| {
        let connect = Connect {
            version: Version::V311,
            user: Some(user.to_owned()),
            password: Some(format!("of-{user}").into()),
            ..clean(id)
        };
        Device::connect(address_of(&node), with_will(connect, STATE))
    };
    let mut monitor = login("ann", "monitor").await;
    monitor
        .subscribe("$SYS/broker/connection/#", AtLeastOnce)
        .await;
    monitor.subscribe("site/#", AtLeastOnce).await;

    let mut bridge = login("eve", "site").await;
    bridge.publish(message_at(STATE, "1", AtLeastOnce)).await;
    // The new connection's publishes follow the will of the one that it replaces.
    let mut bridge = login("eve", "site").await;
    bridge.publish(message_at("site/a", "", AtLeastOnce)).await;
    assert_eq!(monitor.receive().await.topic, "site/a");

    let mut allowed = login("ann", "other").await;
    allowed.publish(message_at(STATE, "1", AtLeastOnce)).await;
    assert_eq!(monitor.receive().await.payload, "1");
    drop(allowed);
    assert_eq!(monitor.receive().await.payload, "other");
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_and_deliveries_are_metered() {
    let (node, address) = node().await;
    let mut device = Device::connect(address, clean("a")).await;
    device.subscribe("a", AtMostOnce).await;
    device.publish(message_at("b", "", AtLeastOnce)).await;
    device.publish(message_at("a", "", AtMostOnce)).await;
    eventually("the messages are counted", || async {
        crate::listeners::metered(&node, "mqtt").await == [2.0, 1.0]
    })
    .await;
}
