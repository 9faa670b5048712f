//! Runs a plan: the processes of the nodes, the network between them, and the clients. At the end,
//! all faults stop, and every promise must be fulfilled within a limited time.

mod accounts;
mod ask;
mod backups;
pub(crate) mod balance;
mod cluster;
mod damage;
mod devices;
mod drain;
mod joining;
mod life;
mod linked;
mod machine;
mod past;
mod restoring;
mod space;
mod steering;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use millrace_node::NodeOptions;
use millrace_types::Founding;

use crate::client::{Client, ClientState, Consumers};
use crate::clock::{Clock, Time};
use crate::host::Turn;
use crate::network::Net;
use crate::plan::space::{DISK_BYTES, RESERVE_BYTES, is_small};
use crate::plan::{Plan, Step};
use crate::random::{Random, mix};
use crate::watch::{Violation, Watch};
use machine::Machine;

/// Upper bound for the turns until a node is idle. Beyond it, the node counts as stuck in a loop.
const TURNS_MAX: u32 = 400_000;
/// Time that passes with each turn.
const TURN_MICROS: u64 = 20;
/// Upper bound for consecutive failed starts because of disk faults.
const STARTS_MAX: u32 = 20;

/// Percentage of crashes that happen while the node is idle, so that its state can be compared
/// afterwards.
const REST_PERCENT: u64 = 40;

/// One of this many seeds has disks with copy on write.
const COPIES_ONE_OF: u64 = 3;
/// Makes the choice of disks with copy on write independent of the plan's random numbers.
const COPIES_SALT: u64 = 7_919_233;

/// Result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of calls of clients and of the operator.
    pub operations: u64,
    /// Number of processes that did not end by themselves.
    pub crashes: u64,
    /// Number of disk faults: failed operations, flipped bits and full disks.
    pub faults: u64,
    /// Number of times that a backup was restored and checked.
    pub restores: u64,
    /// Number of journal files that were retained for linked segments.
    pub retained: u64,
    /// Hash of all events. Equal runs have the same one.
    pub trace: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The last events before the violation.
    pub recent: Vec<String>,
}

/// State of a run.
pub(crate) struct World<'a> {
    plan: &'a Plan,
    time: Arc<Time>,
    net: Arc<Net>,
    nodes: Vec<Machine>,
    state: Arc<ClientState>,
    consumers: Consumers,
    /// The clients of transactions that have not ended.
    scripts: Vec<LocalBoxFuture<'static, ()>>,
    random: Random,
    report: Report,
    /// The founding record; `None` for a single node.
    founding: Option<Founding>,
    /// Whether a disk was lost for good.
    wiped: bool,
    /// Whether the faults have ended.
    calm: bool,
    /// Changes the options with which nodes start.
    tune: fn(&mut NodeOptions),
    /// The cluster's id if there are two clusters.
    name: Option<&'static str>,
    /// While the cluster is a receiver: calls that can arrive again, with their senders.
    overheard: Option<Vec<(usize, bytes::Bytes)>>,
}

/// Ends a run early, after a violation or when it cannot continue.
pub(crate) struct EndOfRun;

/// Runs a plan. If `loud`, prints every event.
#[must_use]
pub fn run(plan: &Plan, loud: bool) -> Report {
    if crate::plan::links::are_in(plan.seed) {
        return linked::run(plan, loud);
    }
    let mut world = World::new(plan, loud);
    world.guarded(World::play);
    world.into_report()
}

impl<'a> World<'a> {
    fn new(plan: &'a Plan, loud: bool) -> Self {
        Self::at(Time::new(), plan, loud)
    }

    fn at(time: Arc<Time>, plan: &'a Plan, loud: bool) -> Self {
        let drifts = plan.cluster.drifts.iter();
        let clocks: Vec<Arc<Clock>> = drifts.map(|drift| Clock::new(&time, *drift)).collect();
        let watch = Watch::new(&time, clocks.clone(), loud);
        let net = Net::new(&time, &watch, plan);
        let state = ClientState::new(watch, plan);
        let mut nodes: Vec<Machine> = clocks.into_iter().map(Machine::new).collect();
        let mut tune: fn(&mut NodeOptions) = |_| {};
        if is_small(plan.seed) {
            nodes[0].capacity = Some(DISK_BYTES);
            nodes[0].make_room();
            tune = |options| options.disk_reserve_bytes = RESERVE_BYTES;
        }
        if mix(plan.seed ^ COPIES_SALT).is_multiple_of(COPIES_ONE_OF) {
            nodes.iter().for_each(|node| node.medium.copy_on_write());
        }
        Self {
            plan,
            time,
            net,
            nodes,
            state,
            consumers: Consumers::default(),
            scripts: Vec::new(),
            random: Random::new(plan.schedule),
            report: Report::default(),
            founding: None,
            wiped: false,
            calm: false,
            tune,
            name: None,
            overheard: None,
        }
    }

