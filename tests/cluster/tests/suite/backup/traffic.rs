//! Clients that keep a binding, dead letters, a redrive and a worker busy, and record their steps.
//! A publish that is refused fails the test.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use millrace_client::{
    Client, Publisher, PublisherOptions, ReceiveOptions, Received, Settle, Settlement,
};
use millrace_proto::v1::StartRedriveRequest;
use millrace_test_kit::ledger::{Id, Step, Timeline};
use millrace_test_kit::numbered;
use millrace_test_kit::wait::until;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::given;

pub(super) const TOPOLOGY: &str = include_str!("topology.yaml");
pub(super) const FIRST: &str = "queue/default/first";
pub(super) const SECOND: &str = "queue/default/second";
pub(super) const FLAKY: &str = "queue/default/flaky";
pub(super) const BOUND: &str = "queue/default/bound";
pub(super) const EVENTS: &str = "topic/default/events";
/// Time limit for everything that must happen, on a busy machine.
pub(super) const LIMIT: Duration = Duration::from_secs(120);

/// Publishers of each address, and consumers of each queue. Each makes one call at a time, so that
/// the order of its steps says much about the moment.
const LANES: usize = 2;
/// A publisher sends at most one message in this time, so that a fast disk makes no large backup.
const PACE: Duration = Duration::from_millis(10);
/// Pause after a call that found nothing to do, or failed.
const PAUSE: Duration = Duration::from_millis(50);
/// So many messages of each queue are accepted in [`Traffic::goes_on`].
const PROGRESS: usize = 20;

pub(super) struct Traffic {
    clients: Clients,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

#[derive(Clone)]
struct Clients {
    client: Client,
    timeline: Arc<Mutex<Timeline>>,
    next_id: Arc<AtomicU64>,
    failure: watch::Sender<Option<String>>,
    stopped: watch::Receiver<bool>,
}

impl Traffic {
    pub(super) fn start(client: &Client) -> Self {
        let (stop, stopped) = watch::channel(false);
        let clients = Clients {
            client: client.clone(),
            timeline: Arc::default(),
            next_id: Arc::default(),
            failure: watch::Sender::new(None),
            stopped,
        };
        let mut tasks = JoinSet::new();
        for _ in 0..LANES {
            for address in [FIRST, FLAKY, EVENTS] {
                let own = clients.clone();
                tasks.spawn(async move { own.note(own.produce(address).await) });
            }
            for queue in [FIRST, FLAKY, BOUND] {
                let own = clients.clone();
                tasks.spawn(async move { own.note(own.consume(queue).await) });
            }
        }
        tasks.spawn(clients.clone().redrive());
        Self {
            clients,
            stop,
            tasks,
        }
    }

    /// Waits until further messages have gone each way to its end.
    pub(super) async fn goes_on(&self) -> Result<()> {
        let accepted = |queue| self.clients.timeline().count(queue, Step::Accepted);
        for (queue, before) in [FIRST, FLAKY, BOUND].map(|queue| (queue, accepted(queue))) {
            until(&format!("traffic in {queue}"), LIMIT, async || {
                self.clients.check()?;
                Ok((accepted(queue) >= before + PROGRESS).then_some(()))
            })
            .await?;
        }
        Ok(())
    }

