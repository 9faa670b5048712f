//! Tests a queue with `durability: Replicated`, whose publishers do not wait for disks, while
//! leaders are killed one after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_client::{
    Client, Durability, Message, Publisher, PublisherOptions, ReceiveOptions, Settle, Settlement,
};
use millrace_test_kit::ledger::{Ledger, Plan};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::numbered::{body, seen};
use millrace_test_kit::wait::until;
use tokio::sync::watch;

const QUEUE: &str = "queue/default/early";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: early}
spec: {durability: Replicated}
";
const MESSAGE_BYTES: usize = 200;
/// Number of leaders that are killed.
const KILLS: u32 = 4;
/// Number of acknowledged messages before each kill.
const ROUND_MESSAGES: u64 = 1_000;
/// Upper bound for messages without an outcome. This many are on their way to disks when a leader
/// is killed.
const PENDING_MAX: usize = 200;
/// Time limit for every step on a busy machine.
const SOON: Duration = Duration::from_secs(120);

/// Publishes numbered messages without a pause until `stop` changes. Returns their ledger, and how
/// many of them were acknowledged before their sync.
async fn publish(
    publisher: Publisher,
    heard: Arc<AtomicU64>,
    stop: watch::Receiver<bool>,
) -> Result<(Ledger, usize)> {
    let (mut ledger, mut pending) = (Ledger::default(), FuturesUnordered::new());
    let (mut next, mut early) = (0, 0);
    loop {
        while pending.len() < PENDING_MAX && !*stop.borrow() {
            let message = Message {
                payload: body(next, MESSAGE_BYTES).into(),
                ..Message::default()
            };
            ledger.sending(next, Plan::once(QUEUE));
            let sent = publisher.send(&message).await?;
            let number = next;
            pending.push(async move { (number, sent.await) });
            next += 1;
        }
        let Some((number, answer)) = pending.next().await else {
            return Ok((ledger, early));
        };
        ledger.published(number, &answer);
        let answer = answer.with_context(|| format!("message {number}"))?;
        early += usize::from(answer.durability == Durability::Replicated);
        heard.fetch_add(1, Ordering::Relaxed);
    }
}

/// Receives and accepts as many messages as were acknowledged; fewer if no more arrive.
async fn take(client: &Client, ledger: &mut Ledger) -> Result<()> {
    let mut left = ledger.acknowledged();
    while left > 0 {
        let options = ReceiveOptions {
            messages_max: 1_000,
            wait: Duration::from_secs(20),
            ..ReceiveOptions::default()
        };
        let received = client.receive(QUEUE, options).await?;
        if received.is_empty() {
            break;
        }
        left = left.saturating_sub(received.len());
        let mut settlements = Vec::new();
        for one in received {
            ledger.seen(QUEUE, seen(&one));
            let (tag, settle) = (one.tag, Settle::Accept);
            settlements.push(Settlement { tag, settle });
        }
        for answer in client.settle(QUEUE, &settlements).await? {
            answer?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_leaders_lose_nothing_that_a_majority_had_in_memory() -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, QUEUE).await?;
    }
    let client = nodes.client(0)?;
    let patient = |acknowledge| PublisherOptions {
        acknowledge,
        give_up_after: None,
        ..PublisherOptions::default()
    };
    let heard = Arc::new(AtomicU64::new(0));
    let (stop, stopped) = watch::channel(false);
    let publisher = client.publisher(QUEUE, patient(None));
    let load = tokio::spawn(publish(publisher, Arc::clone(&heard), stopped));

    for _ in 0..KILLS {
        let wanted = heard.load(Ordering::Relaxed) + ROUND_MESSAGES;
        until("messages to be acknowledged", SOON, async || {
            ensure!(!load.is_finished(), "a publish was refused");
            Ok((heard.load(Ordering::Relaxed) >= wanted).then_some(()))
        })
        .await?;
        let leader = nodes.leader_of(QUEUE).await?;
        nodes.kill(leader);
        nodes.start(leader).await?;
    }
    stop.send(true)?;
    let (mut ledger, early) = load.await??;

    let acknowledged = ledger.acknowledged();
    println!("{early} of {acknowledged} acknowledged before their sync");
    ensure!(
        early > acknowledged / 2,
        "the queue's class is not heard of"
    );
    take(&client, &mut ledger).await?;
    let verdict = ledger.verdict().good()?;
    ensure!(verdict.redelivered == 0, "{}", verdict.details());

    // A publisher that asks for synced messages gets this guarantee, and an offset.
    let synced = patient(Some(Durability::MajoritySynced));
    let message = Message::default();
    let ack = client.publisher(QUEUE, synced).publish(message).await?;
    ensure!(ack.durability == Durability::MajoritySynced && ack.offset.is_some());
    nodes.stop_all().await
}