    /// Stops all nodes.
    fn into_report(mut self) -> Report {
        self.guarded(|world| {
            world.end();
            Ok(())
        });
        let watch = &self.state.watch;
        Report {
            retained: self.nodes.iter().map(|it| it.medium.retained()).sum(),
            trace: watch.trace(),
            violation: watch.violation(),
            recent: watch.recent(),
            ..self.report
        }
    }

    fn play(&mut self) -> Result<(), EndOfRun> {
        self.found()?;
        self.declare_all()?;
        if self.has_devices() {
            self.prepare_devices()?;
        }
        self.net.expose(self.plan.cluster.weather);
        for (place, step) in self.plan.steps.iter().enumerate() {
            if self.is_loud() {
                println!("-- step {place}: {step:?}");
            }
            self.step(step)?;
            self.stop_at_violation()?;
            self.check_bucket()?;
        }
        self.drain()?;
        self.finish_backups()
    }

    fn is_loud(&self) -> bool {
        self.state.watch.with(|state| state.is_loud())
    }

    /// Whether acknowledged messages may be missing without a report.
    fn is_excused(&self) -> bool {
        self.state.watch.with(|state| state.facts.damage.excused)
    }

    /// Whether any shard has reported damage.
    fn has_any_said(&self) -> bool {
        let watch = &self.state.watch;
        watch.with(|state| state.facts.damage.has_any_said())
    }

    /// Whether the metadata shard has reported damage, so that nothing can be declared or found.
    fn has_catalogue_said(&self) -> bool {
        let watch = &self.state.watch;
        watch.with(|state| state.facts.damage.has_catalogue_said())
    }

    fn stop_at_violation(&self) -> Result<(), EndOfRun> {
        match self.state.watch.violation() {
            Some(_) => Err(EndOfRun),
            None => Ok(()),
        }
    }

    fn violated(&self, invariant: &'static str, what: impl Into<String>) -> EndOfRun {
        self.state.watch.violated(invariant, what);
        EndOfRun
    }

    /// Whether the world has a single node.
    const fn is_alone(&self) -> bool {
        self.nodes.len() == 1
    }

    /// The clients of a node, unless it is stopped.
    fn client(&self, node: usize) -> Option<&Client> {
        self.nodes[node].life.as_ref().map(|life| &life.client)
    }

    /// The clients of all nodes that run.
    fn clients(&self) -> impl Iterator<Item = &Client> {
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        lives.map(|life| &life.client)
    }

    fn step(&mut self, step: &Step) -> Result<(), EndOfRun> {
        match step {
            Step::On { node, step } => self.step_on(node.resolve(self), step),
            Step::Run { turns } => self.turns(*turns),
            Step::Wait { millis } => self.wait(*millis),
            Step::Down { node, loss, millis } => {
                let node = node.resolve(self);
                self.go_down(node, *loss, *millis);
                Ok(())
            }
            Step::Pause { node, millis } => {
                let node = node.resolve(self);
                self.pause(node, *millis);
                Ok(())
            }
            Step::Cut(cut) => {
                self.cut(cut);
                Ok(())
            }
            Step::Wipe { node, millis } => {
                let node = node.resolve(self);
                self.wipe(node, *millis);
                Ok(())
            }
            Step::Copy { node } => {
                let node = node.resolve(self);
                self.copy_disk(node);
                Ok(())
            }
            Step::RollBack { node, millis } => {
                let node = node.resolve(self);
                self.roll_back(node, *millis);
                Ok(())
            }
            Step::Steer(steer) => {
                self.steer(*steer);
                Ok(())
            }
            Step::Transact { role, seed } => {
                self.start_script(*role, *seed);
                Ok(())
            }
            Step::Relay { gap_ms } => self.relay(*gap_ms),
            _ if self.is_alone() => self.step_on(0, step),
            _ => {
                let node = self.choose(step);
                self.step_on(node, step)
            }
        }
    }

