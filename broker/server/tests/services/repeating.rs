//! Tests the publisher that repeats: what it refuses, and that changes of leader are only pauses.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{join, join_all};
use millrace_cluster::{Caller, Confirmation, RepeatingPublisher};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode};

use crate::access::using;
use crate::elsewhere::{self, QUEUE, TOPIC};
use crate::support::*;

async fn publisher(node: &Node, caller: &Caller) -> RepeatingPublisher {
    let made = node.running().cluster().repeating_publisher(caller);
    within(made).await.unwrap()
}

async fn send(publisher: &RepeatingPublisher, to: &str, message: v1::Message) -> Confirmation {
    within(publisher.send(&to.parse().unwrap(), message)).await
}

/// The number of targets that have stored each message, or why it was refused.
async fn outcomes(sent: Vec<Confirmation>) -> Vec<Result<u32, ErrorCode>> {
    let results = within(join_all(sent)).await.into_iter();
    let outcomes = results.map(|result| result.map_err(|it| it.code));
    outcomes.collect()
}

/// The payloads of all messages in a queue, in their order.
async fn stored(node: &Node, address: &str) -> Vec<String> {
    let (mut consumer, mut texts) = (node.consumer().await, Vec::new());
    let mut next = Some(0);
    while let Some(from) = next {
        let request = v1::PeekRequest {
            address: address.to_owned(),
            from,
            messages_max: 1000,
        };
        // A leader may still be moving.
        let page = within(async {
            loop {
                if let Ok(page) = consumer.peek(request.clone()).await {
                    return page.into_inner();
                }
            }
        });
        let page = page.await;
        texts.extend(page.messages.iter().map(|one| payload(&one.message)));
        next = page.next;
    }
    texts
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_message_refuses_only_itself() {
    let node = Node::declaring(vec![queue("orders"), topic("events", 2)]).await;
    let publisher = publisher(&node, &Caller::anyone()).await;
    let once = v1::Message {
        dedup_id: "once".into(),
        ..message("2")
    };
    let mut sent = Vec::new();
    for (to, message) in [
        (QUEUE, message("1")),
        (QUEUE, message(&"x".repeat(2 << 20))),
        ("queue/test/missing", message("lost")),
        ("queue/test/orders/dead", message("lost")),
        (QUEUE, once.clone()),
        (TOPIC, keyed("k", "event")),
        (QUEUE, once),
        (QUEUE, message("3")),
    ] {
        sent.push(send(&publisher, to, message).await);
    }
    drop(publisher);

    use ErrorCode::{MessageTooLarge, NoSuchQueue, WrongKind};
    let outcomes = outcomes(sent).await;
    let refused = [MessageTooLarge, NoSuchQueue, WrongKind].map(Err);
    assert_eq!(outcomes, [&[Ok(1)], &refused[..], &[Ok(1); 4]].concat());
    assert_eq!(stored(&node, QUEUE).await, ["1", "2", "3"]);
}

// On one thread, all messages wait before the first of them is sent.
#[tokio::test]
async fn a_full_queue_takes_the_first_messages_that_fit() {
    let small = queue_with("orders", |spec| {
        spec.limits.as_mut().unwrap().max_messages = 10
    });
    let node = Node::declaring(vec![small]).await;
    node.publish(QUEUE, ["a", "b", "c"].map(message).into())
        .await;
    let publisher = publisher(&node, &Caller::anyone()).await;

    let mut sent = Vec::new();
    for number in 0..30 {
        sent.push(send(&publisher, QUEUE, message(&number.to_string())).await);
    }
    within(publisher.flushed()).await;

    let expected = [&[Ok(1); 7][..], &[Err(ErrorCode::QueueFull); 23]].concat();
    assert_eq!(outcomes(sent).await, expected);
    assert_eq!(stored(&node, QUEUE).await.concat(), "abc0123456");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remembered_right_ends_when_rights_change() {
    let rights = "
users: [{name: team, token: of-team}]
rights: [{users: [team], verbs: [publish], queues: [test/orders]}]";
    let node = Node::declaring(vec![queue("orders"), queue("hidden")]).await;
    using(&node, rights);
    let team = Caller::anyone().showing("Bearer of-team".into());
    let publisher = publisher(&node, &team).await;
    let mut sent = Vec::new();

    for to in [QUEUE, "queue/test/hidden", "queue/test/missing"] {
        sent.push(send(&publisher, to, message("m")).await);
    }
    using(&node, &rights.replace("test/orders", "test/other"));
    sent.push(send(&publisher, QUEUE, message("m")).await);

    let forbidden = Err(ErrorCode::Forbidden);
    assert_eq!(
        outcomes(sent).await,
        [Ok(1), forbidden, forbidden, forbidden]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_leader_lose_double_and_reorder_nothing() {
    let mut nodes = elsewhere::three().await;
    nodes[0].has_every_feature().await;
    let publisher = publisher(&nodes[0], &Caller::anyone()).await;
    let (queue, is_over): (Address, _) = (QUEUE.parse().unwrap(), AtomicBool::new(false));
    let publishing = async {
        let (mut sent, mut pace) = (Vec::new(), tokio::time::interval(LIMIT / 10_000));
        while !is_over.load(Ordering::Relaxed) {
            pace.tick().await;
            let numbered = message(&sent.len().to_string());
            sent.push(publisher.send(&queue, numbered).await);
        }
        sent
    };
    let changing = async {
        for leader in [1, 0, 2] {
            elsewhere::lead(&nodes, leader).await;
        }
        // The leader ends its calls without replies, so their outcomes are unknown.
        nodes[2].running().cluster().tasks().stop().end();
        nodes[2].stop().await;
        elsewhere::leader(&nodes[..2], QUEUE).await;
        is_over.store(true, Ordering::Relaxed);
    };

    let (sent, ()) = join(publishing, changing).await;

    let count = sent.len();
    assert_eq!(outcomes(sent).await, vec![Ok(1); count]);
    let numbers: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    assert_eq!(stored(&nodes[0], QUEUE).await, numbers);
}

#[tokio::test]
async fn the_messages_of_many_publishers_for_many_queues_share_commands() {
    const COUNT: usize = 100;
    let names: Vec<String> = (0..COUNT).map(|number| format!("q{number}")).collect();
    let node = Node::declaring(names.iter().map(|name| queue(name)).collect()).await;
    let mut publishers = Vec::new();
    for _ in 0..COUNT {
        publishers.push(publisher(&node, &Caller::anyone()).await);
    }
    let commands = async || {
        let (_, page) = node.get("/metrics").await;
        let lines = page.lines();
        let shards = lines.filter(|line| line.starts_with("millrace_shard_applied_index{"));
        let index = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        shards.map(index).sum::<f64>()
    };
    let before = commands().await;

    // On the only thread, a task that never yields has sent all before the first round begins.
    let sending = async move {
        let mut sent = Vec::new();
        for (publisher, name) in publishers.iter().zip(&names) {
            sent.push(send(publisher, &format!("queue/test/{name}"), message(name)).await);
        }
        sent
    };
    let sent = tokio::task::unconstrained(sending).await;

    assert_eq!(outcomes(sent).await, [Ok(1); COUNT]);
    let commands = commands().await - before;
    assert!((1.0..25.0).contains(&commands), "{commands} commands");
    assert_eq!(stored(&node, "queue/test/q42").await, ["q42"]);
}
