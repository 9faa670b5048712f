//! Kafka's `VerifiableProducer` and `VerifiableConsumer` on three nodes, judged by the ledger.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_cluster_tests::kafka::tool;
use millrace_test_kit::ledger::{Ledger, Outcome, Plan, Seen};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::piped::Piped;
use millrace_test_kit::wait::until;
use millrace_test_kit::{ports, program};
use rustix::process::Signal;
use serde::Deserialize;

const TOPIC: &str = "topic/default/events";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 4}
";
const PARTITIONS: usize = 4;
/// The tool itself turns retries off.
const PRODUCER_SETTINGS: &str = "
enable.idempotence=true
retries=2147483647
delivery.timeout.ms=300000
compression.type=lz4
linger.ms=20
";
/// Number of records of each partition that show that it works.
const PROGRESS: u64 = 50;
/// Time limit for one step, on a busy machine.
const LIMIT: Duration = Duration::from_secs(180);

/// A line of either tool.
#[derive(Deserialize)]
#[serde(tag = "name", rename_all = "snake_case")]
enum Event {
    ProducerSendSuccess(Placed),
    ProducerSendError {
        message: Option<String>,
    },
    RecordData(Placed),
    PartitionsAssigned,
    PartitionsRevoked,
    /// The producer's last line.
    ToolData,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Placed {
    value: String,
    partition: u32,
    offset: u64,
}

/// What the tools have said so far.
#[derive(Default)]
struct Heard {
    ledger: Ledger,
    read: [u64; PARTITIONS],
    assignments: usize,
    faults: Vec<String>,
    /// True once the producer has reported all results.
    has_ended: bool,
}

#[derive(Clone, Default)]
struct Hearing(Arc<Mutex<Heard>>);

impl Heard {
    fn note(&mut self, line: &str) -> Result<()> {
        // The tools also log to stdout.
        match serde_json::from_str(line).unwrap_or(Event::Other) {
            Event::ProducerSendSuccess(record) => {
                let (id, lane) = (record.value.parse()?, record.partition.to_string());
                let once = Plan::once(TOPIC);
                self.ledger.sending(id, Plan { lane, ..once });
                self.ledger.published_as(id, Outcome::Acknowledged);
                self.ledger.expect_at(id, (record.partition, record.offset));
            }
            Event::RecordData(record) => {
                let seen = Seen {
                    at: (record.partition, record.offset),
                    id: record.value.parse().ok(),
                    attempts: 0,
                    acquired: 1,
                    death: None,
                };
                self.ledger.seen(TOPIC, seen);
                let read = &mut self.read[record.partition as usize];
                ensure!(record.offset == *read, "want offset {read}");
                *read += 1;
            }
            Event::ProducerSendError { message } => anyhow::bail!("a send failed: {message:?}"),
            Event::PartitionsAssigned => self.assignments += 1,
            Event::PartitionsRevoked => anyhow::bail!("the group rebalances"),
            Event::ToolData => self.has_ended = true,
            Event::Other => {}
        }
        Ok(())
    }
}

impl Hearing {
    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn start(&self, line: &str) -> Result<Piped> {
        let hearing = self.clone();
        Piped::start(tool(line).await?, move |line| {
            let (mut heard, line) = (hearing.heard(), line.unwrap_or_default());
            if let Err(error) = heard.note(&line) {
                heard.faults.push(format!("{error}: {line}"));
            }
        })
    }

    async fn until(&self, what: &str, holds: impl Fn(&Heard) -> bool) -> Result<()> {
        until(what, LIMIT, async || {
            let heard = self.heard();
            ensure!(heard.faults.is_empty(), "{:#?}", heard.faults.first());
            Ok(holds(&heard).then_some(()))
        })
        .await
    }

    async fn goes_on(&self) -> Result<()> {
        let wanted = self.heard().read.map(|read| read + PROGRESS);
        let has_read = |heard: &Heard| heard.read.iter().zip(wanted).all(|(is, at)| *is >= at);
        self.until("records in each partition", has_read).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn java_loses_nothing_over_a_rolling_restart_and_a_killed_leader() -> Result<()> {
    restart_under_load("classic").await
}

#[tokio::test(flavor = "multi_thread")]
async fn java_loses_nothing_in_a_group_that_the_broker_assigns() -> Result<()> {
    restart_under_load("consumer").await
}

async fn restart_under_load(protocol: &str) -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    let mut brokers = Vec::new();
    for node in 0..nodes.len() {
        brokers.push(ports::free()?.to_string());
        nodes.disk(node).set(["--kafka-listen", &brokers[node]]);
    }
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, TOPIC).await?;
    }
    let settings = nodes.disk(0).file("producer.properties");
    fs::write(&settings, PRODUCER_SETTINGS)?;
    let common = format!("--bootstrap-server {} --topic events", brokers.join(","));
    let hearing = Hearing::default();
    let consumer = format!(
        "VerifiableConsumer {common} --group-id readers --group-protocol {protocol} --verbose"
    );
    let _consumer = hearing.start(&consumer).await?;
    let producer = format!(
        "VerifiableProducer {common} --throughput 200 --repeating-keys 64 --command-config {}",
        settings.display()
    );
    let producer = hearing.start(&producer).await?;
    hearing.goes_on().await?;
    // A consumer may first be told of no partitions, while its metadata is on its way.
    let assignments = hearing.heard().assignments;

    for node in 0..nodes.len() {
        nodes.stop(node).await?;
        nodes.start(node).await?;
        nodes.whole().await?;
        hearing.goes_on().await?;
    }
    nodes.kill(nodes.leader_of(TOPIC).await?);
    hearing.goes_on().await?;

    let describe = format!(
        "consumer.group.ConsumerGroupCommand --bootstrap-server {} --describe --group readers \
         --members --verbose",
        brokers.join(",")
    );
    let shown = program::run(tool(&describe).await?, "").await?;
    let has_all = shown.lines.iter().any(|it| it.contains("events:0,1,2,3"));
    ensure!(has_all, "{}\n{}", shown.lines.join("\n"), shown.stderr);

    producer.signal(Signal::TERM)?;
    let has_all = |heard: &Heard| {
        let acknowledged = heard.ledger.acknowledged() as u64;
        heard.has_ended && heard.read.iter().sum::<u64>() >= acknowledged
    };
    hearing.until("the last record", has_all).await?;
    let heard = hearing.heard();
    println!("{}", heard.ledger.verdict().good()?.line());
    ensure!(
        heard.assignments == assignments,
        "{} assignments",
        heard.assignments
    );
    nodes.all_run()
}
