//! Starts the processes of the nodes, and ends them in all possible ways.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use millrace_node::{Alone, Broker, Network, NodeOptions, StartError};
use millrace_storage::{Crash, Fault, JournalOptions, LinkOptions, Operation};

use super::{EndOfRun, STARTS_MAX, World};
use crate::client::{Client, NodeContext};
use crate::disk::SimDisk;
use crate::event::Event;
use crate::guard;
use crate::host::{HostOptions, SimHost};
use crate::network::SimNetwork;
use crate::plan::{Loss, NodeShape, Step};

/// Time limit for a clean stop.
const RESTART_MS_MAX: u64 = 120_000;
/// Data directory of a node.
pub(super) const DATA_DIR: &str = "/data";

/// A running process of a node.
pub(super) struct Life {
    pub(super) host: SimHost,
    pub(super) client: Client,
    /// Whether a planned fault may still happen.
    pub(super) threatened: bool,
    /// Whether a silent fault of a read was planned.
    pub(super) misread: bool,
    pub(super) disk: SimDisk,
    broker: Broker,
    failure: Arc<Mutex<Option<String>>>,
    /// Number of failed disk operations before the start.
    failed_before: u64,
    /// Number of disk operations that failed before the start, except for those that failed because
    /// the disk was full.
    broken_before: u64,
}

impl Life {
    /// Plans a reported fault of a disk operation.
    pub(super) fn fail(&mut self, step: &Step) {
        if let Step::Fail {
            operation,
            after,
            part,
            short,
        } = step
        {
            let fault = if *short { Fault::Short } else { Fault::Broken };
            self.disk.fail(*operation, fault, *after, part);
            self.threatened = true;
        }
    }

    fn failure(&self) -> Option<String> {
        let failure = self.failure.lock();
        failure.ok().and_then(|failure| failure.clone())
    }

    fn watch_failure(&self) {
        let (broker, failure) = (self.broker.clone(), Arc::clone(&self.failure));
        self.client.run(async move {
            let failed = broker.failed().await;
            if let Ok(mut failure) = failure.lock() {
                *failure = Some(failed.to_string());
            }
        });
    }
}

/// Whether a new node refuses to start because its disk is too small.
fn is_without_room(error: &StartError) -> bool {
    format!("{error:?}").contains("TooSmall")
}

