//! Causes the verdicts side by side, each at a queue or group of its own, and mends their causes.
//! The objects are in `topologies/faults.yaml`.

use std::fs;
use std::future::{pending, ready};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use futures::future::try_join_all;
use millrace_client::{Client, ConsumerOptions, GroupOptions, Message, Paused, PublisherOptions};
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::verdict::Kind;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;
use rustix::process::Signal;
use tokio::sync::watch;

use super::surfaces::Subject::{self, Group, Queue};
use super::{accept_for_ever, every};
use crate::page::site::{LIMIT, MANAGER, Site, WORKER, counts_until, publish_numbered};

pub(super) const MISSED: &str = "archive";
const PAUSED: &str = "payouts";
const FULL: &str = "imports";
const STALLED: &str = "refunds";
const UNATTENDED: &str = "invoices";
const STUCK: &str = "exports";
const FAILING: &str = "webhooks";
const BEHIND: &str = "reports";
const RESTLESS: &str = "search-index";
const ABANDONED: &str = "forecast";
/// The topic that the groups read.
const STOCK: &str = "topic/shop/stock";
/// The topic of [`MISSED`], which keeps few messages.
const READINGS: &str = "topic/shop/readings";
/// A leader on another node than the preferred one hands over after 5 s, and tries again every 2 s.
const SETTLED_AFTER: Duration = Duration::from_secs(12);

pub(super) const FAULTS: [(Subject, Kind); 10] = [
    (Queue(MISSED), Kind::Missed),
    (Queue(PAUSED), Kind::Paused),
    (Queue(FULL), Kind::Full),
    (Queue(STALLED), Kind::BindingStalled),
    (Queue(UNATTENDED), Kind::NobodyConsumes),
    (Queue(STUCK), Kind::ConsumersStuck),
    (Queue(FAILING), Kind::Failing),
    (Queue(BEHIND), Kind::FallsBehind),
    (Group(RESTLESS), Kind::Rebalancing),
    (Group(ABANDONED), Kind::NobodyConsumes),
];

fn address(queue: &str) -> String {
    format!("queue/shop/{queue}")
}

pub(super) struct Faults {
    client: Client,
    manager: Client,
    /// The topology file of the first node.
    topology: PathBuf,
    is_mended: watch::Sender<bool>,
}

impl Faults {
    pub(super) fn new(nodes: &mut Nodes, site: &Site) -> Result<Self> {
        Ok(Self {
            client: site.client(WORKER)?,
            manager: site.client(MANAGER)?,
            topology: nodes.disk(0).file("topology.yaml"),
            is_mended: watch::Sender::new(false),
        })
    }

    /// Does what the faults need once. [`Self::clients`] keeps them up.
    pub(super) async fn cause(&self) -> Result<()> {
        let client = &self.client;
        outrun_a_binding(client).await?;
        let paused = address(PAUSED);
        self.manager
            .pause_queue(&paused, Paused::DeliveryPaused)
            .await?;
        for (queue, count) in [(PAUSED, 40), (UNATTENDED, 120), (STUCK, 50), (BEHIND, 2000)] {
            publish_numbered(client, &address(queue), 0..count).await?;
        }
        publish_numbered(client, &address(FAILING), 0..10).await?;
        publish_numbered(client, &address(FULL), 0..20).await?;
        let publisher = client.publisher(address(FULL), impatient());
        let refused = publisher.publish(Message::default()).await.err();
        let reason = refused.map(|error| error.reason);
        ensure!(reason.as_deref() == Some("QUEUE_FULL"), "{reason:?}");

        // The group has a cursor once its only member has handled a message and left.
        publish_numbered(client, STOCK, 0..10).await?;
        let (handled, mut seen) = watch::channel(false);
        let handle = move |_| {
            handled.send_replace(true);
            ready(Ok(()))
        };
        let (options, stop) = (GroupOptions::default(), seen.wait_for(|it| *it));
        let member = client.read_group(STOCK, ABANDONED, handle, options, stop);
        member.await?;
        publish_numbered(client, STOCK, 10..100).await
    }

    pub(super) async fn mend(&self, nodes: &Nodes) -> Result<()> {
        // The topic of `STALLED` admits subscribers of its namespace.
        let closed = fs::read_to_string(&self.topology)?;
        let open = closed.replace("subscriberNamespaces: []", "subscriberNamespaces: [shop]");
        fs::write(&self.topology, open)?;
        nodes.broker(0)?.signal(Signal::HUP)?;
        self.is_mended.send_replace(true);
        let paused = address(PAUSED);
        Ok(self
            .manager
            .pause_queue(&paused, Paused::NothingPaused)
            .await?)
    }

    async fn mended(&self) {
        drop(self.is_mended.subscribe().wait_for(|it| *it).await);
    }

