//! Clients for Amazon SQS that know one address, as that of a Service, with three brokers behind
//! it.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Ack, Durability};
use millrace_test_kit::ledger::{Copies, Ending, Ledger, Plan, Seen};
use millrace_test_kit::nodes::Nodes;
use serde::Deserialize;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};

use crate::sqs;
use crate::sqs_clients::script;

const QUEUE: &str = "queue/default/steps";
/// After its lease, a message that a client took along is there again.
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: steps}
spec:
  ordering: Key
  delivery: {ackDeadline: 10s, backoff: {initial: 0s, max: 0s}}
";
const MESSAGES: u64 = 300;
/// The leader is killed after this many acknowledgements.
const KILL_AFTER: usize = 100;

/// What the clients tell, one line each.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Event {
    Sent {
        sent: u64,
    },
    Seen {
        seen: u64,
        offset: u64,
        acquired: u32,
    },
    Deleted {
        deleted: u64,
        offset: u64,
        acquired: u32,
    },
}

/// Passes each connection to the next broker that accepts it.
async fn balance(listener: TcpListener, brokers: watch::Receiver<Vec<SocketAddr>>) -> Result<()> {
    let mut connections = JoinSet::new();
    for number in 0.. {
        let (mut client, _) = listener.accept().await?;
        let mut brokers = brokers.borrow().clone();
        connections.spawn(async move {
            let next = number % brokers.len();
            brokers.rotate_left(next);
            for broker in brokers {
                if let Ok(mut broker) = TcpStream::connect(broker).await {
                    // The connection ends with an error when the broker is killed.
                    drop(copy_bidirectional(&mut client, &mut broker).await);
                    return;
                }
            }
        });
    }
    Ok(())
}

/// Starts the clients. The task ends with them.
fn run(mut clients: Command) -> Result<(mpsc::UnboundedReceiver<Event>, JoinHandle<Result<()>>)> {
    let mut clients = clients.stdout(Stdio::piped()).spawn()?;
    let lines = clients.stdout.take().context("stdout is piped")?;
    let (events, heard) = mpsc::unbounded_channel();
    let running = spawn_blocking(move || {
        for line in BufReader::new(lines).lines() {
            events.send(serde_json::from_str(&line?)?)?;
        }
        let status = clients.wait()?;
        ensure!(status.success(), "the clients ended with {status}");
        Ok(())
    });
    Ok((heard, running))
}

fn record(ledger: &mut Ledger, event: Event) {
    let delivery = |id, offset, acquired| Seen {
        at: (0, offset),
        id: Some(id),
        attempts: 0,
        acquired,
        death: None,
    };
    match event {
        Event::Sent { sent } => {
            let ack = Ack {
                partition: 0,
                offset: None,
                durability: Durability::MajoritySynced,
                replicas: 3,
                duplicate: false,
            };
            ledger.published(sent, &Ok(ack));
        }
        Event::Seen {
            seen,
            offset,
            acquired,
        } => ledger.seen(QUEUE, delivery(seen, offset, acquired)),
        Event::Deleted {
            deleted,
            offset,
            acquired,
        } => {
            let delivery = delivery(deleted, offset, acquired);
            ledger.settled(QUEUE, &delivery, Ending::Accept, &Ok(()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_no_message_of_sqs_clients() -> Result<()> {
    let python = sqs::python().await?;
    let mut nodes = Nodes::new(3, TOPOLOGY, &[["--sqs-listen", "127.0.0.1:0"]]).await?;
    nodes.start_all().await?;
    let mut brokers = Vec::new();
    for node in 0..nodes.len() {
        nodes.knows(node, QUEUE).await?;
        let address = nodes.broker(node)?.addresses().sqs;
        brokers.push(address.context("the port for SQS")?);
    }
    let (serving, watched) = watch::channel(brokers);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let service = tokio::spawn(balance(listener, watched));

    let mut ledger = Ledger::default();
    for id in 0..MESSAGES {
        let plan = Plan {
            places: vec![QUEUE.to_owned()],
            copies: Copies::One,
            lane: String::new(),
        };
        ledger.sending(id, plan);
    }
    let mut clients = Command::new(python);
    clients.env("AWS_EC2_METADATA_DISABLED", "true");
    clients.arg(script("sqs_ledger.py"));
    clients.args([url, MESSAGES.to_string()]);
    let (mut events, running) = run(clients)?;
    let mut is_killed = false;
    while let Some(event) = events.recv().await {
        record(&mut ledger, event);
        if ledger.acknowledged() >= KILL_AFTER && !is_killed {
            let leader = nodes.leader_of(QUEUE).await?;
            // Its port may soon be that of another process.
            let gone = nodes.broker(leader)?.addresses().sqs;
            serving.send_modify(|brokers| brokers.retain(|broker| Some(*broker) != gone));
            nodes.kill(leader);
            is_killed = true;
        }
    }
    running.await??;
    service.abort();
    let verdict = ledger.verdict();
    let (line, details) = (verdict.line(), verdict.details());
    ensure!(
        verdict.is_good() && verdict.acknowledged == MESSAGES,
        "{line}\n{details}"
    );
    nodes.stop_all().await
}
