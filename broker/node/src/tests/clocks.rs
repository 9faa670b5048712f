//! Retention and expiry while the system's clock is wrong.

use std::time::Duration;

use millrace_host::Host as _;

use super::host::{TestHost, WALL_START};
use super::simulated::{World, declare};
use super::*;
use crate::model::requests::{Position, Read};

const TOPIC: &str = "topic/test/events";
const HOUR: Duration = Duration::from_hours(1);

/// Declares a topic that keeps messages for an hour.
async fn declare_topic(broker: &Broker) {
    let hour = u64::try_from(HOUR.as_millis()).unwrap();
    let topic = topic_with(TOPIC, 1, |spec| spec.age_ms_max = Some(hour));
    declare(broker, vec![topic]).await;
}

async fn publish(broker: &Broker, text: &str) {
    let sent = vec![batch(&[message(text, "")])];
    let results = broker.publish(&address(TOPIC), sent).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

/// Text of each kept message, with the seconds from the beginning of 2026 to its time.
async fn kept(broker: &Broker) -> Vec<(String, u64)> {
    let read = Read {
        address: address(TOPIC),
        partition: 0,
        from: Position::Earliest,
        messages_max: 100,
        bytes_max: 1 << 20,
    };
    let records = broker.read(read).await.unwrap().records;
    let told = records.into_iter().map(|record| {
        let payload = Message::decode(record.message).unwrap().payload;
        let text = String::from_utf8(payload.to_vec()).unwrap();
        (text, record.stored_at.as_millis() / 1000 - WALL_START)
    });
    told.collect()
}

#[test]
fn a_clock_that_is_a_day_ahead_for_a_while_removes_nothing_and_leaves_no_trace() {
    let mut world = World::new(21);
    let kept = world.live(|host: TestHost, broker| async move {
        declare_topic(&broker).await;
        publish(&broker, "before").await;
        host.set_wall_ahead(HOUR * 24);
        host.sleep(Duration::from_secs(10)).await;
        publish(&broker, "meanwhile").await;
        host.sleep(Duration::from_secs(10)).await;
        host.set_wall_ahead(Duration::ZERO);
        host.sleep(Duration::from_secs(10)).await;
        publish(&broker, "after").await;
        kept(&broker).await
    });
    let texts: Vec<&str> = kept.iter().map(|(text, _)| text.as_str()).collect();
    assert_eq!(texts, ["before", "meanwhile", "after"]);
    assert!(kept.iter().all(|(_, stored)| *stored < 60), "{kept:?}");
}

#[test]
fn after_an_outage_messages_have_the_true_time_and_old_ones_go_when_it_is_certain() {
    let mut world = World::new(22);
    world.live(|_, broker| async move {
        declare_topic(&broker).await;
        publish(&broker, "old").await;
    });
    world.wall_ahead = HOUR * 5;
    let (at_first, later) = world.live(|host: TestHost, broker| async move {
        publish(&broker, "new").await;
        host.sleep(Duration::from_mins(5)).await;
        let at_first = kept(&broker).await;
        host.sleep(Duration::from_mins(6)).await;
        (at_first, kept(&broker).await)
    });
    let [(old, _), (new, stored)] = at_first.as_slice() else {
        panic!("{at_first:?}");
    };
    assert_eq!((old.as_str(), new.as_str()), ("old", "new"));
    assert!((5 * 3600..5 * 3600 + 60).contains(stored), "{stored}");
    assert_eq!(later, at_first[1..]);
}

#[test]
fn a_start_with_a_wrong_clock_removes_no_message_of_a_queue_before_the_clock_is_proven() {
    const QUEUE: &str = "queue/test/q";
    let kept = async |broker: &Broker| {
        let stats = broker.stats(10).await.queues[&address(QUEUE)];
        (stats.ready, stats.overdue)
    };
    let mut world = World::new(23);
    world.live(|host: TestHost, broker| async move {
        while broker.feature_level() < millrace_types::RULES_LEVEL {
            host.sleep(Duration::from_millis(10)).await;
        }
        let queue = queue_with(QUEUE, |queue| queue.rules.ttl_ms = Some(3_600_000));
        declare(&broker, vec![queue]).await;
        let sent = vec![batch(&[message("m", "")])];
        assert!(broker.publish(&address(QUEUE), sent).await[0].is_ok());
    });
    let mut start = |ahead: Duration, minutes: u64| {
        world.wall_ahead = ahead;
        world.live(|host: TestHost, broker| async move {
            host.sleep(Duration::from_mins(minutes)).await;
            kept(&broker).await
        })
    };
    assert_eq!(start(HOUR * 24, 1), (0, 1));
    assert_eq!(start(HOUR * 24, 1), (0, 1), "a second start proves nothing");
    assert_eq!(start(Duration::ZERO, 1), (1, 0));
    assert_eq!(start(HOUR * 24, 11), (0, 0));
}
