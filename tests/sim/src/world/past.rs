//! Disks that come back from old copies. The other nodes notice that, which is simulated: the node
//! is not connected until it has given up its votes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use millrace_node::Recovery;
use millrace_storage::Crash;
use millrace_types::{NodeId, ShardId, Wall};

use super::{EndOfRun, World};
use crate::disk::Medium;
use crate::event::Event;
use crate::facts::Beginning;
use crate::plan::{Shape, Step};

/// Time in which a shard with a majority would elect a leader.
pub(super) const ELECTED_MS: u64 = 20_000;
/// Number of checks until the messages that were published after a new beginning are handled.
const LOOKS_MAX: u32 = 60;
/// Time between two checks whether all topics were read.
const LOOK_MS: u64 = 500;

/// The first offset that partitions give after a new beginning: its time in microseconds.
pub(super) const fn first_offset(at: Wall) -> u64 {
    at.as_millis() * 1_000
}

impl World<'_> {
    /// Copies the disk of a node.
    pub(super) fn copy_disk(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        if !machine.is_blank {
            machine.copy = Some(machine.medium.copy());
        }
    }

    /// Replaces a node's disk by its last copy. Happens at most once in a run, like the loss of a
    /// disk.
    pub(super) fn roll_back(&mut self, node: usize, millis: u64) {
        let Some(copy) = self.nodes[node].copy.take() else {
            return;
        };
        if self.is_alone() || std::mem::replace(&mut self.wiped, true) {
            return;
        }
        self.put_back(node, copy);
        let until = self.time.now() + Duration::from_millis(millis);
        self.nodes[node].down_until = Some(until);
    }

    pub(super) fn put_back(&mut self, node: usize, copy: Arc<Medium>) {
        self.report.crashes += 1;
        self.stop(node, Crash::DropAll, "the disk comes back from an old copy");
        let machine = &mut self.nodes[node];
        machine.medium = copy;
        machine.make_room();
        machine.is_old.store(true, Ordering::Relaxed);
        let watch = &self.state.watch;
        watch.with(|state| state.facts.damage.rolled_back = true);
    }

    /// Takes the votes from a node whose disk is old, and then connects it.
    pub(super) fn disown_if_old(&self, node: usize) {
        let is_old = Arc::clone(&self.nodes[node].is_old);
        if !is_old.load(Ordering::Relaxed) {
            return;
        }
        if let Some(client) = self.client(node) {
            let broker = client.broker.clone();
            client.run(async move {
                // Shards that go on from this disk, as ordered, keep their votes.
                if broker.go_on_from_here().await.is_ok() && broker.disown().await.is_ok() {
                    is_old.store(false, Ordering::Relaxed);
                }
            });
        }
    }

    /// Rolls back two of three disks, if the plan has copied them. No shard may elect a leader
    /// until a person orders a new beginning from the third one, which has everything.
    pub(super) fn begin_anew(&mut self) -> Result<(), EndOfRun> {
        let copied = (0..self.nodes.len()).filter(|node| self.nodes[*node].copy.is_some());
        let copied: Vec<usize> = copied.collect();
        if !self.is_alone() && copied.len() == self.nodes.len() {
            return self.restore();
        }
        let (3, 2) = (self.nodes.len(), copied.len()) else {
            return Ok(());
        };
        for node in copied.iter().copied() {
            if let Some(copy) = self.nodes[node].copy.take() {
                self.put_back(node, copy);
                self.start(node)?;
            }
        }
        self.wait(ELECTED_MS)?;
        self.stop_at_violation()?;
        let best = (0..3).find(|node| !copied.contains(node)).unwrap_or(0);
        let Some(client) = self.client(best).cloned() else {
            return Err(EndOfRun);
        };
        let shards: Vec<ShardId> = (0..=self.plan.node.shards).map(ShardId::new).collect();
        if client.broker.leaderless() != shards {
            let what = "a shard has a leader though most of its replicas are outdated";
            return Err(self.violated("restore", what));
        }
        let others = copied.iter().filter_map(|node| self.net.id(*node));
        let answering: BTreeMap<NodeId, Vec<ShardId>> =
            others.map(|node| (node, shards.clone())).collect();
        let at = client.broker.wall();
        let recovery = Recovery {
            answering,
            shards: None,
            at,
        };
        let (done, told) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::default()));
        let (is_done, why) = (Arc::clone(&done), Arc::clone(&told));
        let broker = client.broker.clone();
        client.run(async move {
            match broker.recover(recovery).await {
                Ok(_) => is_done.store(true, Ordering::Relaxed),
                Err(refusal) => {
                    let mut why = why
                        .lock()
                        .unwrap_or_else(std::sync::PoisonError::into_inner);
                    *why = refusal.to_string();
                }
            }
        });
        self.wait(ELECTED_MS)?;
        if !done.load(Ordering::Relaxed) {
            let why = told
                .lock()
                .map(|why: std::sync::MutexGuard<'_, String>| why.clone());
            let what = format!("no new beginning: {}", why.unwrap_or_default());
            return Err(self.violated("restore", what));
        }
        self.wait_caught_up()?;
        self.state.watch.with(|state| {
            let (next, events) = (first_offset(at), state.facts.events);
            state.facts.beginning = Some(Beginning { next, events });
        });
        self.publish_anew()
    }

    /// Whatever is published after a new beginning has to be handled: at the end no binding lags,
    /// and no queue has a message left.
    pub(super) fn publish_anew(&mut self) -> Result<(), EndOfRun> {
        for (to, shape) in self.plan.objects.iter().enumerate() {
            let partitions = match shape {
                Shape::Queue(_) => 1,
                Shape::Topic(topic) => topic.partitions,
            };
            for partition in 0..partitions {
                let counts = vec![2, 1];
                self.step(&Step::Publish {
                    to,
                    partition,
                    counts,
                })?;
            }
        }
        // A publish may arrive after the first round. `unfinished_work` would not ask for another
        // one if its queue was deleted once, and has come back with the old disks.
        self.take_everything()?;
        let mut rest = None;
        for _ in 0..LOOKS_MAX {
            self.take_everything()?;
            self.stop_at_violation()?;
            rest = self.unfinished_work()?;
            if rest.is_none() {
                self.read_through()?;
                self.state.watch.tell(&Event::Drained);
                return self.stop_at_violation();
            }
        }
        let rest = rest.unwrap_or_default();
        Err(self.violated("restore", format!("after a new beginning: {rest}")))
    }

    /// Reads every partition from its first message to its end, past the offsets that the new
    /// beginning has skipped.
    fn read_through(&mut self) -> Result<(), EndOfRun> {
        for _ in 0..LOOKS_MAX {
            let mut unread = Vec::new();
            for (object, shape) in self.plan.objects.iter().enumerate() {
                let Shape::Topic(topic) = shape else {
                    continue;
                };
                for partition in 0..topic.partitions {
                    let Some(client) = self.client_of(object, false, partition) else {
                        continue;
                    };
                    let log = client.log(&client.address(object), partition);
                    let watch = &self.state.watch;
                    let is_read = watch.with(|state| {
                        log.is_some_and(|log| state.facts.read_through.contains(&log))
                    });
                    if !is_read {
                        unread.push((object, partition));
                        client.read_through(object, partition);
                    }
                }
            }
            if unread.is_empty() {
                return Ok(());
            }
            self.wait(LOOK_MS)?;
            self.stop_at_violation()?;
        }
        Err(self.violated("restore", "a topic cannot be read after a new beginning"))
    }
}
