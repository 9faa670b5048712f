//! A queue, disk or requester without room ends no channel, and costs other queues nothing.

use millrace_cluster::{AnswerEvent, Caller, DeclareQueue, QuotaLimits};

use super::*;
use crate::delayed_exchanges::until;
use crate::exchanges::{A, B, binding};
use crate::quotas::{NONE, limit};
use crate::routed_dead_letters::reject;

const BLOCKED: Id = (10, 60);
const ACK: Id = (60, 80);
const NACK: Id = (60, 120);

fn subscriber(name: &str, change: impl FnOnce(&mut v1::QueueSpec)) -> v1::TopologyObject {
    queue_with(name, |spec| {
        spec.bindings.push(binding("topic/test/amq.fanout", "#"));
        change(spec);
    })
}

fn to_all(body: &[u8]) -> Vec<u8> {
    let method = method((60, 40), &[&[0, 0], &short("amq.fanout"), &[0, 0]]);
    [method, header(body.len() as u64), frame(3, 1, body)].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_blocks_the_publisher_to_an_exchange() {
    let (mut node, _) = node().await;
    node.declare(vec![subscriber("a", |_| {})]).await;
    node.config.disk_reserve = Some(1 << 60);
    node.restart().await;
    node.has_every_feature().await;

    let mut wire = guest(node.running().addresses().listeners["amqp"]).await;
    wire.send(&to_all(b"1")).await;

    wire.expect(BLOCKED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_quota_leaves_a_little_room_for_temporary_queues() {
    let (node, address) = node().await;
    let (mut wire, name) = (guest(address).await, short("replies"));
    wire.call((85, 10), &[&[0]]).await;
    wire.call((50, 10), &[&[0, 0], &name, &[4], NO_TABLE]).await;
    let fanout = short("amq.fanout");
    wire.call((50, 20), &[&[0, 0], &name, &fanout, &[0, 0], NO_TABLE])
        .await;
    node.publish(ORDERS, vec![message(&"x".repeat(100_000))])
        .await;
    let bytes = Some(100_000);
    limit(std::slice::from_ref(&node), QuotaLimits { bytes, ..NONE }).await;

    for (sent, reply) in [
        (publish("orders", b"task"), NACK),
        (publish("replies", b"result"), ACK),
        (to_all(b"hello"), ACK),
        (to_all(&[b'x'; 7000]), NACK),
    ] {
        wire.send(&sent).await;
        wire.expect(reply).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_publish_is_repeated_only_for_the_queue_that_lacks_it() {
    let (node, address) = node().await;
    let paused = subscriber("b", |spec| {
        spec.rules
            .get_or_insert_default()
            .set_paused(v1::Paused::PublishingPaused);
    });
    node.declare(vec![subscriber("a", |_| {}), paused]).await;
    let mut wire = guest(address).await;
    wire.send(&[to_all(b"1"), to_all(b"2")].concat()).await;
    wire.expect(BLOCKED).await;

    node.declare(vec![subscriber("b", |_| {})]).await;
    wire.send(&to_all(b"3")).await;

    for queue in [A, B] {
        assert_eq!(until(&node, queue, "3").await, ["1", "2", "3"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_that_another_queue_has_waits_for_a_frozen_one() {
    let (old, _) = node().await;
    let both = vec![subscriber("a", |_| {}), subscriber("b", |_| {})];
    old.declare(both).await;
    let (node, _backup) = crate::restoring::restored(old, with_amqp).await;
    node.declare(vec![subscriber("a", |_| {})]).await;
    let mut wire = guest(node.running().addresses().listeners["amqp"]).await;
    wire.send(&to_all(b"1")).await;
    wire.expect(BLOCKED).await;

    node.declare(vec![subscriber("b", |_| {})]).await;
    wire.send(&to_all(b"2")).await;

    for queue in [A, B] {
        assert_eq!(until(&node, queue, "2").await, ["1", "2"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_publisher_needs_no_heartbeats() {
    let (node, address) = node().await;
    let paused = subscriber("a", |spec| {
        (spec.rules.get_or_insert_default()).set_paused(v1::Paused::PublishingPaused);
    });
    node.declare(vec![paused]).await;
    let wire = Wire::login(address, "PLAIN", b"\0guest\0guest").await;
    let mut wire = wire.open(1).await;
    wire.send(&to_all(b"1")).await;
    // The broker sends two heartbeats a second, and closes after two seconds of silence.
    for _ in 0..8 {
        assert!(wire.frame().await.is_some(), "the connection is closed");
    }

    node.declare(vec![subscriber("a", |_| {})]).await;

    assert_eq!(until(&node, A, "1").await, ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_too_large_for_one_queue_gets_a_nack() {
    let (node, address) = node().await;
    let small = subscriber("b", |spec| {
        let limits = spec.limits.get_or_insert_default();
        (limits.max_bytes, limits.max_message_bytes) = (2048, 2048);
    });
    node.declare(vec![subscriber("a", |_| {}), small]).await;
    let mut wire = guest(address).await;
    wire.call((85, 10), &[&[0]]).await;
    let length =
        long(b"\x12x-max-length-bytesI\0\0\x03\xe8\x0ax-overflowS\0\0\0\x0ereject-publish");
    wire.call((50, 10), &[&[0, 0], &short("tap"), &[2], &length])
        .await;

    for (sent, reply) in [
        (publish("tap", &[b'x'; 3000]), NACK),
        (to_all(&[b'x'; 3000]), NACK),
        (to_all(b"small"), ACK),
    ] {
        wire.send(&sent).await;
        wire.expect(reply).await;
    }

    assert_eq!(until(&node, A, "small").await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn letters_for_a_full_dead_letter_queue_outlive_their_queue() {
    let (node, address) = node().await;
    let limited = |max| {
        subscriber("b", |it| {
            it.limits.get_or_insert_default().max_messages = max
        })
    };
    node.declare(vec![limited(1)]).await;
    let mut dying = DeclareQueue {
        address: A.parse().unwrap(),
        asked: v1::QueueSpec::default(),
        defaults: v1::QueueSpec::default(),
        exclusive: false,
    };
    dying.asked.dead_letter.get_or_insert_default().queue = B.to_owned();
    node.running()
        .cluster()
        .declare_queue(&Caller::anyone(), dying)
        .await
        .unwrap();
    node.publish(A, ["1", "2", "3"].map(message).into()).await;
    reject(&node, &node.receive(A, 3).await).await;

    guest(address)
        .await
        .call((50, 40), &[&[0, 0], &short("a"), &[0]])
        .await;
    node.declare(vec![limited(9)]).await;

    assert_eq!(until(&node, B, "3").await, ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_waits_for_a_requester_that_reads_late() {
    /// The inbox has room for all but one.
    const REPLIES: usize = 42;
    let (node, address) = node().await;
    let mut inbox = node
        .running()
        .cluster()
        .answers(&Caller::anyone(), &[])
        .await
        .unwrap();
    node.publish(ORDERS, vec![message("request")]).await;
    let mut wire = guest(address).await;
    wire.consume("orders").await;
    wire.expect(DELIVER).await;

    let key = inbox.address().split_once('/').unwrap().1.replace('/', ".");
    let reply = publish(&format!("amq.rabbitmq.reply-to.{key}"), &vec![0; 100_000]);
    wire.send(&[reply.repeat(REPLIES), ack(1)].concat()).await;
    settled(&node, |stats| stats.in_flight == 0).await;

    for _ in 0..REPLIES {
        assert!(matches!(within(inbox.next()).await, AnswerEvent::Answer(_)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_without_a_prefetch_holds_more_than_one_settlement_takes() {
    let (node, address) = node().await;
    let mut wire = guest(address).await;
    wire.call((50, 10), &[&[0, 0], &short("a"), &[2], NO_TABLE])
        .await;
    for _ in 0..11 {
        node.publish(A, vec![message("task"); 1000]).await;
    }

    wire.consume("a").await;

    for _ in 0..11_000 {
        wire.expect(DELIVER).await;
    }
}
