//! The days on which a broker is lost, something is full, or a team stops reading.
//!
//! The checks are the same for all: nothing confirmed is lost, the front's clients go on without a
//! restart, a bystander of another namespace gets no error, and the brokers stay within their
//! memory limit.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use millrace_client::{Client, ClientOptions, ConsumerOptions, Message, PublisherOptions};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::actor::{Actor, BATCH};
use super::driver::{Driver, Front};
use super::fixture::{BYSTANDER, DELIVERIES_MAX, Fixture, LIMIT, PLAIN, STRICT, nodes, run_on};
use super::load::under_load;
use crate::ledger::Outcome;
use crate::nodes::Nodes;
use crate::volume::Volume;
use crate::wait::{until, until_every};
use crate::{neighbour, ports};

const MEMORY_MEBIBYTES: u64 = 128;
/// Pause between two messages of the bystander, and before a refused client tries again.
const PAUSE: Duration = Duration::from_millis(100);
/// Number of the bystander's messages for which a trouble lasts at least.
const ROUNDS: u64 = 20;
/// Connections of the neighbour for each way to hold memory.
const NEIGHBOURS: u64 = 20;
const QUOTA_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
enum Loss {
    Killed,
    Frozen,
    /// From its peers, but not from clients.
    CutOff,
}

/// Where the Service has put the clients. Those that find leaders by themselves go there anyway.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    AtLostBroker,
    Elsewhere,
}

