//! Tests the AMQP front with clients that are broken, silent, slow or blocked, and its logins. The
//! methods themselves are tested with pika, in `tests/cluster`.

mod full;
mod hiding;
mod neighbours;
mod reply_queues;
pub(crate) mod wire;

use std::net::SocketAddr;

use millrace_cluster::ClientQuotas;
use millrace_front::TlsMode;
use millrace_proto::membership::v1::RestoreRequest;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::v1;
use millrace_server::config::{Config, ListenerConfig};
use tokio::io::AsyncReadExt as _;

use crate::access::using;
use crate::elsewhere::{declared, founders};
use crate::listeners::refusals;
use crate::support::*;
use wire::*;

const ORDERS: &str = "queue/test/orders";
const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: eve, token: of-eve}]
rights: [{users: [ann], verbs: [publish, consume], queues: ['test/*']}]
";

pub(crate) fn with_amqp(config: &mut Config) {
    let mut rows = millrace_crds::listeners::LISTENERS.iter();
    let mut listener = ListenerConfig::local(rows.find(|row| row.name == "amqp").unwrap());
    listener.settings.tls = TlsMode::Optional;
    config.listeners.push(listener);
    config.client_quotas = ClientQuotas::everywhere(10);
}

async fn node() -> (Node, SocketAddr) {
    let node = Node::with(with_amqp).await;
    node.has_every_feature().await;
    node.declare(vec![queue("orders"), queue("results")]).await;
    let address = node.running().addresses().listeners["amqp"];
    (node, address)
}

async fn guest(address: SocketAddr) -> Wire {
    let wire = Wire::login(address, "PLAIN", b"\0guest\0guest").await;
    wire.open(0).await
}

