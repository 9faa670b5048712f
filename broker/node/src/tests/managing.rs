//! Tests of changes that are not part of a declaration: purge, pause, and messages that a client
//! moves from one queue to another.

use millrace_engine::command::Change;
use millrace_engine::spec::Paused;
use millrace_types::{Offset, PATTERNS_LEVEL};

use super::*;

const ORDERS: &str = "queue/test/orders";

/// A node that has reached the feature level of these changes, with these queues.
async fn running_with_queues(queues: Vec<Declared>) -> Running {
    let running = running();
    running.declare(queues).await;
    until("the cluster knows the changes", || async {
        running.broker.feature_level() >= PATTERNS_LEVEL
    })
    .await;
    running
}

fn offsets(of: std::ops::Range<u64>) -> Vec<Offset> {
    of.map(Offset::new).collect()
}

/// Receives messages until there are `count`, and accepts them.
async fn take(running: &Running, queue: &str, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    while all.len() < count {
        let some = running.receive(queue, 100).await;
        all.extend(texts(&some));
        running.accept(&some).await;
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_are_sent_on_arrive_once_over_kills() {
    // Some of the targets are in another shard.
    let targets: Vec<String> = (0..3).map(|n| format!("queue/test/target-{n}")).collect();
    let mut queues = vec![queue(ORDERS)];
    queues.extend(targets.iter().map(|name| queue(name)));
    let mut running = running_with_queues(queues).await;
    for round in 0..3_u64 {
        let sent: Vec<String> = (0..9).map(|n| format!("{round}-{n}")).collect();
        let sent: Vec<&str> = sent.iter().map(String::as_str).collect();
        running.publish(ORDERS, &sent).await;
        for (target, first) in targets.iter().zip([0, 3, 6]) {
            let first = 9 * round + first;
            let some = offsets(first..first + 3);
            let to = address(target);
            let sent = running.broker.send_on(&address(ORDERS), &to, some).await;
            assert_eq!(sent, Ok(3));
        }
        running = running.killed().await;
    }
    for (target, first) in targets.iter().zip([0, 3, 6]) {
        let mut got = take(&running, target, 9).await;
        got.sort_unstable();
        let sent = (0..3).flat_map(|round| (first..first + 3).map(move |n| format!("{round}-{n}")));
        assert!(got.iter().eq(&sent.collect::<Vec<_>>()), "{got:?}");
    }
    assert!(running.look(ORDERS).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_target_holds_up_only_its_own_messages_and_returns_them_when_it_goes() {
    let small = queue_with("queue/test/small", |queue| {
        queue.limits.messages_max = Some(1);
        queue.deletion = DeletionPolicy::Delete;
    });
    let running = running_with_queues(vec![queue(ORDERS), small, queue("queue/test/large")]).await;
    running.publish("queue/test/small", &["first"]).await;
    running.publish(ORDERS, &["1", "2", "3", "4"]).await;
    for (to, some) in [("queue/test/small", 0..2), ("queue/test/large", 2..4)] {
        let (from, to) = (address(ORDERS), address(to));
        let sent = running.broker.send_on(&from, &to, offsets(some)).await;
        assert_eq!(sent, Ok(2));
    }
    assert_eq!(take(&running, "queue/test/large", 2).await, ["3", "4"]);
    let removed = Removed {
        address: address("queue/test/small"),
        uid: "uid-queue/test/small".into(),
    };
    running.change(Vec::new(), vec![removed]).await;
    assert_eq!(take(&running, ORDERS, 2).await, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_lasts_over_a_restart_and_a_purge_leaves_nothing() {
    let mut running = running_with_queues(vec![queue(ORDERS)]).await;
    running.publish(ORDERS, &["1", "2"]).await;
    let pause = Change::Pause(Paused::Everything);
    let paused = running.broker.manage(&address(ORDERS), pause).await;
    assert_eq!(paused, Ok(0));
    running = running.restarted().await;
    let refused = running.try_send(ORDERS, &[message("3", "")]).await;
    assert_eq!(refused.unwrap_err().code, millrace_types::ErrorCode::Paused);
    assert!(running.look(ORDERS).await.is_empty());
    let purged = running.broker.manage(&address(ORDERS), Change::Purge).await;
    assert_eq!(purged, Ok(2));
    let resume = Change::Pause(Paused::Nothing);
    running
        .broker
        .manage(&address(ORDERS), resume)
        .await
        .unwrap();
    running.publish(ORDERS, &["4"]).await;
    assert_eq!(take(&running, ORDERS, 1).await, ["4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_reserve_has_room_for_the_checkpoint_of_many_delayed_messages() {
    let running = running_with_queues(vec![queue(ORDERS)]).await;
    assert_eq!(running.broker.disk().reserve_bytes, 0);
    // Each message has a time of its own in the year 2096, and takes 11 bytes in a checkpoint.
    for first in (0..110_000).step_by(10_000) {
        let delayed = (first..first + 10_000).map(|n| Message {
            deliver_at: Some(prost_types::Timestamp {
                seconds: 4_000_000_000 + n,
                nanos: 0,
            }),
            ..Message::default()
        });
        let delayed: Vec<Message> = delayed.collect();
        running.try_send(ORDERS, &delayed).await.unwrap();
    }

    running.broker.drain().await;
    assert_eq!(running.broker.disk().reserve_bytes, 1 << 20);
    let running = running.restarted().await;
    assert_eq!(running.broker.disk().reserve_bytes, 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_short_of_memory_refuses_only_delayed_messages() {
    let running = running_with_queues(vec![queue(ORDERS)]).await;
    let delayed = [Message {
        deliver_at: Some(prost_types::Timestamp {
            seconds: 4_000_000_000,
            nanos: 0,
        }),
        ..Message::default()
    }];

    running.broker.refuse_delays(Some(1 << 30));
    let refusal = running.try_send(ORDERS, &delayed).await.unwrap_err();
    assert_eq!(refusal.code, millrace_types::ErrorCode::LimitReached);
    running.publish(ORDERS, &["plain"]).await;

    running.broker.refuse_delays(None);
    running.try_send(ORDERS, &delayed).await.unwrap();
    running.broker.drain().await;
    assert!(running.broker.state_memory_bytes() > 0);
}
