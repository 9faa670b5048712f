//! Workers pass numbers from a topic through two queues into a topic, while they and the brokers
//! are killed.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::StreamExt as _;
use futures::future::join;
use millrace_client::{
    Client, ConsumerOptions, GroupOptions, HandlerError, Position, ReadOptions, StoredMessage,
};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait;
use tokio::sync::oneshot;

use crate::given;

const INPUT: &str = "topic/default/input";
const FIRST: &str = "queue/default/first";
const SECOND: &str = "queue/default/second";
const OUTPUT: &str = "topic/default/output";
pub(crate) const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: input}
spec: {partitions: 16}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: output}
spec: {partitions: 1}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: first}
spec: {delivery: {ackDeadline: 3s, maxDeliveries: 100, backoff: {initial: 10ms, max: 10ms}}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: second}
spec: {delivery: {ackDeadline: 3s, maxDeliveries: 100, backoff: {initial: 10ms, max: 10ms}}}
";
/// Time limit for the next result.
const STANDSTILL_MAX: Duration = Duration::from_secs(90);

/// Starts workers in a runtime of their own. Dropping the result ends all its tasks and closes its
/// connections at once, as a kill does.
fn start_workers(nodes: &Nodes, first: usize) -> Result<oneshot::Sender<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let client = {
        let _inside = runtime.enter();
        nodes.client(first)?
    };
    let (alive, killed) = oneshot::channel();
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = killed => {}
                _ = join(read_topic(&client), consume_queues(&client)) => {}
            }
        });
    });
    Ok(alive)
}

async fn read_topic(client: &Client) {
    let handler = |input: Arc<StoredMessage>| {
        let (client, result) = (
            client.clone(),
            given::message(input.message.payload.clone()),
        );
        async move {
            client
                .commit()
                .advance(&input)
                .publish(FIRST, result)
                .send()
                .await?;
            Ok::<(), HandlerError>(())
        }
    };
    let options = GroupOptions {
        concurrency: 16,
        attempts_max: 0,
        session_timeout: Duration::from_secs(6),
        ..GroupOptions::default()
    };
    let reading = client.read_group(INPUT, "chain", handler, options, pending::<()>());
    reading.await.expect("the reader goes on");
}

/// Each commit takes what both queues have delivered, so it has inputs in two shards.
async fn consume_queues(client: &Client) {
    let [first, second] = [(FIRST, SECOND), (SECOND, OUTPUT)].map(|(from, to)| {
        let consumer = client.consumer(from, ConsumerOptions::default());
        consumer.map(move |it| (it.expect("the consumer goes on"), to))
    });
    let mut batches = futures::stream::select(first, second).ready_chunks(200);
    while let Some(batch) = batches.next().await {
        let mut commit = client.commit();
        for (input, to) in &batch {
            commit
                .accept(input)
                .publish(*to, given::message(input.message.payload.clone()));
        }
        // After a failure, the messages come again when their leases have ended.
        drop(commit.send().await);
    }
}

const fn earliest(messages_max: u32) -> ReadOptions {
    ReadOptions {
        partition: 0,
        from: Position::Earliest,
        messages_max,
        bytes_max: 0,
    }
}

async fn await_results(client: &Client, count: u64) -> Result<()> {
    let mut seen = 0;
    while seen < count {
        let more = async || {
            let read = client.reader(OUTPUT).read(earliest(1)).await;
            Ok(read
                .ok()
                .map(|it| it.available.end)
                .filter(|end| *end > seen))
        };
        seen = wait::until(&format!("result {seen}"), STANDSTILL_MAX, more).await?;
    }
    Ok(())
}

/// Runs until there are `count` results. Each round kills the workers and a leader.
pub(crate) async fn run(nodes: &mut Nodes, count: u64, kills: u64) -> Result<()> {
    ensure!(nodes.shard_of(FIRST).await? != nodes.shard_of(SECOND).await?);
    let (client, mut workers) = (nodes.client(0)?, start_workers(nodes, 0)?);
    for (round, object) in (1..=kills).zip([FIRST, SECOND, OUTPUT].into_iter().cycle()) {
        let victim = nodes.leader_of(object).await?;
        await_results(&client, count * round / (kills + 2)).await?;
        nodes.kill(victim);
        nodes.start(victim).await?;
        nodes.whole().await?;
        await_results(&client, count * (2 * round + 1) / (2 * kills + 4)).await?;
        drop(workers);
        workers = start_workers(nodes, victim)?;
    }
    await_results(&client, count).await?;
    drop(workers);
    nodes.all_run()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_result_appears_once_although_a_broker_and_the_workers_are_killed() -> Result<()> {
    const COUNT: u64 = 200;
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    nodes.start_all().await?;
    nodes.whole().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, SECOND).await?;
    }
    let client = nodes.client(0)?;
    let mut inputs = client.commit();
    for number in 0..COUNT {
        let mut input = given::message(number.to_string());
        input.key = number.to_string();
        inputs.publish(INPUT, input);
    }
    inputs.send().await?;

    run(&mut nodes, COUNT, 1).await?;

    let read = async || Ok(client.reader(OUTPUT).read(earliest(10_000)).await.ok());
    let mut results = Vec::new();
    for result in wait::until("the results", given::SOON, read)
        .await?
        .messages
    {
        results.push(str::from_utf8(&result.message.payload)?.parse::<u64>()?);
    }
    results.sort_unstable();
    assert_eq!(results, Vec::from_iter(0..COUNT));
    Ok(())
}
