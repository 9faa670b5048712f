//! Where new bindings start, with a clock that stands still unless a test waits.

use millrace_host::Host as _;
use millrace_types::{Offset, RULES_LEVEL, Wall};

use super::host::TestHost;
use super::simulated::World;
use super::*;
use crate::model::requests::{Position, Read};

pub(super) const TOPIC: &str = "topic/test/events";
const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn change(broker: &Broker, upserts: Vec<Declared>) {
    let delta = TopologyDelta {
        cluster_id: None,
        base_revision: broker.metadata().await.unwrap().revision,
        upserts,
        removals: Vec::new(),
    };
    let revision = broker.apply_topology(delta).await.unwrap();
    let mut view = broker.catalogue();
    let applied = view.wait_for(|view| view.applied_revision() >= revision);
    applied.await.unwrap();
}

/// Declares the topic, once the node knows starts.
pub(super) async fn declare_topic(host: &TestHost, broker: &Broker) {
    while broker.feature_level() < RULES_LEVEL {
        host.sleep(Duration::from_millis(10)).await;
    }
    change(broker, vec![topic(TOPIC, 1)]).await;
}

fn starting(queue: &str, start: BindingStart) -> Declared {
    queue_with(queue, |queue| {
        queue.bindings.push(DeclaredBinding {
            start,
            ..binding(TOPIC, "#")
        });
    })
}

/// Publishes `count` messages, and then lets some time pass.
async fn publish(host: &TestHost, broker: &Broker, text: &str, count: usize) {
    let sent = vec![batch(&vec![message(text, ""); count])];
    let results = broker.publish(&address(TOPIC), sent).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    host.sleep(Duration::from_millis(10)).await;
}

async fn stored_at(broker: &Broker, offset: u64) -> Wall {
    let read = Read {
        address: address(TOPIC),
        partition: 0,
        from: Position::Offset(Offset::new(offset)),
        messages_max: 1,
        bytes_max: 1 << 20,
    };
    broker.read(read).await.unwrap().records[0].stored_at
}

/// The texts of all messages that a queue gets in the next seconds, each one once, and their
/// number.
pub(super) async fn taken(host: &TestHost, broker: &Broker, queue: &str) -> (Vec<String>, usize) {
    host.sleep(SECOND * 3).await;
    let (mut all, mut count) = (Vec::new(), 0);
    loop {
        let some = broker.receive(receive(queue, 1_000, Duration::ZERO)).await;
        let some = some.unwrap();
        if some.is_empty() {
            all.dedup();
            return (all, count);
        }
        count += some.len();
        all.extend(texts(&some));
        let tags = some.iter().map(|one| settle_tag(one, Settle::Accept));
        broker.settle(None, tags.collect()).await;
    }
}

#[test]
fn a_binding_starts_with_the_first_message_after_its_time_in_a_long_backlog() {
    let mut world = World::new(41);
    let (now, at, earliest) = world.live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        for round in 0..30 {
            publish(&host, &broker, &round.to_string(), 100).await;
        }
        let at = BindingStart::At(stored_at(&broker, 2_700).await);
        let queues = vec![
            starting("queue/test/now", BindingStart::Now),
            starting("queue/test/at", at),
            starting("queue/test/earliest", BindingStart::Earliest),
        ];
        change(&broker, queues).await;
        publish(&host, &broker, "new", 1).await;
        (
            taken(&host, &broker, "queue/test/now").await,
            taken(&host, &broker, "queue/test/at").await,
            taken(&host, &broker, "queue/test/earliest").await.1,
        )
    });
    assert_eq!(now, (vec!["new".to_owned()], 1));
    assert_eq!(
        at,
        (["27", "28", "29", "new"].map(str::to_owned).into(), 301)
    );
    assert_eq!(earliest, 3_001);
}

#[test]
fn a_binding_that_starts_tomorrow_skips_what_comes_before() {
    let mut world = World::new(42);
    let got = world.live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        publish(&host, &broker, "yesterday", 1).await;
        let tomorrow = stored_at(&broker, 0).await.plus_millis(60_000);
        let queue = starting("queue/test/tomorrow", BindingStart::At(tomorrow));
        change(&broker, vec![queue]).await;
        publish(&host, &broker, "today", 5).await;
        host.sleep(SECOND * 20).await;
        publish(&host, &broker, "tonight", 5).await;
        host.sleep(SECOND * 50).await;
        publish(&host, &broker, "tomorrow", 2).await;
        taken(&host, &broker, "queue/test/tomorrow").await
    });
    assert_eq!(got, (vec!["tomorrow".to_owned()], 2));
}

#[test]
fn a_binding_of_an_empty_topic_gets_the_first_message() {
    let mut world = World::new(43);
    let got = world.live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        change(&broker, vec![starting("queue/test/q", BindingStart::Now)]).await;
        publish(&host, &broker, "first", 1).await;
        taken(&host, &broker, "queue/test/q").await
    });
    assert_eq!(got, (vec!["first".to_owned()], 1));
}

#[test]
fn a_queue_that_is_behind_gets_what_was_stored_while_it_was_bound() {
    const QUEUE: &str = "queue/test/q";
    let small = |start: Option<BindingStart>| {
        let queue = queue_with(QUEUE, |queue| {
            queue.limits.messages_max = Some(2);
            queue.bindings.extend(start.map(|start| DeclaredBinding {
                start,
                ..binding(TOPIC, "#")
            }));
        });
        vec![queue]
    };
    let mut world = World::new(44);
    let got = world.live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        let now = Some(BindingStart::Now);
        let steps = [(None, "before"), (now, "first"), (None, "between")];
        for (start, text) in steps.into_iter().chain([(now, "second"), (None, "after")]) {
            change(&broker, small(start)).await;
            host.sleep(Duration::from_millis(10)).await;
            publish(&host, &broker, text, 5).await;
        }
        let (mut all, mut count) = (Vec::new(), 0);
        while let (some, more @ 1..) = taken(&host, &broker, QUEUE).await {
            all.extend(some);
            count += more;
        }
        all.dedup();
        let described = broker.describe(&address(QUEUE)).await.unwrap();
        (all, count, described.bindings.len())
    });
    assert_eq!(got, (["first", "second"].map(str::to_owned).into(), 10, 0));
}