    /// Runs the clients, which misbehave until [`Self::mend`]. Ends only with an error.
    pub(super) async fn clients(&self) -> Result<()> {
        let client = &self.client;
        let late = async |queue| {
            self.mended().await;
            accept_for_ever(client, queue).await
        };
        let late_member = async {
            self.mended().await;
            self.member(ABANDONED, pending::<()>()).await
        };
        let clients = [
            accept_for_ever(client, MISSED).boxed_local(),
            accept_for_ever(client, PAUSED).boxed_local(),
            accept_for_ever(client, STALLED).boxed_local(),
            late(FULL).boxed_local(),
            late(UNATTENDED).boxed_local(),
            self.overfill().boxed_local(),
            self.hang().boxed_local(),
            self.fail().boxed_local(),
            self.dawdle().boxed_local(),
            self.member(RESTLESS, pending::<()>()).boxed_local(),
            self.come_and_go().boxed_local(),
            late_member.boxed_local(),
        ];
        try_join_all(clients).await.map(drop)
    }

    /// A publisher that goes on although its queue is full.
    async fn overfill(&self) -> Result<()> {
        let publisher = self.client.publisher(address(FULL), impatient());
        let mut pace = every(Duration::from_secs(1));
        loop {
            pace.tick().await;
            drop(publisher.publish(Message::default()).await);
        }
    }

    /// A consumer whose handlers hang.
    async fn hang(&self) -> Result<()> {
        let mut consumer = self.client.consumer(address(STUCK), holding(5));
        loop {
            let delivery = consumer.next().await.context("the consumer has ended")??;
            self.mended().await;
            drop(delivery.accept());
        }
    }

    /// A consumer whose handler fails.
    async fn fail(&self) -> Result<()> {
        let mut consumer = self.client.consumer(address(FAILING), holding(10));
        loop {
            let delivery = consumer.next().await.context("the consumer has ended")??;
            drop(if *self.is_mended.borrow() {
                delivery.accept()
            } else {
                delivery.retry("502 Bad Gateway")
            });
        }
    }

    /// A consumer that handles one message a second.
    async fn dawdle(&self) -> Result<()> {
        let mut consumer = self.client.consumer(address(BEHIND), holding(100));
        let mut pace = every(Duration::from_secs(1));
        loop {
            let delivery = consumer.next().await.context("the consumer has ended")??;
            tokio::select! {
                () = self.mended() => {}
                _ = pace.tick() => {}
            }
            drop(delivery.accept());
        }
    }

    /// A member of a group that is restarted again and again.
    async fn come_and_go(&self) -> Result<()> {
        let mut pace = every(Duration::from_secs(2));
        while !*self.is_mended.borrow() {
            pace.tick().await;
            self.member(RESTLESS, pace.tick()).await?;
        }
        Ok(())
    }

    async fn member(&self, group: &str, stop: impl Future) -> Result<()> {
        let (handle, options) = (|_| ready(Ok(())), GroupOptions::default());
        let member = self.client.read_group(STOCK, group, handle, options, stop);
        Ok(member.await?)
    }
}

/// Fills a small queue from a topic, and publishes on until retention has removed messages that the
/// queue has not got.
pub(super) async fn outrun_a_binding(client: &Client) -> Result<()> {
    publish_numbered(client, READINGS, 0..10).await?;
    counts_until(client, &address(MISSED), |it| it.ready == 10).await?;
    publish_numbered(client, READINGS, 10..500).await?;
    until("retention to remove messages", LIMIT, async || {
        let described = client.admin().describe(READINGS).await.ok();
        let stats = described.and_then(|it| it.summary?.stats);
        Ok(matches!(stats, Some(Stats::Topic(it)) if it.messages < 400).then_some(()))
    })
    .await
}

/// Waits until a new cluster has moved its leaders to the preferred nodes, since `Missed` ends with
/// its leader. Transfers cannot keep the leaders in place: the cluster spreads them evenly again.
pub(super) async fn leaders_settle(nodes: &Nodes) -> Result<()> {
    nodes.whole().await?;
    let control = nodes.broker(0)?.control("")?;
    let (mut known, mut since) = (Vec::new(), Instant::now());
    until("the leaders to stay in place", LIMIT, async || {
        let Ok(said) = control.shards().await else {
            return Ok(None);
        };
        let is_led = said.shards.iter().all(|it| !it.leader.is_empty());
        let terms: Vec<u64> = said.shards.iter().map(|it| it.term).collect();
        if !is_led || terms != known {
            (known, since) = (terms, Instant::now());
        }
        Ok((since.elapsed() >= SETTLED_AFTER).then_some(()))
    })
    .await
}

fn impatient() -> PublisherOptions {
    PublisherOptions {
        give_up_after: Some(Duration::ZERO),
        ..PublisherOptions::default()
    }
}

fn holding(in_flight_max: u32) -> ConsumerOptions {
    ConsumerOptions {
        name: "worker-0".to_owned(),
        in_flight_max,
        ..ConsumerOptions::default()
    }
}
