//! The run with several nodes: under load, one node after the other is killed, frozen, cut off,
//! wiped or slowed down. At the end, all queues are emptied and the ledger is checked.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use millrace_client::{Client, ConsumerOptions, Message, PublisherOptions};
use millrace_test_kit::chance::Chance;
use millrace_test_kit::ledger::Verdict;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::fault::{Blow, Fault};
use crate::gaps::{Beats, Gaps};
use crate::history::{self, History};
use crate::load::Books;
use crate::patterns::{self, Patterns};
use crate::rounds::{self, ROUND_MESSAGES};
use crate::versions::{self, Versions};

/// Queues and topics, in addition to those of the run with one node.
const TOPOLOGY: &str = include_str!("nodes.yaml");
/// The topic for the linearizability check.
const LOG: &str = "topic/default/log";
/// The queue by which outages are measured.
const PULSE: &str = "queue/default/pulse";
/// Upper bound for the time under load before each fault.
const CALM_MS_MAX: u64 = 900;
/// Time limit after a fault until messages go through again.
const BACK_LIMIT: Duration = Duration::from_secs(60);
/// Duration of a sync on a slow disk: much longer than usual, and shorter than an election.
const SLOW_SYNC: Duration = Duration::from_millis(300);
/// Error reason of a broker with a full disk, and the pause before the next attempt.
const DISK_FULL: &str = "DISK_FULL";
const FULL_PAUSE: Duration = Duration::from_millis(50);
/// The limits are small, so that checkpoints are written and snapshots are needed.
const OPTIONS: [[&str; 2]; 2] = [["--journal-file-size", "1Mi"], ["--memory-limit", "16Mi"]];

/// Options of a run.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Number of nodes: 3 or 5.
    pub nodes: usize,
    /// Number of faults.
    pub rounds: u32,
    /// Kinds of faults.
    pub faults: Vec<Fault>,
    /// Which nodes are hit.
    pub whom: Whom,
    /// Seed that repeats the choices of a run.
    pub seed: u64,
    /// Binary with which all nodes begin. They are replaced by the binary under test one by one.
    pub other: Option<PathBuf>,
}

/// Which nodes are hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// The leader and another node in turn.
    InTurn,
    /// Always the leader.
    Leader,
}

/// Outages after one kind of fault on the leader.
#[derive(Clone, Debug, Default)]
pub struct Waits {
    /// Outages for a publisher.
    pub published: Gaps,
    /// Outages for a consumer.
    pub consumed: Gaps,
}

impl Waits {
    fn add(&mut self, (published, consumed): (&Beats, &Beats), since: Instant) {
        self.published.add(published.gap_after(since));
        self.consumed.add(consumed.gap_after(since));
    }
}

/// Result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// Result of the ledger.
    pub verdict: Verdict,
    /// Output of the linearizability checker.
    pub history: Result<String>,
    /// Outages by kind of fault.
    pub waits: BTreeMap<Fault, Waits>,
}

/// Runs the faults under load and checks the result.
///
/// # Errors
/// When a node does not start, or the queues are not empty in time.
pub async fn run(options: ClusterOptions) -> Result<Outcome> {
    let mut chance = Chance::new(options.seed);
    let versions = Versions::new(options.other.clone(), options.nodes, options.rounds).await?;
    let mut nodes = form(&options, &versions).await?;
    let clients = clients(&nodes)?;
    let books = Books::new(rounds::ledger());
    let budget = Arc::new(Semaphore::new(0));
    let (stop, stopped) = watch::channel(false);
    // Stop the tasks first that never rest: otherwise the queues would never be empty.
    let (hush, hushed) = watch::channel(false);
    let mut publishers = rounds::publishers(&clients, &books, &budget);
    let mut consumers = rounds::consumers(&clients, &books, &stopped);
    let patterns = versions
        .have_patterns()
        .then(|| Patterns::start(&clients, "default", &books));
    let history = History::default();
    let (published, consumed) = (Beats::default(), Beats::default());
    let mut others = pulse(&clients, (&published, &hushed), (&consumed, &stopped));
    others.spawn(record(clients.clone(), history.clone(), hushed));

    let mut waits: BTreeMap<Fault, Waits> = BTreeMap::new();
    for round in 1..=options.rounds {
        patterns.iter().for_each(Patterns::begin_round);
        let load = ROUND_MESSAGES * publishers.len();
        budget.add_permits(load);
        // An upgrade takes time. Allow more messages, so that there is still load afterwards.
        budget.add_permits(load * versions.advance(&mut nodes, round).await?);
        let calm = Duration::from_millis(chance.below(CALM_MS_MAX));
        tokio::time::sleep(calm).await; // polls: this is when the node is hit
        let blow = choose(&mut chance, round, &options);
        let acknowledged = books.open().acknowledged();
        let leader = nodes.leader_of(PULSE).await?;
        let victim = victim(&mut chance, blow, leader, nodes.len());
        let start = Instant::now();
        let hit = strike(&mut nodes, victim, blow).await;
        hit.with_context(|| format!("round {round}: node {victim} {blow}"))?;
        if let Some(ended) = others.try_join_next() {
            ended?.context("one of those who publish and read ended")?;
        }
        let back = back((&published, &consumed), Instant::now()).await;
        back.with_context(|| format!("round {round}: node {victim} {blow}"))?;
        if blow.hits_leader {
            let waits = waits.entry(blow.fault).or_default();
            waits.add((&published, &consumed), start);
        }
        let news = books.open().acknowledged() - acknowledged;
        let role = ["follower", "leader"][usize::from(victim == leader)];
        println!("round {round}: node {victim} ({role}) {blow}, {news} more acknowledged");
    }
    budget.close();
    hush.send(true)?;
    rounds::finished(&mut publishers).await?;
    if let Some(patterns) = patterns {
        patterns.finish(&clients[0]).await?;
    }
    rounds::drained(&clients[0]).await?;
    stop.send(true)?;
    rounds::finished(&mut consumers).await?;
    rounds::finished(&mut others).await?;
    rounds::replay(&clients[0], &books).await?;
    end(&mut nodes).await?;
    let verdict = books.open().verdict();
    Ok(Outcome {
        verdict,
        history: tokio::task::spawn_blocking(move || history.check()).await?,
        waits,
    })
}