async fn settled(node: &Node, holds: impl Fn(v1::QueueStats) -> bool) {
    eventually("the acks are stored", || async {
        let address = ORDERS.to_owned();
        let described = node
            .admin()
            .await
            .describe(v1::DescribeRequest { address })
            .await;
        match described.unwrap().into_inner().summary.unwrap().stats {
            Some(v1::summary::Stats::Queue(stats)) => holds(stats),
            _ => false,
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_frames_close_the_connection_with_their_codes() {
    let (_node, address) = node().await;
    let mut other = Wire(tokio::net::TcpStream::connect(address).await.unwrap());
    other.send(b"AMQP\x01\x01\0\x0a").await;
    let mut answer = Vec::new();
    within(other.0.read_to_end(&mut answer)).await.unwrap();
    assert_eq!(answer, b"AMQP\0\0\x09\x01");

    let started = publish_method("orders");
    for (bytes, code) in [
        (vec![1, 0, 1, 255, 255, 255, 255], 501),
        (vec![8, 0, 0, 0, 0, 0, 0, 0], 501),
        (method((60, 80), &[&[0]]), 501),
        (method((60, 99), &[]), 503),
        (method((20, 10), &[&[0]]), 504),
        (frame(1, 2, &[0, 90, 0, 10]), 504),
        (frame(3, 1, b"a"), 505),
        ([&started[..], &started].concat(), 505),
        (
            [&started[..], &header(1), &frame(3, 1, b"ab")].concat(),
            501,
        ),
    ] {
        let mut wire = guest(address).await;
        wire.send(&bytes).await;
        assert_eq!(wire.code(CLOSE).await, code, "{bytes:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closing_channel_ignores_all_but_the_close_and_can_be_opened_again() {
    let (node, address) = node().await;
    let mut wire = guest(address).await;
    let close = method((20, 40), &[&[0; 7]]);
    wire.send(&[ack(9), publish("orders", b"a"), close].concat())
        .await;
    let fields = wire.expect((20, 40)).await;
    assert!(fields.starts_with(&406_u16.to_be_bytes()) && fields.ends_with(&[0, 60, 0, 80]));
    wire.send(&method((20, 41), &[])).await;
    wire.expect((20, 41)).await;

    wire.call((20, 10), &[&[0]]).await;
    wire.send(&publish("orders", b"b")).await;
    wire.call(CLOSE, &[&[0; 7]]).await;
    assert_eq!(payloads(&node.receive(ORDERS, 9).await), ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_client_gets_heartbeats_and_then_loses_its_messages() {
    let (node, address) = node().await;
    node.publish(ORDERS, vec![message("a")]).await;
    let wire = Wire::login(address, "PLAIN", b"\0guest\0guest").await;
    let mut wire = wire.open(1).await;
    wire.consume("orders").await;
    wire.expect(DELIVER).await;
    let mut heartbeats = 0;
    while let Some((kind, _)) = wire.frame().await {
        heartbeats += u32::from(kind == 8);
        assert!(heartbeats < 20, "the connection stays");
    }
    assert!(heartbeats > 0);
    assert_eq!(node.receive(ORDERS, 1).await[0].attempts, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_acks_of_a_client_that_does_not_read_are_stored() {
    const COUNT: u64 = 24;
    let (node, address) = node().await;
    for _ in 0..COUNT {
        node.publish(ORDERS, vec![message(&"a".repeat(1_000_000))])
            .await;
    }
    let mut wire = guest(address).await;
    wire.consume("orders").await;
    wire.expect(DELIVER).await;
    wire.expect(DELIVER).await;
    wire.send(&[ack(1), ack(2)].concat()).await;
    settled(&node, |stats| stats.ready + stats.in_flight == COUNT - 2).await;
    for _ in 2..COUNT {
        wire.expect(DELIVER).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_publisher_acks_and_loses_nothing() {
    let (node, address) = node().await;
    let paused = queue_with("results", |spec| {
        let rules = spec.rules.insert(v1::QueueRules::default());
        rules.set_paused(v1::Paused::PublishingPaused);
    });
    node.declare(vec![paused]).await;
    node.publish(ORDERS, vec![message("order")]).await;
    let mut wire = guest(address).await;
    wire.consume("orders").await;
    wire.expect(DELIVER).await;
    wire.send(&[publish("results", b"a"), publish("results", b"b"), ack(1)].concat())
        .await;
    wire.expect((10, 60)).await;
    settled(&node, |stats| stats.ready + stats.in_flight == 0).await;

    let mut resumed = queue("results");
    resumed.generation = 2;
    node.declare(vec![resumed]).await;
    wire.expect((10, 61)).await;
    wire.call(CLOSE, &[&[0; 7]]).await;
    assert_eq!(
        payloads(&node.receive("queue/test/results", 9).await),
        ["a", "b"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_fails_counts_against_the_message_that_it_acks() {
    assert_eq!(failures_after_a_refused_commit(&[0; 2_000], 1).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_a_full_queue_refuses_counts_no_failure() {
    assert_eq!(failures_after_a_refused_commit(b"a", 1).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_beyond_the_whole_limit_of_a_queue_counts_a_failure() {
    assert_eq!(failures_after_a_refused_commit(b"a", 2).await, 1);
}

/// Acks an order, and sends copies of its result to a queue that is full with one message, of at
/// most 1 KiB.
async fn failures_after_a_refused_commit(result: &[u8], copies: usize) -> u32 {
    let (node, address) = node().await;
    let small = queue_with("small", |spec| {
        let limits = spec.limits.get_or_insert_default();
        (limits.max_messages, limits.max_message_bytes) = (1, 1_024);
    });
    node.declare(vec![small]).await;
    node.publish("queue/test/small", vec![message("first")])
        .await;
    node.publish(ORDERS, vec![message("order")]).await;
    let mut wire = guest(address).await;
    wire.call((90, 10), &[]).await;
    wire.call((60, 70), &[&[0, 0], &short("orders"), &[0]])
        .await;

    let (result, commit) = (publish("small", result), method((90, 20), &[]));
    wire.send(&[ack(1), result.repeat(copies), commit].concat())
        .await;

    assert_eq!(wire.code((20, 40)).await, 406);
    node.receive(ORDERS, 1).await[0].attempts
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_has_the_rights_of_its_user_and_lasts_as_long_as_its_newest_secret() {
    let (node, address) = node().await;
    node.publish(ORDERS, vec![message("a")]).await;
    using(&node, USERS);
    let mut wrong = Wire::login(address, "PLAIN", b"\0ann\0of-eve").await;
    assert_eq!(wrong.code(CLOSE).await, 403);
    let mut eve = Wire::login(address, "PLAIN", b"\0eve\0of-eve")
        .await
        .open(0)
        .await;
    eve.send(&publish("orders", b"not confirmed as unroutable"))
        .await;
    assert_eq!(eve.code((20, 40)).await, 403);

    let table = b"\x05LOGINS\0\0\0\x03ann\x08PASSWORDS\0\0\0\x06of-ann";
    let mut ann = Wire::login(address, "AMQPLAIN", table).await.open(0).await;
    ann.consume("orders").await;
    ann.expect(DELIVER).await;
    ann.call((10, 70), &[&long(b"of-ann"), &[0]]).await;
    ann.send(&publish("orders", b"b")).await;
    ann.expect(DELIVER).await;
    using(&node, &USERS.replace("of-ann", "new"));
    assert_eq!(ann.code(CLOSE).await, 320);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_rights_does_not_learn_which_queues_exist() {
    const PASSIVE: u8 = 1;
    let (node, address) = node().await;
    using(&node, USERS);
    for (login, queue, code) in [
        (b"\0eve\0of-eve", "orders", 403),
        (b"\0eve\0of-eve", "missing", 403),
        (b"\0ann\0of-ann", "missing", 404),
    ] {
        let mut wire = Wire::login(address, "PLAIN", login).await.open(0).await;
        let declare = method((50, 10), &[&[0, 0], &short(queue), &[PASSIVE], NO_TABLE]);
        wire.send(&declare).await;
        assert_eq!(wire.code((20, 40)).await, code, "{queue}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_closes_connections_with_320_and_fails_no_message() {
    let (mut node, address) = node().await;
    node.publish(ORDERS, vec![message("a")]).await;
    let mut wire = guest(address).await;
    wire.consume("orders").await;
    wire.expect(DELIVER).await;
    let told = async {
        assert_eq!(wire.code(CLOSE).await, 320);
        wire.send(&method((10, 51), &[])).await;
    };
    tokio::join!(node.stop(), told);
    node.start_again().await;
    assert_eq!(node.receive(ORDERS, 1).await[0].attempts, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_frees_the_names_of_exclusive_queues_for_the_clients_that_return() {
    const EXCLUSIVE: u8 = 4;
    let mut nodes = declared(founders(with_amqp).await).await;
    let address = |node: &Node| node.running().addresses().listeners["amqp"];
    let (mut first, mut second) = (
        guest(address(&nodes[0])).await,
        guest(address(&nodes[1])).await,
    );
    let declare: [&[u8]; 4] = [&[0, 0], &short("mine"), &[EXCLUSIVE], NO_TABLE];
    first.call((50, 10), &declare).await;
    let returning = async {
        assert_eq!(first.code(CLOSE).await, 320);
        first.send(&method((10, 51), &[])).await;
        second.call((50, 10), &declare).await;
    };
    tokio::join!(nodes[0].stop(), returning);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_and_deliveries_are_metered() {
    let (node, address) = node().await;
    let mut wire = guest(address).await;
    wire.consume("orders").await;
    wire.send(&publish("orders", b"a")).await;
    wire.send(&publish("results", b"b")).await;
    eventually("the messages are counted", || async {
        crate::listeners::metered(&node, "amqp").await == [2.0, 1.0]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_the_front_and_of_the_cluster_count_once() {
    let (node, address) = node().await;
    let consume = |name: &str| {
        method(
            (60, 20),
            &[&[0, 0], &short(name), &short("a"), &[0], NO_TABLE],
        )
    };
    let delete_default_exchange = method((40, 20), &[&[0; 4]]);
    for (bytes, code) in [(consume("missing"), 404), (delete_default_exchange, 403)] {
        let mut wire = guest(address).await;
        wire.send(&bytes).await;
        assert_eq!(wire.code((20, 40)).await, code);
    }
    let mut wire = guest(address).await;
    wire.send(&consume("orders").repeat(2)).await;
    wire.expect((60, 21)).await;
    assert_eq!(wire.code(CLOSE).await, 530);

    let counted = ["INVALID_ARGUMENT 1", "NOT_ALLOWED 1", "NO_SUCH_QUEUE 1"];
    assert_eq!(refusals(&node, "amqp").await, counted);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_message_of_a_stream_is_found_after_a_restore() {
    let (node, address) = node().await;
    node.declare(vec![crate::routed_dead_letters::stream()])
        .await;
    node.publish("topic/test/log", vec![message("first"), message("last")])
        .await;
    let control = channel(node.running().addresses().control.to_string()).await;
    let mut membership = MembershipClient::new(control);
    membership.restore(RestoreRequest::default()).await.unwrap();

    assert_eq!(last_of(address, "log").await, b"last");
}

/// The first message that a consumer with `x-stream-offset: last` gets.
pub(crate) async fn last_of(address: SocketAddr, stream: &str) -> Vec<u8> {
    let mut wire = guest(address).await;
    wire.call((60, 10), &[&[0, 0, 0, 0, 0, 1, 0]]).await;
    let start = long(b"\x0fx-stream-offsetS\0\0\0\x04last");
    wire.call((60, 20), &[&[0, 0], &short(stream), &[0, 0], &start])
        .await;
    wire.expect(DELIVER).await;
    wire.frame().await;
    wire.frame().await.unwrap().1
}