    /// Runs a step that refers to a node.
    fn step_on(&mut self, node: usize, step: &Step) -> Result<(), EndOfRun> {
        match step {
            Step::Jump { millis } => {
                self.nodes[node].clock.jump(*millis);
                let watch = &self.state.watch;
                watch.with(|state| state.facts.jumped_ms += millis.unsigned_abs());
                Ok(())
            }
            Step::Crash { loss } => {
                if self.random.percent(REST_PERCENT) {
                    self.rest()?;
                }
                self.crash(node, *loss, "the process was killed")
            }
            Step::CrashInside {
                operations,
                carried_out,
                loss,
            } => {
                self.nodes[node].loss = *loss;
                self.nodes[node].medium.end_after(*operations, *carried_out);
                Ok(())
            }
            Step::Restart => self.restart(node),
            Step::Rot { part, at } => {
                self.rot(node, part, *at);
                Ok(())
            }
            Step::Deceive(deceit) => {
                self.nodes[node].plan_silent_fault(*deceit);
                Ok(())
            }
            Step::Checkpoint => {
                if let Some(client) = self.client(node) {
                    client.broker.checkpoint();
                }
                Ok(())
            }
            Step::Fail { .. } => {
                let life = &mut self.nodes[node].life;
                life.iter_mut().for_each(|life| life.fail(step));
                Ok(())
            }
            Step::Full { left, millis } => {
                let until = self.time.now() + Duration::from_millis(*millis);
                self.nodes[node].fill(*left, until);
                self.report.faults += 1;
                Ok(())
            }
            Step::Omit { part, at } => self.omit(node, part, *at),
            Step::Reclaim => self.reclaim(node),
            Step::Flip { part, at } => self.flip(node, part, *at),
            _ => {
                self.report.operations += 1;
                self.ask(node, step);
                Ok(())
            }
        }
    }

    /// Runs until all nodes are idle, and records their state.
    fn rest(&mut self) -> Result<(), EndOfRun> {
        self.wait(1)?;
        self.compare();
        self.wait(0)
    }

    fn compare(&self) {
        let shards = self.plan.node.shards;
        self.clients().for_each(|client| client.compare(shards));
    }

    /// Runs one thing on a randomly chosen node.
    fn turn(&mut self) -> Result<Turn, EndOfRun> {
        let now = self.time.now();
        let first = match self.nodes.len() {
            1 => 0,
            nodes => self.random.below(nodes),
        };
        let mut next: Option<Duration> = None;
        for node in (first..self.nodes.len()).chain(0..first) {
            let machine = &self.nodes[node];
            let Some(life) = machine.life.as_ref().filter(|_| !machine.is_paused(now)) else {
                continue;
            };
            match life.host.turn() {
                Turn::Ran => {
                    self.check_life(node)?;
                    return Ok(Turn::Ran);
                }
                Turn::Idle(at) => next = earlier(next, at),
            }
        }
        Ok(Turn::Idle(next))
    }

    /// Runs things for a number of turns.
    fn turns(&mut self, turns: u32) -> Result<(), EndOfRun> {
        for _ in 0..turns {
            if self.turn()? != Turn::Ran {
                break;
            }
        }
        let step = Duration::from_micros(TURN_MICROS * u64::from(turns.min(1_000)));
        let now = self.time.now() + step;
        self.advance_to(now)
    }

    /// Moves the time forward, and processes everything that is due.
    fn advance_to(&mut self, now: Duration) -> Result<(), EndOfRun> {
        self.time.set(now);
        for machine in &mut self.nodes {
            machine.time_passed(now);
        }
        self.deliver(now);
        self.call_again(now);
        self.poll_scripts();
        self.start_due_nodes(now)
    }

    /// Time of the next event that comes from outside the nodes.
    fn next_outside(&self) -> Option<Duration> {
        let members = self.nodes.iter().filter_map(Machine::next_change);
        let others = self.net.next_time().into_iter();
        members.chain(others).chain(self.state.next_call()).min()
    }

    /// Lets time pass, and runs everything that happens in between.
    fn wait(&mut self, millis: u64) -> Result<(), EndOfRun> {
        self.wait_until(millis, |_| false)
    }

    /// As `wait`, but returns as soon as something is true.
    fn wait_until(&mut self, millis: u64, is_over: impl Fn(&Self) -> bool) -> Result<(), EndOfRun> {
        let target = self.time.now() + Duration::from_millis(millis);
        let mut turns = 0;
        while !is_over(self) {
            match self.turn()? {
                Turn::Ran => turns += 1,
                Turn::Idle(next) => {
                    turns = 0;
                    self.check_idle()?;
                    let now = self.time.now();
                    if now >= target {
                        return Ok(());
                    }
                    let least = now + Duration::from_micros(TURN_MICROS);
                    let next = earlier(next, self.next_outside());
                    let next = next.unwrap_or(target).min(target).max(least);
                    self.advance_to(next)?;
                }
            }
            if turns > TURNS_MAX {
                return Err(self.violated(
                    "liveness",
                    format!("the nodes are still busy after {TURNS_MAX} turns"),
                ));
            }
        }
        Ok(())
    }
}

fn earlier(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}
