//! Tests what every listener for clients gets from the layer below its front: TLS, limits, a drain,
//! metrics, and entries in the node directory.

use millrace_front::{ListenerKind, TlsMode};
use millrace_proto::v1;
use millrace_server::config::{Config, ListenerConfig, TlsFiles};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::access::using;
use crate::client_certificates::open;
use crate::elsewhere::{declared, founders, routing};
use crate::encryption::{authority, certify};
use crate::line_front::LINE;
use crate::other_protocol::{Client, with_lines};
use crate::sqs::{ORDERS, call, listening};
use crate::support::*;

pub(crate) const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}]
managers: [ann]
";

/// A second listener of the same protocol.
const OUTSIDE: ListenerKind = ListenerKind {
    name: "outside",
    ..LINE
};

/// Adds the small front, for clients without TLS in any mode.
pub(crate) fn with_plain_lines(config: &mut Config) {
    with_lines(config);
    config.listeners.last_mut().unwrap().settings.tls = TlsMode::Optional;
}

/// The value of a series, whose name is given without the prefix.
pub(crate) async fn metric(node: &Node, series: &str) -> f64 {
    let (metrics, series) = (node.get("/metrics").await.1, format!("millrace_{series} "));
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    let value = value.unwrap_or_else(|| panic!("no {series} in {metrics}"));
    value.parse().unwrap()
}