/// Starts a cluster and waits until every node knows the declared queues and topics.
async fn form(options: &ClusterOptions, versions: &Versions) -> Result<Nodes> {
    let mut topology = format!("{}---\n{TOPOLOGY}", rounds::TOPOLOGY);
    if versions.have_patterns() {
        topology = format!("{topology}---\n{}", patterns::TOPOLOGY);
    }
    let mut nodes = Nodes::new(options.nodes, &topology, &OPTIONS).await?;
    let needs_volume = |fault: &Fault| matches!(fault, Fault::Slow | Fault::Full);
    if options.faults.iter().any(needs_volume) {
        nodes.mount()?;
    }
    versions.begin(&mut nodes);
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, PULSE).await?;
    }
    Ok(nodes)
}

/// Publishes to the log and reads it until `hushed` changes, and records the history of that.
async fn record(
    clients: Vec<Client>,
    history: History,
    hushed: watch::Receiver<bool>,
) -> Result<()> {
    history::record(&clients, LOG, &history, &hushed).await
}

/// Stops the nodes, once all of them have the same feature level.
async fn end(nodes: &mut Nodes) -> Result<()> {
    let level = versions::arrived(nodes).await?;
    println!("the cluster and all nodes have come to feature level {level}");
    nodes.stop_all().await?;
    Ok(())
}

/// Chooses the fault of a round.
fn choose(chance: &mut Chance, round: u32, options: &ClusterOptions) -> Blow {
    let blow = Blow::choose(chance, round, &options.faults, options.nodes);
    match options.whom {
        Whom::Leader => blow.on_leader(),
        Whom::InTurn => blow,
    }
}

/// Chooses the node that is hit: the leader, or one of the others.
fn victim(chance: &mut Chance, blow: Blow, leader: usize, nodes: usize) -> usize {
    if blow.hits_leader {
        return leader;
    }
    let step = usize::try_from(chance.below(nodes as u64 - 1)).unwrap_or(0);
    (leader + 1 + step) % nodes
}

/// Creates a client for each node, which connects to that node first.
fn clients(nodes: &Nodes) -> Result<Vec<Client>> {
    (0..nodes.len()).map(|node| nodes.client(node)).collect()
}

