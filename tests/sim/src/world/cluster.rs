//! The parts of a world with several nodes: founding the cluster, delivering messages between the
//! nodes, and faults between them.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use millrace_replica::Lane;
use millrace_storage::DataDir;
use millrace_types::{Founder, Founding, FoundingDraft, Wall};

use super::life::DATA_DIR;
use super::{EndOfRun, World, joining};
use crate::client::Client;
use crate::disk::SimDisk;
use crate::event::{Event, ShardFigures};
use crate::network::{Link, Packet};
use crate::plan::{Between, Cut, FounderStart, Loss, NodeChoice};

/// Number of replicas of a data shard.
pub(super) const REPLICATION: u32 = 3;
/// Number of checks until a cluster without faults must have settled. Elections take a few seconds.
const SETTLE_LOOKS_MAX: u32 = 120;
/// Time between two checks.
const SETTLE_LOOK_MS: u64 = 500;

impl NodeChoice {
    /// The node that is meant at the moment.
    pub(super) fn resolve(self, world: &World<'_>) -> usize {
        let count = world.nodes.len();
        match self {
            Self::Node(node) => node % count,
            Self::LeaderOf(shard) => {
                let shard = shard % (world.plan.node.shards + 1);
                world.net.leader(shard).unwrap_or(0)
            }
            Self::LeaderOfObject(object) => {
                let shard = world.shard_of_object(object);
                world.net.leader(shard).unwrap_or(0)
            }
            Self::FormerLeaderOfObject(object) => {
                let shard = world.shard_of_object(object);
                let former = world.net.former_leader(shard);
                former.or_else(|| world.net.leader(shard)).unwrap_or(0)
            }
        }
    }
}

