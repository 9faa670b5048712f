//! Replays the calls that KEDA 2.20 makes for a trigger of the type `external-push`.

mod keda;
mod login;

use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use millrace_cluster::{Caller, GroupName, NewCursor};
use millrace_proto::v1;
use millrace_proto::v1::queues_client::QueuesClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::Config;
use millrace_types::Offset;
use tonic::Code;

use crate::elsewhere::{QUEUE, TOPIC, declared, founders};
use crate::exchanges::{about, binding, node};
use crate::support::*;
use keda::Keda;

const ORDERS: (&str, &str) = ("queue", "orders");

fn messages(count: usize) -> Vec<v1::Message> {
    vec![message("a"); count]
}

fn due_in(seconds: u64) -> v1::Message {
    v1::Message {
        deliver_at: Some((SystemTime::now() + Duration::from_secs(seconds)).into()),
        ..message("later")
    }
}

async fn settle(node: &Node, settlement: v1::Settlement) {
    let request = v1::SettleRequest {
        address: String::new(),
        settlements: vec![settlement],
    };
    node.consumer().await.settle(request).await.unwrap();
}

async fn pause(node: &Node, address: &str, paused: v1::Paused) {
    let request = v1::PauseRequest {
        address: address.to_owned(),
        paused: paused.into(),
    };
    let mut queues = QueuesClient::new(node.clients().await);
    queues.pause(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_has_what_workers_hold_or_get_within_a_minute() {
    let node = node(vec![queue("orders")]).await;
    let keda = Keda::new(node.clients().await, &[ORDERS, ("target", "5")]);
    assert_eq!(keda.spec().await.unwrap(), ("millrace-backlog".into(), 5));
    assert_eq!(keda.poll().await, (0, false));

    node.publish(QUEUE, vec![due_in(3_600)]).await;
    assert_eq!(keda.poll().await, (0, false));
    node.publish(QUEUE, vec![due_in(50)]).await;
    assert_eq!(keda.poll().await, (1, true));
    node.publish(QUEUE, messages(4)).await;
    let held = node.receive(QUEUE, 4).await;
    assert_eq!(held.len(), 4);
    assert_eq!(keda.poll().await, (5, true), "messages in flight count");

    for (at, outcome, delay, expected) in [
        (0, Outcome::Accept, None, 4),
        (1, Outcome::Reject, None, 3),
        (2, Outcome::Retry, Some(seconds(3_600)), 2),
        (3, Outcome::Retry, Some(seconds(50)), 2),
    ] {
        let one = settlement(outcome, &held[at..=at]);
        settle(&node, v1::Settlement { delay, ..one }).await;
        assert_eq!(keda.poll().await, (expected, true), "{outcome:?} {delay:?}");
    }
    let dead = Keda::new(node.clients().await, &[("queue", "orders/dead")]);
    eventually("the dead letter is work of its own queue", || async {
        dead.poll().await == (1, true)
    })
    .await;
    for (activation, is_active) in [("1", true), ("2", false)] {
        let keda = Keda::new(node.clients().await, &[ORDERS, ("activation", activation)]);
        assert_eq!(keda.poll().await, (2, is_active));
    }

    pause(&node, QUEUE, v1::Paused::DeliveryPaused).await;
    assert_eq!(keda.poll().await, (0, false));
    pause(&node, QUEUE, v1::Paused::PublishingPaused).await;
    assert_eq!(keda.poll().await, (2, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_worker_is_asked_for_that_would_get_no_message() {
    let mut parking = v1::QueueRules {
        park_failed: true,
        ..Default::default()
    };
    parking.set_ordering(v1::queue_rules::Ordering::Key);
    let single = v1::QueueRules {
        single_consumer: true,
        ..Default::default()
    };
    let node = node(vec![
        queue_with("orders", |spec| spec.rules = Some(parking)),
        queue_with("single", |spec| spec.rules = Some(single)),
    ])
    .await;

    node.publish(QUEUE, vec![keyed("k", "a")]).await;
    let held = node.receive(QUEUE, 1).await;
    settle(&node, settlement(Outcome::Reject, &held)).await;
    node.publish(QUEUE, vec![keyed("k", "behind it")]).await;
    assert!(node.receive_none(QUEUE).await);
    let parked = Keda::new(node.clients().await, &[ORDERS]);
    assert_eq!(parked.poll().await, (0, false));

    node.publish("queue/test/single", messages(30)).await;
    let single = Keda::new(node.clients().await, &[("queue", "single")]);
    assert_eq!(single.poll().await, (10, true), "the default target, once");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_a_full_queue_has_not_copied_count() {
    let small = |name: &str, pattern: &str| {
        queue_with(name, |spec| {
            spec.bindings.push(binding(TOPIC, pattern));
            spec.limits.as_mut().unwrap().max_messages = 4;
        })
    };
    let (all, some, none) = (small("all", "#"), small("some", "a"), small("none", "b"));
    let node = node(vec![topic("events", 1), all, some, none]).await;
    for _ in 0..20 {
        node.publish(TOPIC, vec![about("a")]).await;
    }

    for (name, expected) in [("all", 20), ("some", 20), ("none", 0)] {
        let keda = Keda::new(node.clients().await, &[("queue", name)]);
        eventually(name, || async { keda.poll().await.0 == expected }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_starts_from_zero_and_asks_for_no_more_workers_than_partitions() {
    let node = node(vec![topic("events", 1)]).await;
    let (group, events) = (("group", "readers"), ("topic", "events"));
    let keda = Keda::new(node.clients().await, &[group, events]);
    let latest = Keda::new(node.clients().await, &[group, events, ("start", "Latest")]);
    let unnamed = Keda::new(node.clients().await, &[group]);
    assert_eq!(latest.poll().await, (0, false));
    let mut stream = keda.stream().await.unwrap();
    assert!(!next(&mut stream).await.result);

    node.publish(TOPIC, messages(7)).await;
    assert!(next(&mut stream).await.result, "the group does not exist");
    assert_eq!(keda.poll().await, (7, true));
    assert_eq!(latest.poll().await, (1, true));
    assert_eq!(unnamed.value().await.unwrap_err().code(), Code::NotFound);
    node.publish(TOPIC, messages(23)).await;
    assert_eq!(keda.poll().await, (10, true), "one partition, one worker");

    let (cluster, anyone) = (node.running().cluster(), Caller::anyone());
    let name = GroupName::new("test", "readers").unwrap();
    for (offset, expected) in [(27, (3, true)), (30, (0, false))] {
        let cursors = vec![NewCursor {
            topic: TOPIC.parse().unwrap(),
            partition: 0,
            offset: Some(Offset::new(offset)),
            text: String::new(),
        }];
        let committed = cluster.commit_cursors(&anyone, &name, None, cursors).await;
        assert_eq!(committed.unwrap(), [Ok(())]);
        for keda in [&keda, &latest, &unnamed] {
            assert_eq!(keda.poll().await, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_age_grows_until_it_activates_and_asks_for_one_worker_a_message() {
    let node = node(vec![queue("orders"), topic("events", 1)]).await;
    node.publish(QUEUE, messages(1)).await;
    node.publish(TOPIC, messages(1)).await;
    let age = [("metric", "Age"), ("target", "1s"), ("activation", "1")];
    let group = [("group", "readers"), ("topic", "events")];

    for source in [&[ORDERS][..], &group[..]] {
        let patient = [source, &[("metric", "Age"), ("activation", "1h")]].concat();
        let patient = Keda::new(node.clients().await, &patient);
        assert!(!patient.poll().await.1);
        let keda = Keda::new(node.clients().await, &[source, &age].concat());
        assert_eq!(keda.spec().await.unwrap(), ("millrace-age".into(), 1));
        let mut stream = keda.stream().await.unwrap();
        while !next(&mut stream).await.result {}
        assert!(patient.poll().await.0 >= 2);
        assert_eq!(keda.poll().await, (1, true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_trigger_gets_the_field_and_a_missing_object_no_number() {
    let node = node(vec![queue("orders")]).await;
    let group = ("group", "readers");
    for (fields, field) in [
        (vec![], "queue"),
        (vec![ORDERS, group], "group"),
        (vec![ORDERS, ("topic", "events")], "topic"),
        (vec![ORDERS, ("target", "0")], "target"),
        (vec![ORDERS, ("target", "5s")], "target"),
        (vec![ORDERS, ("activation", "-1")], "activation"),
        (vec![ORDERS, ("metric", "Rate")], "metric"),
        (vec![ORDERS, ("token", "secret")], "token"),
        (vec![group, ("start", "Now")], "start"),
        (vec![("group", "")], "group"),
        (vec![("queue", "a/b/c")], "queue"),
    ] {
        let keda = Keda::new(node.clients().await, &fields);
        let error = assert_refused(keda.spec().await, Code::InvalidArgument, "INVALID_ARGUMENT");
        assert_eq!(error.metadata["field"], field, "{fields:?}");
        assert!(!format!("{error:?}").contains("secret"));
        assert_eq!(keda.codes().await, [Code::InvalidArgument; 3]);
    }
    for fields in [vec![("queue", "absent")], vec![group, ("topic", "absent")]] {
        let keda = Keda::new(node.clients().await, &fields);
        keda.spec().await.unwrap();
        assert_eq!(keda.codes().await, [Code::NotFound; 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_leave_room_on_their_connection_and_end_well_with_a_drain() {
    let mut node = node(vec![queue("orders")]).await;
    let keda = Keda::new(node.clients().await, &[ORDERS]);
    assert_eq!(keda.poll().await, (0, false));
    let mut streams = Vec::new();
    for _ in 0..9 {
        let opened = join_all((0..100).map(|_| keda.stream())).await;
        streams.extend(opened.into_iter().map(Result::unwrap));
    }
    assert_eq!(keda.codes().await, [Code::Ok, Code::Ok, Code::Unavailable]);

    let published = Instant::now();
    node.publish(QUEUE, messages(1)).await;
    for stream in &mut streams {
        assert!(!next(stream).await.result);
        assert!(next(stream).await.result);
    }
    println!("900 streams were told after {:?}", published.elapsed());
    streams.truncate(1);
    eventually("a closed stream makes room", || async {
        keda.stream().await.is_ok()
    })
    .await;

    node.stop().await;
    let end = within(streams[0].message()).await;
    assert!(matches!(end, Ok(None)), "{end:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_tells_of_the_first_message_and_none_guesses_without_a_majority() {
    let brief = |config: &mut Config| config.drain_timeout = Duration::from_millis(100);
    let mut nodes = declared(founders(brief).await).await;
    let mut streams = Vec::new();
    for node in &nodes {
        let keda = Keda::new(node.clients().await, &[ORDERS]);
        streams.push(keda::answered(|| keda.stream()).await);
    }

    let published = Instant::now();
    nodes[0].publish(QUEUE, messages(3)).await;
    for (node, stream) in nodes.iter().zip(&mut streams) {
        assert!(!next(stream).await.result);
        assert!(next(stream).await.result);
        println!("a broker has told after {:?}", published.elapsed());
        let keda = Keda::new(node.clients().await, &[ORDERS]);
        assert_eq!(keda.poll().await, (3, true));
    }

    drop(streams);
    join_all(nodes[1..].iter_mut().map(Node::stop)).await;
    let keda = Keda::new(nodes[0].clients().await, &[ORDERS]);
    assert_eq!(keda.codes().await, [Code::Unavailable; 3]);
}