/// The reasons for which clients of a protocol were refused, each with its count, in sorted order.
pub(crate) async fn refusals(node: &Node, protocol: &str) -> Vec<String> {
    let metrics = node.get("/metrics").await.1;
    let series = format!(r#"millrace_protocol_refusals_total{{protocol="{protocol}",reason=""#);
    let counted = metrics.lines().filter_map(|line| {
        let (reason, count) = line.strip_prefix(&series)?.split_once("\"} ")?;
        let count: f64 = count.parse().unwrap();
        (count > 0.0).then(|| format!("{reason} {count}"))
    });
    let mut counted: Vec<String> = counted.collect();
    counted.sort();
    counted
}

/// The numbers of messages that the clients of a protocol have published and got.
pub(crate) async fn metered(node: &Node, protocol: &str) -> [f64; 2] {
    let series = |way| format!(r#"protocol_{way}_messages_total{{protocol="{protocol}"}}"#);
    let published = metric(node, &series("published")).await;
    [published, metric(node, &series("delivered")).await]
}

pub(crate) async fn dropped(node: &Node, protocol: &str, reason: &str) -> f64 {
    let series = format!(r#"connections_dropped_total{{protocol="{protocol}",reason="{reason}"}}"#);
    metric(node, &series).await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_listener_of_a_protocol_has_its_address_in_the_node_directory() {
    let nodes = founders(|config| {
        with_lines(config);
        config.listeners.push(ListenerConfig {
            advertise: Some("lines.example:80".to_owned()),
            ..ListenerConfig::local(&OUTSIDE)
        });
    });
    let nodes = declared(nodes.await).await;
    let (id, bound) = (
        routing(&nodes[0]).await.node_id,
        nodes[0].running().addresses(),
    );
    let entry = |network: &str, address: String| v1::NodeAddress {
        protocol: "line".to_owned(),
        network: network.to_owned(),
        address,
    };
    let expected = [
        entry("line", bound.listeners["line"].to_string()),
        entry("outside", "lines.example:80".to_owned()),
    ];
    eventually("another node knows the addresses", || async {
        let known = routing(&nodes[1]).await.nodes;
        known
            .iter()
            .any(|it| it.node_id == id && it.addresses == expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_requires_tls_serves_only_clients_that_use_it() {
    let nodes = declared(founders(with_lines).await).await;
    let node = &nodes[0];
    assert_eq!(Client::of(node).await.ask("BLOB 0").await, "0");

    // Without a certificate, nobody gets in.
    using(node, USERS);
    Client::of(node).await.assert_closed().await;
    using(node, "mode: Open");
    let trusted = authority();
    certify(node, &trusted, &[&trusted]).await;
    using(node, USERS);
    let mut plain = Client::of(node).await;
    plain.say("TOKEN of-ann").await;
    plain.assert_closed().await;
    assert_eq!(dropped(node, "line", "tls_required").await, 2.0);

    let address = node.running().addresses().listeners["line"];
    let mut encrypted = open(address, &trusted, (None, b"line/1")).await;
    assert_eq!(encrypted.get_ref().1.alpn_protocol(), Some(&b"line/1"[..]));
    encrypted.write_all(b"TOKEN of-ann\n").await.unwrap();
    let mut answer = [0; 3];
    within(encrypted.read_exact(&mut answer)).await.unwrap();
    assert_eq!(&answer, b"OK\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_shows_its_own_certificate_and_the_others_the_common_one() {
    let directory = tempfile::tempdir().unwrap();
    let issue = |name: &str, year| {
        let (ca, key) = (authority(), rcgen::KeyPair::generate().unwrap());
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let files = TlsFiles {
            certificate: directory.path().join(format!("{name}.crt")),
            key: directory.path().join(format!("{name}.key")),
        };
        let certificate = params.signed_by(&key, &ca).unwrap();
        std::fs::write(&files.certificate, certificate.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        (ca, files)
    };
    let ((own_ca, own), (common_ca, common)) = (issue("own", 2100), issue("common", 3000));
    let node = Node::with(|config| {
        with_lines(config);
        config.tls = Some(common.clone());
        config.listeners.last_mut().unwrap().certificate = Some(own.clone());
    })
    .await;

    let addresses = node.running().addresses();
    open(addresses.listeners["line"], &own_ca, (None, b"line/1")).await;
    open(addresses.clients, &common_ca, (None, b"h2")).await;
    let left = metric(&node, "listener_certificate_expires_seconds").await;
    assert!(left < 100.0 * 365.0 * 86_400.0, "{left}");
}

#[tokio::test]
async fn only_listed_proxies_send_the_proxy_protocol() {
    for (range, header) in [
        ("127.0.0.0/8", "PROXY TCP4 192.0.2.7 192.0.2.1 5 6\r\n"),
        ("192.0.2.0/24", ""),
    ] {
        let node = Node::with(|config| {
            with_lines(config);
            config.listeners[0].settings.proxies = vec![range.parse().unwrap()];
        })
        .await;
        let mut client = Client::of(&node).await;
        assert_eq!(client.ask(&format!("{header}BLOB 0")).await, "0");
    }
}

#[tokio::test]
async fn a_listener_has_its_own_limit_and_a_drain_lets_its_front_say_goodbye() {
    let mut node = Node::with(|config| {
        with_lines(config);
        config.listeners[0].settings.connections_max = 1;
    })
    .await;
    let mut client = Client::of(&node).await;
    assert_eq!(client.ask("BLOB 0").await, "0");
    Client::of(&node).await.assert_closed().await;
    assert_eq!(dropped(&node, "line", "full").await, 1.0);

    node.stop().await;

    assert_eq!(client.hear().await, "BYE");
    client.assert_closed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_requests_and_refusals_are_counted_by_protocol() {
    let node = Node::with(|config| {
        listening(config);
        with_lines(config);
    })
    .await;
    node.declare(vec![queue("orders")]).await;
    let mut client = Client::of(&node).await;
    client.ask("PUB queue/test/nowhere a").await;
    call(&node, "GetQueueUrl", json!({ "QueueName": "nowhere" })).await;
    let entries = ["a", "b"].map(|id| json!({ "Id": id, "ReceiptHandle": "?" }));
    let batch = json!({ "QueueUrl": ORDERS, "Entries": entries });
    call(&node, "DeleteMessageBatch", batch).await;
    let address = "queue/test/nowhere".to_owned();
    let mut admin = node.admin().await;
    let described = admin.describe(v1::DescribeRequest { address }).await;
    described.unwrap_err();

    for (series, expected) in [
        (r#"refusals_total{reason="NO_SUCH_QUEUE"}"#, 3.0),
        (
            r#"protocol_refusals_total{protocol="grpc",reason="NO_SUCH_QUEUE"}"#,
            1.0,
        ),
        (
            r#"protocol_refusals_total{protocol="line",reason="NO_SUCH_QUEUE"}"#,
            1.0,
        ),
        (
            r#"protocol_refusals_total{protocol="sqs",reason="NO_SUCH_QUEUE"}"#,
            1.0,
        ),
        (
            r#"protocol_refusals_total{protocol="sqs",reason="INVALID_TAG"}"#,
            2.0,
        ),
        (r#"requests_total{protocol="grpc"}"#, 1.0),
        (r#"requests_total{protocol="sqs"}"#, 2.0),
        (r#"connections_accepted_total{protocol="sqs"}"#, 2.0),
        (r#"connections{protocol="line"}"#, 1.0),
    ] {
        assert_eq!(metric(&node, series).await, expected, "{series}");
    }
    drop(client);
    eventually("the connection has ended", || async {
        metric(&node, r#"connections{protocol="line"}"#).await == 0.0
    })
    .await;
}