    /// Adds large messages that stay, in all partitions of the topic.
    pub(super) async fn add_ballast(&self, bytes: usize) -> Result<()> {
        const EACH: usize = 64 << 10;
        let publisher = self.clients.publisher(EVENTS);
        for _ in 0..bytes / EACH {
            let id = self.clients.next_id.fetch_add(1, Ordering::Relaxed);
            self.clients
                .publish(&publisher, &[EVENTS, BOUND], id, EACH)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn stop(mut self) -> Result<Timeline> {
        self.stop.send(true)?;
        while let Some(ended) = tokio::time::timeout(LIMIT, self.tasks.join_next()).await? {
            ended?;
        }
        self.clients.check()?;
        Ok(self.clients.timeline().clone())
    }
}

impl Clients {
    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, places: &[&str], id: Id, step: Step) {
        let (mut timeline, now) = (self.timeline(), SystemTime::now());
        for place in places {
            timeline.record(place, id, step, now);
        }
    }

    fn note(&self, ended: Result<()>) {
        if let Err(error) = ended {
            self.failure.send_replace(Some(format!("{error:#}")));
        }
    }

    fn check(&self) -> Result<()> {
        let failure = self.failure.borrow().clone();
        failure.map_or(Ok(()), |why| Err(anyhow::anyhow!("a client failed: {why}")))
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    fn publisher(&self, address: &str) -> Publisher {
        self.client.publisher(address, PublisherOptions::default())
    }

    async fn publish(&self, to: &Publisher, places: &[&str], id: Id, bytes: usize) -> Result<()> {
        let mut message = given::message(numbered::body(id, bytes));
        message.key = id.to_string();
        self.record(places, id, Step::Publishing);
        to.publish(message)
            .await
            .with_context(|| format!("{id} to {places:?}"))?;
        self.record(places, id, Step::Published);
        Ok(())
    }

    async fn produce(&self, address: &str) -> Result<()> {
        let publisher = self.publisher(address);
        let places: &[&str] = if address == EVENTS {
            &[EVENTS, BOUND]
        } else {
            &[address]
        };
        let mut pace = tokio::time::interval(PACE);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.is_stopped() {
            pace.tick().await;
            let id = self.next_id.fetch_add(1, Ordering::Relaxed);
            let bytes = if id.is_multiple_of(97) { 20_000 } else { 100 };
            self.publish(&publisher, places, id, bytes).await?;
        }
        Ok(())
    }

    /// Receives and settlements fail while a leader is away. Their messages then come again.
    async fn consume(&self, queue: &str) -> Result<()> {
        let second = self.publisher(SECOND);
        while !self.is_stopped() {
            let options = ReceiveOptions {
                messages_max: 4,
                wait: PAUSE,
                ..ReceiveOptions::default()
            };
            let Ok(batch) = self.client.receive(queue, options).await else {
                tokio::time::sleep(PAUSE).await; // polls
                continue;
            };
            for received in batch {
                self.handle(queue, received, &second).await?;
            }
        }
        Ok(())
    }

    async fn handle(&self, queue: &str, received: Received, second: &Publisher) -> Result<()> {
        let Received { message, tag, .. } = received;
        let id = numbered::number(&message.payload).context("a damaged message")?;
        if queue == FLAKY && message.death.is_none() && message.earlier_deaths.is_empty() {
            let settle = Settle::Reject {
                note: "once".to_owned(),
            };
            self.client
                .settle(queue, &[Settlement { tag, settle }])
                .await
                .ok();
            return Ok(());
        }
        if queue == FIRST && self.is_first_to_pass_on(id) {
            self.publish(second, &[SECOND], id, message.payload.len())
                .await?;
        }
        self.record(&[queue], id, Step::Accepting);
        let settle = Settle::Accept;
        let settled = self
            .client
            .settle(queue, &[Settlement { tag, settle }])
            .await;
        if matches!(settled.as_deref(), Ok([Ok(())])) {
            self.record(&[queue], id, Step::Accepted);
        }
        Ok(())
    }

    /// A message that comes again is not passed on again, so that no place has two copies.
    fn is_first_to_pass_on(&self, id: Id) -> bool {
        let mut timeline = self.timeline();
        let is_first = !timeline.has(SECOND, id, Step::Publishing);
        timeline.record(SECOND, id, Step::Publishing, SystemTime::now());
        is_first
    }

    /// The order is refused while the task before it runs.
    async fn redrive(self) {
        while !self.is_stopped() {
            let order = StartRedriveRequest {
                address: format!("{FLAKY}/dead"),
                exclusive: true,
                ..StartRedriveRequest::default()
            };
            self.client.start_redrive(order).await.ok();
            tokio::time::sleep(PAUSE).await; // polls: for dead letters
        }
    }
}
