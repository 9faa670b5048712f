//! Kafka's transactions on three brokers that fail in turn. Each client writes and reads, a native
//! client reads too, and `history` judges what they report. The long run is in `kafka_clients`.

mod history;

use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Position, ReadOptions};
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::piped::Piped;
use millrace_test_kit::wait::until;
use millrace_test_kit::{ports, program};

use crate::kafka_clients::python;
use history::{Histories, PARTITIONS};

const TOPIC: &str = "topic/default/events";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 4}
";
const NATIVE: &str = "native";
/// Commits of each client that show that it works. Aborts and a new producer lie between them.
const PROGRESS: usize = 5;
/// Time limit for one step, on a busy machine.
const LIMIT: Duration = Duration::from_secs(180);

/// How a broker fails.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outage {
    Kill,
    Pause,
    Cut,
}

#[derive(Clone, Default)]
struct SharedHistories(Arc<Mutex<Histories>>);

#[tokio::test(flavor = "multi_thread")]
async fn transactions_of_python_are_atomic_when_a_broker_is_killed() -> Result<()> {
    check_histories(vec![librdkafka().await?], &[(Outage::Kill, 0)]).await
}

pub(crate) async fn librdkafka() -> Result<(&'static str, Command)> {
    let program = python(Environment::Kafka, "kafka_history.py").await?;
    Ok(("librdkafka", program))
}

/// The clients have to go on during each outage. Its number counts the nodes from the first leader
/// of the topic on.
pub(crate) async fn check_histories(
    clients: Vec<(&'static str, Command)>,
    outages: &[(Outage, usize)],
) -> Result<()> {
    let (mut nodes, brokers) = cluster().await?;
    let (shared, mut running) = (SharedHistories::default(), Vec::new());
    for (name, mut command) in clients {
        command.args([&brokers, name]);
        let shared = shared.clone();
        shared.lock().add_writer(name);
        let hear = move |line: Option<String>| shared.lock().note(name, line.as_deref());
        running.push(Piped::start(command, hear)?);
    }
    shared.goes_on(&nodes, 0).await?;
    let first = nodes.leader_of(TOPIC).await?;
    for &(outage, number) in outages {
        let node = (first + number) % nodes.len();
        println!("{outage:?} of node {node}");
        match outage {
            Outage::Kill => nodes.kill(node),
            Outage::Pause => nodes.pause(node)?,
            Outage::Cut => nodes.isolate(node),
        }
        shared.goes_on(&nodes, (node + 1) % nodes.len()).await?;
        match outage {
            Outage::Kill => nodes.start(node).await?,
            Outage::Pause => nodes.resume(node)?,
            Outage::Cut => nodes.wires().heal(),
        }
        nodes.whole().await?;
    }
    for client in &running {
        client.input().tell(&"stop".into());
    }
    let stopped = shared.read_until(&nodes, 0, Histories::has_stopped);
    stopped.await.context("the writers stop")?;
    let list = format!("transactions -o json --server {}", nodes.broker(0)?.url());
    until("the end of all transactions", LIMIT, async || {
        let said = program::run(program::command(&list)?, "").await?;
        Ok((said.lines == ["[]"]).then_some(()))
    })
    .await?;
    let ended = shared.read_until(&nodes, 0, Histories::has_same_positions);
    ended.await.context("all readers reach the end")?;
    println!("{}", shared.lock().judge()?);
    nodes.all_run()
}

/// Starts the nodes, and also returns the value for `bootstrap.servers`.
async fn cluster() -> Result<(Nodes, String)> {
    let (mut nodes, mut brokers) = (Nodes::new(3, TOPOLOGY, &[]).await?, Vec::new());
    for node in 0..nodes.len() {
        brokers.push(ports::free()?.to_string());
        nodes.disk(node).set(["--kafka-listen", &brokers[node]]);
    }
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, TOPIC).await?;
    }
    nodes.whole().await?;
    Ok((nodes, brokers.join(",")))
}

impl SharedHistories {
    fn lock(&self) -> MutexGuard<'_, Histories> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn goes_on(&self, nodes: &Nodes, healthy: usize) -> Result<()> {
        let before = self.lock().commits();
        let has_more = |all: &Histories| {
            let mut counts = all.commits().into_iter().zip(&before);
            counts.all(|(now, before)| now >= before + PROGRESS)
        };
        let read = self.read_until(nodes, healthy, has_more);
        let counts = || {
            format!(
                "commits went from {before:?} to {:?}",
                self.lock().commits()
            )
        };
        read.await.with_context(counts)
    }

    /// Reads natively, until that has reached the end of all partitions and a condition holds.
    async fn read_until(
        &self,
        nodes: &Nodes,
        node: usize,
        holds: impl Fn(&Histories) -> bool,
    ) -> Result<()> {
        let reader = nodes.broker(node)?.client()?.reader(TOPIC);
        until("the clients", LIMIT, async || {
            let mut at_end = 0;
            for partition in 0..PARTITIONS {
                let options = ReadOptions {
                    partition: partition.try_into()?,
                    from: Position::Offset(self.lock().of(NATIVE).positions[partition]),
                    messages_max: 1000,
                    bytes_max: 0,
                };
                // A partition has no leader for a moment in each outage.
                let Ok(answer) = reader.read(options).await else {
                    continue;
                };
                at_end += usize::from(answer.next == answer.available.end);
                let mut all = self.lock();
                all.of(NATIVE).positions[partition] = answer.next;
                for one in answer.messages {
                    let value = String::from_utf8_lossy(&one.message.payload).into_owned();
                    all.of(NATIVE).read[partition].push((one.offset, value));
                }
            }
            let all = self.lock();
            ensure!(all.faults.is_empty(), "{:?}", all.faults);
            Ok((at_end == PARTITIONS && holds(&all)).then_some(()))
        })
        .await
    }
}