impl World<'_> {
    /// Starts every node for the first time. Several nodes found a cluster.
    pub(super) fn found(&mut self) -> Result<(), EndOfRun> {
        if !self.is_alone() {
            let founding = self.founding().map_err(|error| {
                self.violated(
                    "founding",
                    format!("a cluster cannot be founded: {error:#}"),
                )
            })?;
            self.founding = Some(founding);
        }
        let found = self.plan.cluster.found.iter().copied();
        let mut found: Vec<(usize, FounderStart)> = found.enumerate().collect();
        found.sort_by_key(|(_, found)| found.after_ms);
        for (node, found) in found {
            let late = found.after_ms.saturating_sub(self.time.millis());
            if late > 0 {
                self.wait(late)?;
            }
            if let Some(operations) = found.dies_after {
                let machine = &mut self.nodes[node];
                machine.loss = Loss::Some(operations);
                let carried_out = operations.is_multiple_of(2);
                machine.medium.end_after(operations, carried_out);
            }
            self.start(node)?;
        }
        self.wait_caught_up()
    }

    /// The shard of a queue, or of the first partition of a topic.
    pub(super) fn shard_of_object(&self, object: usize) -> u32 {
        let client = self.clients().next();
        let shard = client.and_then(|client| client.shard(&client.address(object), 0));
        shard.unwrap_or_default()
    }

    /// Creates the ids of all nodes and the founding record.
    fn founding(&mut self) -> anyhow::Result<Founding> {
        let (mut founders, mut ids) = (Vec::new(), Vec::new());
        for node in 0..self.nodes.len() {
            let disk = SimDisk::new(&self.nodes[node].medium);
            let random = Mutex::new(self.random.fork());
            let random = move || {
                let mut random = random.lock().map_err(|_| io::Error::other("poisoned"))?;
                Ok(random.bits())
            };
            let dir = DataDir::open(Arc::new(disk), Path::new(DATA_DIR), Arc::new(random))?;
            ids.push(dir.node());
            founders.push(Founder {
                node: dir.node(),
                peer: joining::address(node),
            });
        }
        self.net.know(ids);
        let draft = FoundingDraft {
            cluster_id: self.name.unwrap_or("sim").into(),
            shards: self.plan.node.shards,
            replication: REPLICATION,
            founders,
        };
        Ok(Founding::try_from(draft)?)
    }

    /// Delivers the messages that have arrived.
    pub(super) fn deliver(&mut self, now: Duration) {
        while let Some(packet) = self.net.arrived(now) {
            self.overhear(&packet);
            self.take(packet);
        }
    }

    fn take(&self, packet: Packet) {
        let to = match &packet {
            Packet::Messages(link, ..) | Packet::Question(link, ..) => link.to,
            Packet::Unreachable(link, _) => link.from,
            Packet::Answer(..) => 0,
        };
        let is_outside = self.nodes[to].is_old.load(Ordering::Relaxed);
        let client = self.client(to).filter(|_| !is_outside).cloned();
        match (packet, client) {
            (Packet::Answer(to, answer), _) => {
                // The caller may have stopped waiting.
                to.send(answer).ok();
            }
            (packet, None) => self.net.nobody(packet),
            (Packet::Messages(Link { from, .. }, lane, messages), Some(client)) => {
                let wall = Wall::from_millis(self.nodes[from].clock.wall_millis());
                if let Some(from) = self.net.id(from) {
                    client.broker.heard_clock(from, wall);
                    let broker = client.broker.clone();
                    client.run(async move { broker.received(from, lane, messages).await });
                }
            }
            (Packet::Question(Link { from, .. }, request, back), Some(client)) => {
                if let Some(from) = self.net.id(from) {
                    let broker = client.broker.clone();
                    client.run(async move { back.send(broker.answer(from, request).await) });
                }
            }
            (Packet::Unreachable(Link { to, .. }, lane), Some(client)) => {
                if let Some(to) = self.net.id(to) {
                    client.broker.unreachable(to, lane);
                    if lane == Lane::Votes {
                        client.broker.disconnected(to);
                    }
                }
            }
        }
    }

    /// Starts the nodes whose downtime is over.
    pub(super) fn start_due_nodes(&mut self, now: Duration) -> Result<(), EndOfRun> {
        for node in 0..self.nodes.len() {
            if self.nodes[node]
                .down_until
                .is_some_and(|until| until <= now)
            {
                self.start(node)?;
            }
        }
        Ok(())
    }

    /// Freezes a process for a while.
    pub(super) fn pause(&mut self, node: usize, millis: u64) {
        let until = self.time.now() + Duration::from_millis(millis);
        self.nodes[node].pause(until);
        self.report.faults += 1;
        let what = format!("node {node} stands still for {millis} ms");
        self.state.watch.tell(&Event::Trouble { what });
    }

    /// Blocks some links of the network.
    pub(super) fn cut(&mut self, cut: &Cut) {
        let between = match cut.between {
            Between::Around(who) => Between::Around(NodeChoice::Node(who.resolve(self))),
            between => between,
        };
        let cut = Cut { between, ..*cut };
        self.net.cut(&cut);
        self.report.faults += 1;
        let what = format!("{cut:?}");
        self.state.watch.tell(&Event::Trouble { what });
    }

    /// Waits until every shard has a leader and all its replicas have caught up. Without faults,
    /// this must be soon.
    pub(super) fn wait_caught_up(&mut self) -> Result<(), EndOfRun> {
        if self.is_alone() {
            return Ok(());
        }
        let mut unsettled = String::new();
        for _ in 0..SETTLE_LOOKS_MAX {
            self.clients().for_each(Client::look);
            let standing = self.ask_standing();
            self.wait(SETTLE_LOOK_MS)?;
            self.stop_at_violation()?;
            match self
                .unsettled()
                .or_else(|| self.describe_unsettled(&standing))
            {
                None => return Ok(()),
                Some(what) => unsettled = what,
            }
        }
        Err(self.violated("replication", unsettled))
    }

    /// Describes what has not settled yet, according to the last figures; `None` if everything has.
    fn unsettled(&self) -> Option<String> {
        for shard in 0..=self.plan.node.shards {
            let replicas = self.state.watch.with(|state| {
                let figures = state.facts.figures.iter();
                let replicas = figures.filter(|((_, of), _)| *of == shard);
                replicas
                    .map(|((node, _), figures)| (*node, figures.clone()))
                    .collect()
            });
            let replicas: Vec<(usize, ShardFigures)> = replicas;
            let reach = |figures: &ShardFigures| (figures.term, figures.applied, figures.last);
            let first = replicas.first().map(|(_, figures)| reach(figures));
            let alike = replicas
                .iter()
                .all(|(_, figures)| Some(reach(figures)) == first);
            let done = first.is_some_and(|(_, applied, last)| applied == last);
            let led = self.net.leader(shard).is_some();
            if !alike || !done || !led {
                return Some(format!(
                    "shard {shard} is not the same everywhere: {}",
                    brief(&replicas)
                ));
            }
        }
        None
    }

    /// Ends all downtimes and network faults.
    pub(super) fn heal(&mut self) -> Result<(), EndOfRun> {
        self.net.calm();
        for node in 0..self.nodes.len() {
            self.nodes[node].go_on();
            if self.nodes[node].life.is_none() {
                self.start(node)?;
            }
        }
        self.wait_joined()
    }
}

/// The replicas of a shard with their nodes, as text.
fn brief(replicas: &[(usize, ShardFigures)]) -> String {
    let one = |(node, figures): &(usize, ShardFigures)| {
        let ShardFigures {
            term,
            applied,
            committed,
            last,
            ..
        } = figures;
        format!("node {node} term {term} applied {applied} committed {committed} last {last}")
    };
    replicas.iter().map(one).collect::<Vec<_>>().join(", ")
}