/// Hits a node with a fault and lets it recover.
async fn strike(nodes: &mut Nodes, victim: usize, blow: Blow) -> Result<()> {
    match blow.fault {
        Fault::Kill => {
            nodes.kill(victim);
            tokio::time::sleep(blow.lasts).await; // polls: so long it is away
            nodes.start(victim).await
        }
        Fault::Stop => {
            nodes.stop(victim).await?;
            tokio::time::sleep(blow.lasts).await; // polls: so long it is away
            nodes.start(victim).await
        }
        Fault::Wipe => {
            nodes.kill(victim);
            nodes.wipe(victim)?;
            tokio::time::sleep(blow.lasts).await; // polls: so long it is away
            nodes.start(victim).await?;
            nodes.caught_up(victim).await?;
            nodes.whole().await
        }
        Fault::Restore => restore(nodes, victim, blow).await,
        Fault::Clone => nodes.refuses_a_copy_of(victim).await,
        Fault::Swap => {
            let other = (victim + 1) % nodes.len();
            nodes.kill(victim);
            nodes.kill(other);
            nodes.swap(victim, other)?;
            tokio::time::sleep(blow.lasts).await; // polls: both nodes are down for this time
            nodes.start_some(&[victim, other]).await?;
            nodes.whole().await
        }
        Fault::Readdress => readdress(nodes, victim, blow).await,
        Fault::Pause => {
            nodes.pause(victim)?;
            tokio::time::sleep(blow.lasts).await; // polls: so long it stands still
            nodes.resume(victim)
        }
        Fault::Cut => {
            for (from, to) in blow.blocked_links(victim, nodes.len()) {
                nodes.wires().cut(from, to);
            }
            tokio::time::sleep(blow.lasts).await; // polls: so long it is cut off
            nodes.wires().heal();
            Ok(())
        }
        Fault::Slow => {
            nodes.slow_down(victim, SLOW_SYNC)?;
            tokio::time::sleep(blow.lasts).await; // polls: so long its disk is slow
            nodes.slow_down(victim, Duration::ZERO)
        }
        Fault::Full => {
            nodes.volume(victim)?.fill();
            tokio::time::sleep(blow.lasts).await; // polls: so long it is full
            nodes.volume(victim)?.free();
            nodes.all_run()
        }
        Fault::Transfer => nodes.transfer(victim, PULSE).await,
    }
}

/// Replaces a node's disk by an earlier copy.
async fn restore(nodes: &mut Nodes, victim: usize, blow: Blow) -> Result<()> {
    let copy = nodes.copy(victim)?;
    tokio::time::sleep(blow.lasts).await; // polls: the copy lacks the messages of this time
    if blow.lasts.as_millis().is_multiple_of(2) {
        nodes.stop(victim).await?;
    } else {
        nodes.kill(victim);
    }
    nodes.restore(victim, &copy)?;
    nodes.start(victim).await?;
    nodes.caught_up(victim).await?;
    nodes.whole().await
}

/// Gives new addresses to one node, or to all of them at once.
async fn readdress(nodes: &mut Nodes, victim: usize, blow: Blow) -> Result<()> {
    let all: Vec<usize> = (0..nodes.len()).collect();
    let moved = if blow.hits_leader {
        &all[..]
    } else {
        &all[victim..=victim]
    };
    for node in moved {
        nodes.stop(*node).await?;
    }
    nodes.readdress(moved).await?;
    nodes.start_some(moved).await?;
    nodes.whole().await
}

/// Waits until messages go through again.
async fn back((published, consumed): (&Beats, &Beats), since: Instant) -> Result<()> {
    for (beats, what) in [(published, "published"), (consumed, "consumed")] {
        let what = format!("something to be {what}");
        let look = async || Ok(beats.since(since).then_some(()));
        until(&what, BACK_LIMIT, look).await?;
    }
    Ok(())
}

/// Sends one message after the other through a queue of its own, and records each publish and each
/// delivery.
fn pulse(
    clients: &[Client],
    (published, hushed): (&Beats, &watch::Receiver<bool>),
    (consumed, stopped): (&Beats, &watch::Receiver<bool>),
) -> JoinSet<Result<()>> {
    let mut tasks = JoinSet::new();
    let publisher = clients[0].publisher(
        PULSE,
        PublisherOptions {
            retry_unknown: true,
            give_up_after: None,
            ..PublisherOptions::default()
        },
    );
    let (beats, stop) = (published.clone(), hushed.clone());
    tasks.spawn(async move {
        while !*stop.borrow() {
            match publisher.publish(Message::default()).await {
                Ok(_) => beats.beat(),
                // The test itself frees the disk, so this is not an outage of the cluster.
                Err(error) if error.reason == DISK_FULL => {
                    tokio::time::sleep(FULL_PAUSE).await; // polls: for room
                }
                Err(error) => return Err(error.into()),
            }
        }
        drop(publisher);
        Ok(())
    });
    let mut consumer = clients[clients.len() - 1].consumer(PULSE, ConsumerOptions::default());
    let (beats, mut stop) = (consumed.clone(), stopped.clone());
    tasks.spawn(async move {
        loop {
            let delivery = tokio::select! {
                delivery = consumer.next() => delivery,
                stopped = stop.wait_for(|stop| *stop) => stopped.map(|_| None)?,
            };
            let Some(delivery) = delivery else {
                break;
            };
            beats.beat();
            // A message that was not settled is delivered again.
            delivery?.accept().await.ok();
        }
        Ok(())
    });
    tasks
}
