//! The end of a run. All faults stop, and missing objects are declared again. Within a limited
//! time, every message must be delivered and accepted, every dead letter and every copied message
//! must arrive, and the queues must be empty. Finally, everything that can be read is read.

use std::sync::{Arc, Mutex};

use millrace_engine::spec::{Paused, QueueRules};
use millrace_types::{Address, ErrorCode};

use super::{EndOfRun, World};
use crate::client::{Client, TakeOptions};
use crate::declared;
use crate::event::Event;
use crate::plan::{
    End, From, Intervention, Loss, QUEUES_BY_CLIENTS, QueueShape, ROUTED_QUEUES, Shape,
};

/// Time between two checks.
const LOOK_EVERY_MS: u64 = 2_000;
/// Number of checks after which everything must have happened. The time is far longer than the
/// longest lease (a minute), two session timeouts (two minutes) and all backoffs, after the ten
/// minutes for which a node that has started keeps overdue messages.
const LOOKS_MAX: u32 = 500;
/// Number of consecutive checks that must find nothing left.
const LOOKS_CALM: u32 = 2;
/// Messages in one read: enough for everything.
const READ_MAX: u32 = 10_000;
/// Time limit for a declaration.
const DECLARE_MS_MAX: u64 = 60_000;

impl World<'_> {
    /// Declares all objects for the first time.
    pub(super) fn declare_all(&mut self) -> Result<(), EndOfRun> {
        let shapes = self.plan.objects.iter().cloned().map(Some);
        self.declare(shapes.enumerate().collect())
    }

    pub(super) fn declare(&mut self, changes: Vec<(usize, Option<Shape>)>) -> Result<(), EndOfRun> {
        let until = self.time.millis() + DECLARE_MS_MAX;
        let mut declaration = None;
        loop {
            let node = self.leader_of(0);
            let Some(client) = self.client(node).cloned() else {
                return Err(EndOfRun);
            };
            declaration = client.declare(changes.clone()).or(declaration);
            self.wait(200)?;
            if declaration.is_some_and(|number| client.is_in_force(number)) {
                return Ok(());
            }
            if self.is_excused() {
                return Err(EndOfRun);
            }
            if self.time.millis() > until {
                // Damage that only the scrubber has found is reported on request.
                client.look();
                self.wait(200)?;
            }
            if self.time.millis() > until && self.has_any_said() {
                if declaration.is_none() {
                    // An earlier declaration waits for the damaged shard, and has kept this back.
                    (0..self.nodes.len()).for_each(|node| self.state.forget_calls(node));
                    client.declare(changes);
                    self.wait(DECLARE_MS_MAX)?;
                }
                // The shards that still serve have applied the declaration.
                return Ok(());
            }
            if self.time.millis() > until {
                return Err(self.violated("liveness", "the topology is not taken"));
            }
        }
    }

    /// A node that leads a shard; any node if there is no leader.
    pub(super) fn leader_of(&mut self, shard: u32) -> usize {
        match self.net.leader(shard) {
            _ if self.is_alone() => 0,
            Some(leader) if self.client(leader).is_some() => leader,
            _ => self.anybody(),
        }
    }

    /// Ends all faults, and runs until every message is handled.
    pub(super) fn drain(&mut self) -> Result<(), EndOfRun> {
        self.calm = true;
        self.heal()?;
        for node in 0..self.nodes.len() {
            let machine = &mut self.nodes[node];
            machine.make_room();
            machine.medium.stay();
            machine.ahead.clear();
            match &machine.life {
                Some(life) if life.threatened => {
                    self.crash(node, Loss::Nothing, "faults are over")?;
                }
                Some(life) => life.host.keep_effects(),
                None => {}
            }
            if let Some(client) = self.client(node) {
                client.detach_all(&self.consumers);
            }
        }
        self.wait(LOOK_EVERY_MS)?;
        self.stop_at_violation()?;
        self.take_back()?;
        self.wait_caught_up()?;
        if self.scrub()? {
            // Damage that was found by then leads to new replicas.
            self.wait_caught_up()?;
        }
        if self.has_catalogue_said() {
            return Err(EndOfRun);
        }
        self.back_up_without_faults()?;
        if crate::plan::transactions::are_in(self.plan.seed) {
            self.stop_at_loss()?;
            return self.finish_transactions();
        }
        if self.has_devices() {
            self.stop_at_loss()?;
            return self.finish_devices();
        }
        if self.has_any_said() {
            // A call that waits for a damaged shard would wait for ever.
            (0..self.nodes.len()).for_each(|node| self.state.forget_calls(node));
        }
        let finals = self.final_shapes();
        self.declare(finals)?;
        self.return_messages();
        let mut calm = 0;
        for _ in 0..LOOKS_MAX {
            self.take_everything()?;
            self.stop_at_violation()?;
            calm = match self.unfinished_work()? {
                None => calm + 1,
                Some(_) => 0,
            };
            if calm == LOOKS_CALM {
                return self.afterwards();
            }
        }
        if self.is_excused() {
            return Err(EndOfRun);
        }
        let rest = self.unfinished_work()?.unwrap_or_default();
        Err(self.violated("liveness", format!("still not done: {rest}")))
    }

    /// The last declaration of each object, without limits that would keep messages from moving.
    pub(super) fn final_shapes(&self) -> Vec<(usize, Option<Shape>)> {
        self.state.watch.with(|state| {
            let eras = state.facts.eras.iter().enumerate();
            let shapes = eras.filter_map(|(object, eras)| {
                let shape = match eras.iter().rev().find_map(|era| era.shape.clone())? {
                    Shape::Queue(queue) => Shape::Queue(QueueShape {
                        messages_max: None,
                        in_flight_max: 1_000,
                        // Change at least one value, so that there is a new revision.
                        lease_ms: queue.lease_ms + 1,
                        rules: QueueRules {
                            paused: Paused::Nothing,
                            single_consumer: false,
                            ..queue.rules
                        },
                        ..queue
                    }),
                    topic => topic,
                };
                Some((object, Some(shape)))
            });
            shapes.collect()
        })
    }

    /// Ends pauses, and retries the messages that are parked.
    fn release_everything(&mut self) {
        for object in 0..self.plan.objects.len() {
            let (parks, is_paused) = self.state.watch.with(|state| {
                let facts = &state.facts;
                let logs = facts.logs.iter().filter(|(_, log)| log.object == object);
                let mut logs = logs.filter(|(_, log)| !log.dead);
                (
                    facts.queues(object, 0).any(QueueShape::parks),
                    logs.any(|(log, _)| facts.may_be_paused(*log)),
                )
            });
            let retry = parks.then_some(Intervention::Retry { at: None });
            let resume = is_paused.then_some(Intervention::Pause(Paused::Nothing));
            for what in retry.into_iter().chain(resume) {
                if let Some(client) = self.client_of(object, false, 0) {
                    client.intervene(object, what);
                }
            }
        }
    }

    /// Takes and accepts all messages that are available now.
    pub(super) fn take_everything(&mut self) -> Result<(), EndOfRun> {
        self.release_everything();
        for (object, shape) in self.plan.objects.iter().enumerate() {
            if !matches!(shape, Shape::Queue(_)) {
                continue;
            }
            for dead in [false, true] {
                let Some(client) = self.client_of(object, dead, 0) else {
                    return Err(EndOfRun);
                };
                take(&client, object, dead);
            }
        }
        self.wait(LOOK_EVERY_MS)
    }

    /// The clients of the node that leads the shard of a queue or partition.
    pub(super) fn client_of(
        &mut self,
        object: usize,
        dead: bool,
        partition: u32,
    ) -> Option<Client> {
        let client = self.clients().next()?;
        let shard = client.shard(&client.queue(object, dead), partition);
        let node = self.leader_of(shard.unwrap_or_default());
        self.client(node).cloned()
    }

    /// Describes what is still to be done; `None` if nothing is.
    pub(super) fn unfinished_work(&mut self) -> Result<Option<String>, EndOfRun> {
        let clients: Vec<Client> = self.clients().cloned().collect();
        if clients.len() < self.nodes.len() {
            return Err(EndOfRun);
        }
        let found = Arc::new(Mutex::new(Vec::new()));
        for client in &clients {
            let (asking, place) = (client.clone(), Arc::clone(&found));
            client.run(async move {
                let rest = rest(&asking).await;
                if let Ok(mut place) = place.lock() {
                    place.push(rest);
                }
            });
        }
        self.wait(LOOK_EVERY_MS)?;
        let found = found.lock().map(|mut found| std::mem::take(&mut *found));
        let found = found.unwrap_or_default();
        if found.len() < clients.len() {
            return Ok(Some("somebody does not answer".into()));
        }
        Ok(found.into_iter().flatten().next())
    }

    fn afterwards(&mut self) -> Result<(), EndOfRun> {
        self.read_everything()?;
        self.state.watch.tell(&Event::Drained);
        self.stop_at_violation()?;
        self.rest()?;
        for node in 0..self.nodes.len() {
            self.restart(node)?;
        }
        self.wait_caught_up()?;
        self.read_everything()?;
        self.take_everything()?;
        self.clients().for_each(Client::look);
        self.wait(LOOK_EVERY_MS)?;
        self.stop_at_violation()?;
        match self.unfinished_work()? {
            Some(rest) if !self.is_excused() && !self.has_catalogue_said() => {
                Err(self.violated("settled", format!("after a clean restart: {rest}")))
            }
            _ => self.check_balance().and_then(|()| self.begin_anew()),
        }
    }

    fn read_everything(&mut self) -> Result<(), EndOfRun> {
        for (object, shape) in self.plan.objects.iter().enumerate() {
            let Shape::Topic(topic) = shape else {
                continue;
            };
            for partition in 0..topic.partitions {
                if let Some(client) = self.client_of(object, false, partition) {
                    client.read(object, partition, From::Earliest, READ_MAX);
                }
            }
        }
        self.wait(LOOK_EVERY_MS)
    }
}

