//! The Rust client with a real broker: delays, the last attempt, and the examples of its README.

mod readme;

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use millrace_client::{Ack, ConsumerOptions, PublisherOptions, timestamp};
use tokio::time::timeout;

use crate::given::{self, SOON, assert_has};

const QUEUE: &str = "queue/default/orders";
const HOUR: Duration = Duration::from_hours(1);

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_message_waits_and_can_be_cancelled_until_it_is_delivered() -> Result<()> {
    let (_node, broker) = given::broker().await?;
    let client = broker.client()?;
    let queue = client.publisher(QUEUE, PublisherOptions::default());
    let before = SystemTime::now();
    let late = queue.publish_delayed(given::message("late"), HOUR).await?;
    let (waiting, _) = client.peek(QUEUE, 0, 1).await?;
    let due = timestamp(waiting[0].message.deliver_at);
    assert!((before + HOUR..=SystemTime::now() + HOUR).contains(&due));

    let (message, moment) = (given::message("soon"), Duration::from_millis(50));
    let soon = queue.send_delayed(&message, moment).await?.await?;
    assert_eq!(given::take(&client, QUEUE).await?.message.payload, "soon");
    assert!(!queue.cancel(&soon).await?, "it was delivered");

    // The first offset of the topic is also that of the waiting message.
    let topic = client.publisher("topic/default/events", PublisherOptions::default());
    let event = topic.publish_delayed(given::message("event"), HOUR).await?;
    let error = topic.cancel(&event).await.expect_err("a topic");
    assert_has(&error.message, "published to a queue");
    let unsynced = Ack {
        offset: None,
        ..late
    };
    let error = queue.cancel(&unsynced).await.expect_err("no offset");
    assert_has(&error.message, "has no offset");

    assert!(queue.cancel(&late).await?);
    assert!(!queue.cancel(&late).await?, "it was removed");

    let both = queue
        .publish_delayed(waiting[0].message.clone(), HOUR)
        .await;
    assert_has(&both.expect_err("both").message, "delay and deliver_at");
    for endless in [HOUR * 24 * 365 * 9000, Duration::MAX] {
        let error = queue.send_delayed(&message, endless).await;
        assert_has(&error.expect_err("too long").message, "year 10000");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_delivery_before_the_dead_letter_is_the_last_attempt() -> Result<()> {
    let (_node, broker) = given::broker().await?;
    let client = broker.client()?;
    given::publish(&client, QUEUE, "5 EUR").await?;
    let mut consumer = client.consumer(QUEUE, ConsumerOptions::default());
    for expected in [(0, false), (1, true)] {
        let order = timeout(SOON, consumer.next()).await?.context("ended")??;
        assert_eq!((order.attempts, order.last_attempt), expected);
        order.retry("the bank is closed").await?;
    }
    let letter = given::take(&client, "queue/default/orders/dead").await?;
    assert_eq!(letter.message.payload, "5 EUR");
    Ok(())
}
