//! Tests of settlements that wait for the sync of the next publish, on virtual time.

use millrace_host::Host as _;

use super::host::TestHost;
use super::simulated::{World, declare};
use super::*;

const QUEUE: &str = "queue/test/orders";
const MESSAGES: u64 = 300;
/// The time between two messages of a steady flow.
const GAP: Duration = Duration::from_micros(500);

/// A queue with one consumer.
struct Flow {
    host: TestHost,
    broker: Broker,
    consumer: Consumer,
    events: ConsumerEvents,
    /// Number of accepts that the consumer has not got the answer for.
    unanswered: u32,
}

impl Flow {
    async fn open(host: TestHost, broker: Broker, in_flight: u32) -> Self {
        declare(&broker, vec![queue(QUEUE)]).await;
        let mut options = open(QUEUE, plenty());
        options.in_flight.messages = in_flight;
        let (consumer, events) = broker.open_consumer(options).await.unwrap();
        Self {
            host,
            broker,
            consumer,
            events,
            unanswered: 0,
        }
    }

    /// Takes the next event. Returns its deliveries, if it has any.
    async fn next(&mut self) -> Vec<Delivered> {
        match self.events.next().await.unwrap() {
            ConsumerEvent::Deliveries(delivered) => return delivered,
            ConsumerEvent::Settled(results) => self.unanswered -= results.settled,
            other => panic!("{other:?}"),
        }
        Vec::new()
    }

    async fn accept_next(&mut self) {
        let mut delivered = Vec::new();
        while delivered.is_empty() {
            delivered = self.next().await;
        }
        assert_eq!(delivered.len(), 1);
        let accept = settle_tag(&delivered[0], Settle::Accept);
        self.consumer.settle(0, vec![accept]);
        self.unanswered += 1;
    }

    async fn answered(&mut self) {
        while self.unanswered > 0 {
            assert!(self.next().await.is_empty());
        }
    }

    /// Passes messages one by one. The consumer does not wait for the answers to its accepts.
    async fn steadily(&mut self, messages: u64) {
        for _ in 0..messages {
            publish(&self.broker).await;
            self.accept_next().await;
            self.host.sleep(GAP).await;
        }
    }

    fn syncs(&self) -> u64 {
        self.broker.core.disk.journal.stats().fsyncs
    }
}

async fn publish(broker: &Broker) {
    let batches = vec![batch(&[message("one", "")])];
    let mut results = broker.publish(&address(QUEUE), batches).await;
    results.remove(0).unwrap();
}

#[test]
fn in_a_steady_flow_a_message_takes_one_sync() {
    World::new(1).live(|host, broker| async move {
        let mut flow = Flow::open(host, broker, 0).await;
        flow.steadily(50).await;
        let before = flow.syncs();
        flow.steadily(MESSAGES).await;
        assert_eq!(flow.syncs() - before, MESSAGES);

        let end = flow.host.elapsed();
        flow.answered().await;
        assert!(flow.host.elapsed() <= end + Duration::from_millis(6));
    });
}

#[test]
fn a_client_that_waits_for_each_settlement_is_seldom_delayed() {
    World::new(2).live(|host, broker| async move {
        let mut flow = Flow::open(host, broker, 0).await;
        let start = flow.host.elapsed();
        for _ in 0..MESSAGES {
            publish(&flow.broker).await;
            flow.accept_next().await;
            flow.answered().await;
        }
        assert!(flow.host.elapsed() <= start + Duration::from_millis(9));
    });
}

#[test]
fn a_settlement_that_a_delivery_waits_for_is_not_deferred() {
    World::new(3).live(|host, broker| async move {
        let mut flow = Flow::open(host, broker, 1).await;
        flow.steadily(50).await;
        let start = flow.host.elapsed();
        publish(&flow.broker).await;
        publish(&flow.broker).await;
        flow.accept_next().await;
        flow.accept_next().await;
        assert_eq!(flow.host.elapsed(), start);
    });
}

#[test]
fn a_drain_stores_a_deferred_settlement() {
    let mut world = World::new(4);
    world.live(|host, broker| async move {
        let mut flow = Flow::open(host, broker, 0).await;
        flow.steadily(50).await;
        flow.broker.drain().await;
    });
    world.live(|_, broker| async move {
        let wait = Duration::from_secs(600);
        let left = broker.receive(receive(QUEUE, 1, wait)).await.unwrap();
        assert_eq!(texts(&left), [""; 0]);
    });
}