/// Takes and accepts messages until the queue has no more.
fn take(client: &Client, object: usize, dead: bool) {
    let options = TakeOptions {
        messages_max: 100,
        wait_ms: 0,
        lease_ms: None,
        give_up_ms: None,
    };
    let address = client.queue(object, dead);
    let Some(log) = client.log(&address, 0) else {
        return;
    };
    client.note_logs();
    let taking = client.clone();
    client.run(async move {
        loop {
            let leases = taking.take(address.clone(), log, options).await;
            let leases = leases.unwrap_or_default();
            if leases.is_empty() {
                return;
            }
            taking.end_now(&leases, End::Accept).await;
        }
    });
}

/// True if a partition of a topic may be out of service. The topic then has no figures.
fn may_lack_a_partition(client: &Client, address: &Address) -> bool {
    let exists =
        |partition: &u32| !address.is_queue() && client.shard(address, *partition).is_some();
    let mut partitions = (0..).take_while(exists);
    partitions.any(|partition| client.may_be_missed(address, partition))
}

/// Describes messages that are still on their way, or not settled.
async fn rest(client: &Client) -> Option<String> {
    let asked = client.events();
    let stats = client.broker.stats(1_000).await;
    client.tell_figures(asked, &stats);
    let watch = &client.state.watch;
    let some_said = watch.with(|state| state.facts.damage.has_any_said());
    // The queues that clients declare have no consumers.
    let unused: Vec<Address> = (0..QUEUES_BY_CLIENTS + ROUTED_QUEUES)
        .map(declared::by_client)
        .collect();
    for (address, queue) in &stats.queues {
        if unused.contains(address) || client.may_be_missed(address, 0) {
            continue;
        }
        if let Some(log) = client.log(address, 0) {
            watch.with(|state| state.facts.exits.insert(log, queue.removed));
        }
        // Only the shard of the dead-letter queue knows whether a dead letter has arrived.
        let dying = if some_said { 0 } else { queue.dying };
        let unsettled = queue.ready + queue.in_flight + queue.delayed + dying;
        if unsettled > 0 {
            return Some(format!("{address} holds {queue:?}"));
        }
    }
    for object in 0..client.state.objects.len() {
        let address = client.address(object);
        let missable = client.may_be_missed(&address, 0);
        match client.broker.describe(&address).await {
            Err(_) if missable => {}
            Err(refusal) if !client.place.alone && refusal.code == ErrorCode::NotLeader => {}
            Err(refusal) => return Some(refusal.to_string()),
            Ok(_) if missable => {}
            Ok(description) => {
                let mut bindings = description.bindings.iter();
                let behind = bindings.find(|binding| {
                    binding.lag > 0 && !client.may_be_missed(&binding.topic, binding.partition)
                });
                if let Some(behind) = behind {
                    return Some(format!("{address} lags: {behind:?}"));
                }
                let has_figures = description.summary.kind.is_some();
                if !has_figures && client.place.alone && !may_lack_a_partition(client, &address) {
                    return Some(format!("{address} has no figures"));
                }
            }
        }
    }
    None
}