impl World<'_> {
    /// Starts a node. Repeats the start if a disk fault has prevented it.
    pub(super) fn start(&mut self, node: usize) -> Result<(), EndOfRun> {
        if self.nodes[node].is_blank {
            return self.join(node);
        }
        self.nodes[node].down_until = None;
        for _ in 0..STARTS_MAX {
            let (before, broken) = {
                let medium = &self.nodes[node].medium;
                (medium.failed(), medium.broken())
            };
            match self.try_start(node) {
                Ok(life) => {
                    life.watch_failure();
                    self.nodes[node].life = Some(life);
                    self.nodes[node].lives += 1;
                    self.disown_if_old(node);
                    self.started(node);
                    return Ok(());
                }
                Err(error) if self.nodes[node].medium.has_ended() => {
                    self.report.crashes += 1;
                    self.tell_stopped(node, &format!("it died while it started: {error}"));
                    self.lose(node, crash(self.nodes[node].loss));
                }
                Err(error) if self.may_not_start(&error) => {
                    // The node has reported the damage, as it should.
                    return Err(EndOfRun);
                }
                Err(error) if is_without_room(&error) => {
                    self.tell_stopped(node, &format!("its disk is too small: {error}"));
                    self.nodes[node].make_room();
                    self.lose(node, crash(self.nodes[node].loss));
                }
                Err(error) if self.is_alone() && self.nodes[node].medium.broken() == broken => {
                    return Err(self.violated("starts", format!("it does not start: {error}")));
                }
                Err(error) if self.nodes[node].medium.failed() > before => {
                    self.tell_stopped(node, &format!("it did not start: {error}"));
                    self.nodes[node].make_room();
                    self.lose(node, crash(self.nodes[node].loss));
                }
                Err(error) => {
                    return Err(self.violated("starts", format!("it does not start: {error}")));
                }
            }
        }
        Err(self.violated(
            "starts",
            format!("it did not start in {STARTS_MAX} attempts"),
        ))
    }

    /// Whether the error names damage that is a reason not to start.
    fn may_not_start(&self, error: &StartError) -> bool {
        let text = format!("{error:?}");
        let watch = &self.state.watch;
        watch.with(|state| state.facts.damage.keeps_from_starting(&text))
    }

    /// Creates the host for the next process of a node.
    pub(super) fn host(&mut self, node: usize) -> SimHost {
        let lost = self.plan.node.lost_effects_percent;
        SimHost::new(HostOptions {
            clock: Arc::clone(&self.nodes[node].clock),
            schedule: self.random.fork(),
            chance: self.random.fork(),
            disk_operations: self.nodes[node].medium.operations(),
            lost_effects_percent: if self.calm { 0 } else { lost },
        })
    }

    pub(super) fn try_start(&mut self, node: usize) -> Result<Life, StartError> {
        let host = self.host(node);
        let machine = &mut self.nodes[node];
        machine.medium.begin();
        let disk = SimDisk::new(&machine.medium);
        let (failed_before, broken_before) = (machine.medium.failed(), machine.medium.broken());
        let ahead = std::mem::take(&mut machine.ahead);
        let (mut misread, threatened) = (false, !ahead.is_empty());
        for deceit in ahead {
            let first = deceit.operation != Operation::Read || !misread;
            misread |= deceit.operation == Operation::Read;
            if first {
                disk.plan_silent_fault(deceit.operation, deceit.fault, deceit.after, deceit.part);
            }
        }
        let network: Arc<dyn Network> = if self.is_alone() {
            Arc::new(Alone)
        } else {
            let net = Arc::clone(&self.net);
            let is_outside = Arc::clone(&self.nodes[node].is_old);
            Arc::new(SimNetwork {
                net,
                own: node,
                is_outside,
            })
        };
        let founding = self.founding.clone();
        let founding = founding.filter(|_| self.nodes[node].is_founder);
        let mut options = NodeOptions {
            founding,
            cluster_id: self.name.map(Into::into),
            ..options(&self.plan.node)
        };
        (self.tune)(&mut options);
        let broker = Broker::start_on(
            Arc::new(disk.clone()),
            Arc::new(host.clone()),
            network,
            options,
        );
        self.note_silent_faults(node);
        let broker = match broker {
            Ok(broker) => broker,
            Err(error) => {
                host.kill();
                return Err(error);
            }
        };
        let place = NodeContext {
            node,
            alone: self.is_alone(),
            net: Arc::clone(&self.net),
        };
        Ok(Life {
            client: Client::new(&self.state, &broker, &host, place),
            host,
            threatened,
            misread,
            disk,
            broker,
            failure: Arc::default(),
            failed_before,
            broken_before,
        })
    }

    fn started(&self, node: usize) {
        let Some(client) = self.client(node).cloned() else {
            return;
        };
        client.compare(self.plan.node.shards);
        if self.state.watch.with(|state| state.facts.damage.is_any()) {
            // A damaged shard must report this from the start.
            client.look();
        }
        if !self.is_alone() {
            // A node that has just started may have to catch up first.
            self.state.watch.tell(&Event::Up { node });
            return;
        }
        let asking = client.clone();
        let asked = client.events();
        client.run(async move {
            if let Ok(metadata) = asking.broker.metadata().await {
                let revision = metadata.revision;
                asking.tell(&Event::Started { revision, asked });
            }
        });
    }

    pub(super) fn tell_stopped(&self, node: usize, why: &str) {
        let why = why.to_owned();
        self.state.watch.tell(&Event::Stopped { node, why });
    }

    /// Starts the next process if the current one has ended or failed.
    pub(super) fn check_life(&mut self, node: usize) -> Result<(), EndOfRun> {
        self.note_silent_faults(node);
        let machine = &self.nodes[node];
        if machine.medium.has_ended() {
            return self.crash(
                node,
                machine.loss,
                "the process died inside an operation of the disk",
            );
        }
        let Some(life) = &machine.life else {
            return Ok(());
        };
        let Some(failure) = life.failure() else {
            return Ok(());
        };
        if machine.medium.failed() == life.failed_before {
            return Err(self.violated("failure", format!("it failed without a cause: {failure}")));
        }
        if self.is_alone() && machine.medium.broken() == life.broken_before {
            return Err(self.violated("failure", format!("a full disk ended it: {failure}")));
        }
        self.report.faults += 1;
        let loss = match self.random.below(3) {
            0 => Loss::Nothing,
            1 => Loss::Everything,
            _ => Loss::Some(self.random.bits()),
        };
        self.nodes[node].make_room();
        self.crash(node, loss, &format!("the node failed: {failure}"))
    }

    /// Checks that no process continues after a fatal disk error. Called when all nodes are idle.
    pub(super) fn check_idle(&self) -> Result<(), EndOfRun> {
        for machine in &self.nodes {
            let failure = machine.life.as_ref().map(Life::failure);
            if let (Some(what), Some(None)) = (machine.medium.fatal(), failure) {
                return Err(self.violated("failure", format!("it goes on after {what}")));
            }
        }
        Ok(())
    }

    /// Kills the process, applies the crash to its disk, and starts the next one at once.
    pub(super) fn crash(&mut self, node: usize, loss: Loss, why: &str) -> Result<(), EndOfRun> {
        self.report.crashes += 1;
        self.stop(node, crash(loss), why);
        self.start(node)
    }

    /// Kills the process, applies the crash to its disk, and starts the next one after a while.
    pub(super) fn go_down(&mut self, node: usize, loss: Loss, millis: u64) {
        if self.nodes[node].life.is_none() {
            return;
        }
        self.report.crashes += 1;
        self.stop(node, crash(loss), "the machine is switched off");
        let until = self.time.now() + Duration::from_millis(millis);
        self.nodes[node].down_until = Some(until);
    }

    pub(super) fn stop(&mut self, node: usize, crash: Crash, why: &str) {
        self.tell_stopped(node, why);
        // Do this first, so that destructors cannot write to the disk any more.
        self.lose(node, crash);
        self.nodes[node].go_on();
        if let Some(life) = self.nodes[node].life.take() {
            life.host.kill();
            self.consumers.disconnect(node);
            self.state.forget_calls(node);
            self.state.lose_devices(node);
        }
    }

    /// Stops all nodes at the end of a run.
    pub(super) fn end(&mut self) {
        for node in 0..self.nodes.len() {
            self.stop(node, Crash::KeepAll, "the simulation ends");
            self.report.faults += self.nodes[node].medium.failed();
        }
        self.net.end();
        self.state.end();
    }

    /// Stops a node cleanly and starts it again.
    pub(super) fn restart(&mut self, node: usize) -> Result<(), EndOfRun> {
        self.drain_devices(node)?;
        let Some(life) = &self.nodes[node].life else {
            return Ok(());
        };
        life.client.note_ends(&self.consumers);
        let number = self.nodes[node].lives;
        let drained = Arc::new(AtomicBool::new(false));
        let (broker, done) = (life.broker.clone(), Arc::clone(&drained));
        life.client.run(async move {
            broker.drain().await;
            done.store(true, Ordering::Relaxed);
        });
        let until = self.time.now() + Duration::from_millis(RESTART_MS_MAX);
        while !drained.load(Ordering::Relaxed) {
            self.wait(20)?;
            let machine = &self.nodes[node];
            if machine.lives != number || machine.life.is_none() {
                // The process died for another reason in the meantime.
                return Ok(());
            }
            let patient = machine.is_full() || self.time.now() < until;
            if !patient {
                return Err(self.violated("liveness", "a drain does not end"));
            }
        }
        self.stop(node, Crash::KeepAll, "it was asked to");
        self.start(node)
    }

    /// Kills the process, flips a bit in one of its files, and starts the next one.
    pub(super) fn flip(&mut self, node: usize, part: &str, at: u64) -> Result<(), EndOfRun> {
        self.stop(node, Crash::KeepAll, "somebody drops the disk");
        self.rot(node, part, at);
        self.judge_tail(node);
        self.start(node)
    }

    /// Calls a function that runs nodes. A panic in it counts as a violation.
    pub(super) fn guarded(&mut self, run: impl FnOnce(&mut Self) -> Result<(), EndOfRun>) {
        if catch_unwind(AssertUnwindSafe(|| run(self).ok())).is_err() {
            let text = guard::last().unwrap_or_default();
            self.state.watch.violated("panic", text);
        }
    }
}

pub(super) const fn crash(loss: Loss) -> Crash {
    match loss {
        Loss::Nothing => Crash::KeepAll,
        Loss::Everything => Crash::DropAll,
        Loss::Some(seed) => Crash::Random(seed),
    }
}

fn options(shape: &NodeShape) -> NodeOptions {
    NodeOptions {
        shards: shape.shards,
        workers: shape.workers,
        memory_bytes_max: shape.memory_bytes_max,
        disk_reserve_bytes: 0,
        checkpoint_journal_bytes: shape.checkpoint_journal_bytes,
        checkpoint_entries: shape.checkpoint_entries,
        session_ttl: Duration::from_millis(shape.session_ttl_ms),
        journal: JournalOptions {
            file_bytes: shape.journal_file_bytes,
            batch_records_max: shape.batch_records_max,
            links: match shape.links {
                true => LinkOptions::ALWAYS,
                false => LinkOptions::NEVER,
            },
            ..JournalOptions::default()
        },
        ..NodeOptions::new(PathBuf::from(DATA_DIR))
    }
}