/// How the cluster of a day differs from others.
#[derive(Default)]
struct Day {
    /// Fields for the spec of [`STRICT`].
    strict: Value,
    /// Fields for the access file. The mode is `Open` unless they name one.
    access: Value,
    /// The bystander needs the disks too, and may be told that they are full.
    fills_disks: bool,
    /// Options of the first node, unless the front under test sets them.
    options: Vec<(&'static str, String)>,
}

/// The number of messages that a Rust client with default options has sent to itself.
#[derive(Default)]
struct Bystander(Cell<u64>);

/// The leader of a queue is killed, and all clients are connected to it.
pub async fn its_broker_is_killed<F: Front>() -> Result<()> {
    lose::<F>(Loss::Killed, Clients::AtLostBroker).await
}

/// The leader of a queue is frozen, and all clients are connected to it.
pub async fn its_broker_is_frozen<F: Front>() -> Result<()> {
    lose::<F>(Loss::Frozen, Clients::AtLostBroker).await
}

/// The leader of a queue is cut off, and all clients are connected to it.
pub async fn its_broker_is_cut_off<F: Front>() -> Result<()> {
    lose::<F>(Loss::CutOff, Clients::AtLostBroker).await
}

/// The leader of a queue is killed, and the clients are connected to the other brokers.
pub async fn another_broker_is_killed<F: Front>() -> Result<()> {
    lose::<F>(Loss::Killed, Clients::Elsewhere).await
}

/// The leader of a queue is frozen, and the clients are connected to the other brokers.
pub async fn another_broker_is_frozen<F: Front>() -> Result<()> {
    lose::<F>(Loss::Frozen, Clients::Elsewhere).await
}

/// The leader of a queue is cut off, and the clients are connected to the other brokers.
pub async fn another_broker_is_cut_off<F: Front>() -> Result<()> {
    lose::<F>(Loss::CutOff, Clients::Elsewhere).await
}

/// A publisher meets a full queue, and goes on when a consumer has made room.
pub async fn its_queue_is_full<F: Front>() -> Result<()> {
    let strict = json!({"limits": {"maxMessages": BATCH}});
    let day = Day {
        strict,
        ..Day::default()
    };
    day.run::<F>(async |_, fixture, bystander| overfill(fixture, bystander, 200, 2).await)
        .await
}

/// The same for the quota of bytes of its namespace.
pub async fn its_quota_is_full<F: Front>() -> Result<()> {
    let access = json!({"quotas": {"default": {"bytes": QUOTA_BYTES.to_string()}}});
    let day = Day {
        access,
        ..Day::default()
    };
    // Each of the three nodes may admit a whole quota before it hears of the others.
    let (bytes, batches) = (QUOTA_BYTES / (2 * BATCH), 10);
    day.run::<F>(async |_, fixture, bystander| overfill(fixture, bystander, bytes, batches).await)
        .await
}

/// Dead letters wait for room while their queue goes on, and all arrive in the end.
pub async fn its_dead_letter_queue_is_full<F: Front>() -> Result<()> {
    let strict = json!({"deadLetter": {"limits": {"maxMessages": BATCH / 2}}});
    let day = Day {
        strict,
        ..Day::default()
    };
    day.run::<F>(async |_, fixture, bystander| {
        let mut client = fixture.client(STRICT).await?;
        client.publish().await?;
        for _ in 0..DELIVERIES_MAX {
            let batch = client.gather(BATCH).await?;
            client.fail(&batch).await?;
        }
        client.publish().await?;
        let later = client.gather(BATCH).await?;
        client.accept(&later).await?;
        bystander.goes_on().await?;
        ensure!(fixture.stored(STRICT).await? > 0, "no dead letter waits");

        let mut reader = fixture.client(STRICT.dead()).await?;
        while fixture.stored(STRICT).await? > 0 {
            fixture.drain(&mut reader).await?;
        }
        fixture.drain(&mut reader).await
    })
    .await
}

/// While all disks are full, consumers work. The publisher goes on when there is space again.
pub async fn the_disks_are_full<F: Front>() -> Result<()> {
    let day = Day {
        fills_disks: true,
        ..Day::default()
    };
    day.run::<F>(async |nodes, fixture, _| {
        let mut publisher = fixture.client(STRICT).await?;
        let mut consumer = fixture.client(STRICT).await?;
        publisher.publish().await?;
        for node in 0..nodes.len() {
            nodes.volume(node)?.fill();
            until_every(PAUSE, "a full disk", LIMIT, async || {
                let free = nodes.figure(node, "millrace_disk_free_bytes").await?;
                Ok((free == Some(0)).then_some(()))
            })
            .await?;
        }
        let is_done = Cell::new(false);
        let relief = async {
            fixture.drain(&mut consumer).await?;
            ensure!(!is_done.get(), "full disks have taken a batch");
            (0..nodes.len()).try_for_each(|node| nodes.volume(node).map(Volume::free))
        };
        tokio::try_join!(insist(&mut publisher, 1, &is_done), relief)?;
        fixture.drain(&mut consumer).await
    })
    .await
}

/// A team has consumers that stop reading with large messages, and hundreds of connections that
/// stop within their first request.
pub async fn it_stalls_deliveries_and_requests<F: Front>() -> Result<()> {
    Day::default()
        .run::<F>(async |_, fixture, bystander| {
            let mut clients = try_join_all((0..3).map(|_| fixture.client(STRICT))).await?;
            for client in &mut clients {
                client.message_bytes = 200 << 10;
                insist(client, 4, &Cell::new(false)).await?;
            }
            let held = try_join_all(clients.iter_mut().map(Actor::take)).await?;
            let mut stalled = Vec::new();
            for address in fixture.addresses.iter().cycle().take(300) {
                let mut socket = TcpStream::connect(address).await?;
                socket.write_all(b"P").await?;
                stalled.push(socket);
            }
            bystander.goes_on().await?;

            let each = clients.iter_mut().zip(&held).map(async |(client, held)| {
                client.accept(held).await?;
                fixture.drain(client).await
            });
            try_join_all(each).await.map(drop)
        })
        .await
}

/// Another team holds unconfirmed publishes, open transactions, unread deliveries, subscriptions,
/// wills and half-sent requests at the broker that the clients use.
pub async fn a_neighbour_holds_all_that_it_may<F: Front>() -> Result<()> {
    let (amqp, mqtt) = (ports::free()?, ports::free()?);
    // A client of MQTT cannot name a namespace. If it shares the listener with the team under test,
    // only its login makes it another team, and mode `Open` ignores logins.
    let shares_listener = F::EXCHANGE.is_some();
    let mode = if shares_listener { "Audit" } else { "Open" };
    let quota = json!({"name": neighbour::NAMESPACE, "bytes": "4Mi"});
    let day = Day {
        access: json!({"mode": mode, "quotas": {"namespaces": [quota]}}),
        options: vec![
            ("--amqp-listen", amqp.to_string()),
            ("--mqtt-listen", mqtt.to_string()),
        ],
        ..Day::default()
    };
    day.run::<F>(async |nodes, fixture, bystander| {
        let front = fixture.addresses[0];
        fixture.service.set(vec![front]);
        let or_front = async |port| TcpStream::connect(port).await.map_or(front, |_| port);
        let (amqp, mqtt) = (or_front(amqp).await, or_front(mqtt).await);
        let token = fixture.token(neighbour::NAMESPACE)?;
        let token = shares_listener.then_some(token.as_str());
        let mut crowd = tokio::task::JoinSet::new();
        for number in 0..NEIGHBOURS {
            let devices = neighbour::of_mqtt(number, token).map(|it| it.play(mqtt));
            let services = neighbour::of_amqp().map(|it| it.play(amqp));
            crowd.extend(devices.into_iter().chain(services));
        }
        until_every(PAUSE, "the neighbour to hold memory", LIMIT, async || {
            // Its part of each share depends on what it has taken of the others before.
            let mut held = Vec::new();
            for share in ["publishes", "transport", "subscriptions"] {
                let series = format!(r#"millrace_traffic_memory_bytes{{share="{share}"}}"#);
                held.push(nodes.figure(0, &series).await?.unwrap_or(0) >> 20);
            }
            let is_full = held.iter().sum::<u64>() > MEMORY_MEBIBYTES / 3;
            Ok((is_full && !held.contains(&0)).then_some(()))
        })
        .await?;
        under_load(fixture, async |load| {
            bystander.goes_on().await?;
            load.goes_on().await
        })
        .await
    })
    .await
}

async fn lose<F: Front>(loss: Loss, clients: Clients) -> Result<()> {
    Day::default()
        .run::<F>(async |nodes, fixture, bystander| {
            // An ordered transfer keeps the cluster from moving the leader by itself.
            let (lost, others) = (1, [0, 2]);
            nodes.transfer(0, &PLAIN.address()).await?;
            nodes.whole().await?;
            let serve_by = |ready: &[usize]| {
                fixture
                    .service
                    .set(ready.iter().map(|it| fixture.addresses[*it]).collect())
            };
            match clients {
                Clients::AtLostBroker => serve_by(&[lost]),
                Clients::Elsewhere => serve_by(&others),
            }
            under_load(fixture, async |load| {
                load.publishes_to(PLAIN).await?;
                serve_by(&others);
                match loss {
                    Loss::Killed => nodes.kill(lost),
                    Loss::Frozen => nodes.pause(lost)?,
                    Loss::CutOff => nodes.isolate(lost),
                }
                fixture.tell(&format!("node {lost}: {loss:?}"));
                tokio::try_join!(load.goes_on(), bystander.goes_on())?;
                fixture.tell("the clients go on");
                match loss {
                    Loss::Killed => nodes.start(lost).await?,
                    Loss::Frozen => nodes.resume(lost)?,
                    Loss::CutOff => nodes.wires().heal(),
                }
                nodes.whole().await?;
                load.goes_on().await
            })
            .await
        })
        .await
}

/// Publishes more batches than fit, and consumes them only after a while.
async fn overfill<F: Front>(
    fixture: &Fixture<F>,
    bystander: &Bystander,
    message_bytes: usize,
    batches: usize,
) -> Result<()> {
    let mut publisher = fixture.client(STRICT).await?;
    let mut consumer = fixture.client(STRICT).await?;
    (publisher.message_bytes, consumer.message_bytes) = (message_bytes, message_bytes);
    publisher.publish().await?;
    let is_done = Cell::new(false);
    let relief = async {
        let mut stored = 0;
        while std::mem::replace(&mut stored, fixture.stored(STRICT).await?) != stored {
            bystander.goes_on().await?;
        }
        ensure!(!is_done.get(), "all {stored} messages have fitted");
        fixture.tell(&format!("it is full with {stored} messages"));
        while !is_done.get() {
            let held = consumer.take().await?;
            consumer.accept(&held).await?;
        }
        fixture.drain(&mut consumer).await
    };
    tokio::try_join!(insist(&mut publisher, batches - 1, &is_done), relief).map(drop)
}

/// Publishes until as many messages as in these batches are confirmed. The broker may refuse them
/// or let them wait.
async fn insist(
    client: &mut Actor<impl Driver>,
    batches: usize,
    is_done: &Cell<bool>,
) -> Result<()> {
    let mut confirmed = 0;
    until_every(PAUSE, "room for the publisher", LIMIT, async || {
        let answers = client.try_publish().await?.into_iter();
        confirmed += answers
            .filter(|it| it.outcome == Outcome::Acknowledged)
            .count();
        is_done.set(confirmed >= batches * BATCH);
        Ok(is_done.get().then_some(()))
    })
    .await
}

impl Day {
    async fn run<F: Front>(
        mut self,
        story: impl AsyncFnOnce(&mut Nodes, &Fixture<F>, &Bystander) -> Result<()>,
    ) -> Result<()> {
        let limit = format!("{MEMORY_MEBIBYTES}Mi");
        let mut nodes = nodes::<F>(self.strict, &[["--memory-limit", &limit]]).await?;
        for (name, value) in &self.options {
            nodes.disk(0).set([name, value]);
        }
        if self.fills_disks {
            nodes.mount()?;
        }
        if self.access["mode"].is_null() {
            self.access["mode"] = json!("Open");
        }
        let excused = self.fills_disks.then_some("DISK_FULL");
        run_on::<F>(nodes, self.access, async |nodes, fixture| {
            let bystander = Bystander::default();
            let day = async {
                story(nodes, fixture, &bystander).await?;
                bystander.sends(1).await
            };
            tokio::select! {
                failed = bystander.work(&fixture.grpc_urls, excused) => {
                    failed.context("the bystander")?;
                }
                done = Box::pin(day) => done?,
            }
            for node in 0..nodes.len() {
                let peak = nodes.broker(node)?.memory_peak_bytes()? >> 20;
                ensure!(peak <= MEMORY_MEBIBYTES, "node {node} has used {peak} MiB");
            }
            fixture.judge().await.map(drop)
        })
        .await
    }
}

impl Bystander {
    /// Ends only with an error.
    async fn work(&self, urls: &str, excused: Option<&str>) -> Result<()> {
        let client = Client::connect(ClientOptions::new(urls.to_owned()))?;
        let publisher = client.publisher(BYSTANDER.address(), PublisherOptions::default());
        let mut consumer = client.consumer(BYSTANDER.address(), ConsumerOptions::default());
        until_every(PAUSE, "the end of the day", 2 * LIMIT, async || {
            let offset = match publisher.publish(Message::default()).await {
                Err(error) if Some(error.reason.as_str()) == excused => return Ok(None),
                published => published?.offset,
            };
            loop {
                let delivery = consumer.next().await.context("its consumer has ended")??;
                // A lease can end with a lost broker. The message then comes again.
                drop(delivery.accept().await);
                if Some(delivery.offset) == offset {
                    self.0.update(|count| count + 1);
                    return Ok(None);
                }
            }
        })
        .await
    }

    async fn goes_on(&self) -> Result<()> {
        self.sends(ROUNDS).await
    }

    async fn sends(&self, messages: u64) -> Result<()> {
        let wanted = self.0.get() + messages;
        until("the bystander to go on", LIMIT, async || {
            Ok((self.0.get() >= wanted).then_some(()))
        })
        .await
    }
}
