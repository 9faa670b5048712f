//! Busy clusters are backed up, destroyed, and restored with another size.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::cache;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::{ports, program};

use super::{minio, start};
use crate::backup::place::Place;
use crate::backup::restored;
use crate::backup::traffic::{SECOND, TOPOLOGY, Traffic};
use crate::given;

/// Environment variable with another number of rounds.
const ROUNDS_ENV: &str = "MILLRACE_BACKUP_ROUNDS";
const ROUNDS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
async fn three_busy_brokers_are_restored_to_one_and_to_three() -> Result<()> {
    let rounds = std::env::var(ROUNDS_ENV).map_or(Ok(ROUNDS), |text| text.parse());
    let minio = minio().await?;
    for round in 0..rounds.context(ROUNDS_ENV)? {
        let place = Place::of_s3(minio.address(), &format!("round-{round}"));
        play(&place, round)
            .await
            .with_context(|| format!("round {round}"))?;
    }
    Ok(())
}

async fn play(place: &Place, round: usize) -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[["--shards", "4"]]).await?;
    let listeners = Listeners::of_all(&mut nodes)?;
    let nodes = start(nodes).await?;
    let traffic = Traffic::start(&nodes.client(0)?);
    listeners.run("before", round).await?;
    traffic.goes_on().await?;
    let full = place.back_up(nodes.broker(round % 3)?, "").await?;
    traffic.goes_on().await?;
    let increment = place.back_up(nodes.broker((round + 1) % 3)?, "").await?;
    traffic.goes_on().await?;
    let timeline = traffic.stop().await?;
    drop(nodes);
    ensure!(
        increment.run.bytes_sent < increment.run.bytes,
        "{increment:?}"
    );

    let for_one = [&increment, &full][round % 2];
    let mut node = Node::new(TOPOLOGY)?;
    place.restore_on(&mut node, &for_one.name);
    let listeners = Listeners::of(&mut node)?;
    let broker = node.start().await?;
    let on_one = restored::judge(&broker.client()?, for_one, &timeline).await?;
    listeners.run("after", round).await?;
    drop((broker, node));

    let is_held = round.is_multiple_of(2);
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    for node in 0..3 {
        place.restore_on(nodes.disk(node), "latest");
        nodes
            .disk(node)
            .set_variable(["MILLRACE_HOLD", &is_held.to_string()]);
    }
    let listeners = Listeners::of_all(&mut nodes)?;
    let mut nodes = start(nodes).await?;
    if is_held {
        ensure!(
            given::is_empty(&nodes.client(0)?, SECOND).await?,
            "a held queue delivers"
        );
        let control = nodes.broker(1)?.addresses().control;
        let resume = program::command(&format!("resume --all --control http://{control}"))?;
        program::succeed(resume).await?;
    }
    // The others must have all data, and not only the broker that has downloaded it.
    let lost = round % 3;
    for node in 0..3 {
        nodes.caught_up(node).await?;
    }
    nodes.kill(lost);
    let on_three = restored::judge(&nodes.client(0)?, &increment, &timeline).await?;
    nodes.start(lost).await?;
    listeners.run("after", round).await?;
    ensure!(
        on_three.done > 0 && on_three.published_later > 0,
        "{on_three:?}"
    );
    println!("round {round}: on one broker {on_one:?}, on three {on_three:?}");
    nodes.all_run()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_five_brokers_backs_up_shards_that_it_does_not_have() -> Result<()> {
    let minio = minio().await?;
    let place = Place::of_s3(minio.address(), "five");
    let options = [["--shards", "8"], ["--replication", "3"]];
    let nodes = start(Nodes::new(5, TOPOLOGY, &options).await?).await?;
    let traffic = Traffic::start(&nodes.client(0)?);
    traffic.add_ballast(8 << 20).await?;
    let mut backups = Vec::new();
    for uploader in [4, 1] {
        traffic.goes_on().await?;
        let broker = nodes.broker(uploader)?;
        let backup = place.back_up(broker, "").await?;
        let shards = broker.control("")?.shards().await?.shards;
        let mut members = shards.iter().map(|shard| &shard.members);
        let lacks = members.any(|all| all.iter().all(|it| it.node_id != backup.run.node_id));
        ensure!(lacks, "the uploader has all shards: {shards:?}");
        backups.push(backup);
    }
    traffic.goes_on().await?;
    let timeline = traffic.stop().await?;
    drop(nodes);
    let increment = &backups[1].run;
    ensure!(
        increment.bytes - increment.bytes_sent >= 8 << 20,
        "{increment:?}"
    );

    restored::on_one_broker(&place, &backups[0], &timeline).await?;
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    for node in 0..3 {
        place.restore_on(nodes.disk(node), "latest");
    }
    let nodes = start(nodes).await?;
    restored::judge(&nodes.client(0)?, &backups[1], &timeline)
        .await
        .map(drop)
}

/// The addresses of a broker for Kafka and MQTT.
struct Listeners {
    kafka: SocketAddr,
    mqtt: SocketAddr,
}

impl Listeners {
    fn of(node: &mut Node) -> Result<Self> {
        let (kafka, mqtt) = (ports::free()?, ports::free()?);
        node.set(["--kafka-listen", &kafka.to_string()]);
        node.set(["--mqtt-listen", &mqtt.to_string()]);
        Ok(Self { kafka, mqtt })
    }

    /// Gives listeners to all nodes, and returns those of the last.
    fn of_all(nodes: &mut Nodes) -> Result<Self> {
        let all = (0..nodes.len()).map(|node| Self::of(nodes.disk(node)));
        all.collect::<Result<Vec<_>>>()?
            .pop()
            .context("there is no node")
    }

    /// Runs one half of the programs for both protocols: `before` or `after`.
    async fn run(&self, half: &str, round: usize) -> Result<()> {
        let run = async |environment: Environment, script: &str, address: SocketAddr| {
            let mut python = Command::new(environment.interpreter().await?);
            python.arg(cache::source("tests/cluster/python").join(script));
            python.args([half, &address.port().to_string(), &round.to_string()]);
            program::succeed(python).await
        };
        let kafka = run(Environment::Kafka, "backup_kafka.py", self.kafka);
        let mqtt = run(Environment::Mqtt, "backup_mqtt.py", self.mqtt);
        tokio::try_join!(kafka, mqtt).map(drop)
    }
}
