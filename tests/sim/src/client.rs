//! The clients of the simulated nodes. Each call is a future. It reports an event before it sends a
//! request, and another one with the answer. If a crash interrupts a call, there is no second
//! event, so its outcome stays unknown. A call to a node that does not lead the shard is repeated
//! at another node.

mod again;
mod backups;
mod consumers;
mod declaring;
mod devices;
mod groups;
mod intervening;
mod publish;
mod routing;
mod take;
mod topology;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use millrace_node::{Broker, Host as _, ObjectKind, Peek, Position, Read, ReadAnswer, Stats};
use millrace_types::{Address, Applied, ErrorCode, LogId, Offset, Refusal, ShardId, Wall};

use crate::backups::Archive;
use crate::declared;
use crate::event::{Answer, Body, Event, Read as ReadEvent, ShardFigures};
use crate::facts::Log;
use crate::host::SimHost;
use crate::network::Net;
use crate::plan::{Asking, From, Plan, QUEUES_BY_CLIENTS, Shape};
use crate::watch::Watch;
use again::Calls;
use declaring::OwnQueue;
use routing::Routes;

pub(crate) use consumers::{ConsumerLimits, Consumers};
pub(crate) use take::TakeOptions;

/// Bytes that a single read may return: enough for everything.
const READ_BYTES_MAX: u64 = 1 << 30;

/// Messages that a single read may return: enough for everything.
const READ_MESSAGES_MAX: u32 = 10_000;
/// Messages that a peek may return: the limit of the broker.
const PEEK_MESSAGES_MAX: u32 = 1_000;

/// State of the clients that survives the nodes.
pub(crate) struct ClientState {
    /// Receives all events.
    pub watch: Watch,
    /// The kind of each object, with an initial shape.
    pub objects: Vec<Shape>,
    /// Upper bound for the payload of a message.
    pub message_bytes_max: u64,
    /// Half of the messages are tiny, and due much later than the others.
    pub has_reminders: bool,
    /// What some of the messages ask of their queues.
    pub asking: Asking,
    /// The bucket, and what has happened to it.
    pub archive: Archive,
    numbers: Mutex<Numbers>,
    calls: Mutex<Calls>,
    groups: Mutex<groups::GroupClients>,
    devices: Mutex<devices::Devices>,
}

#[derive(Default)]
struct Numbers {
    message: u64,
    call: u64,
    /// Number of batches that were sent to any node so far. It orders them.
    order: u64,
    generation: i64,
    /// The node that was asked to change the topology, while the change has no answer.
    declaring: Option<usize>,
    /// Number of topology changes so far.
    declaration: u64,
    /// Number of the last topology change that all nodes have applied.
    in_force: u64,
    /// The queues that clients declare.
    own: [OwnQueue; QUEUES_BY_CLIENTS],
    /// What clients know of the exchange.
    routes: Routes,
}

impl ClientState {
    /// Starts with all counters at zero.
    #[must_use]
    pub(crate) fn new(watch: Watch, plan: &Plan) -> Arc<Self> {
        watch.with(|state| state.facts.asking = plan.asking);
        watch.with(|state| state.facts.devices.fleet = plan.fleet.clone());
        Arc::new(Self {
            watch,
            objects: plan.objects.clone(),
            has_reminders: crate::plan::space::is_small(plan.seed),
            message_bytes_max: plan.node.message_bytes_max,
            asking: plan.asking,
            archive: Archive::default(),
            numbers: Mutex::default(),
            calls: Mutex::default(),
            groups: Mutex::new(groups::GroupClients::new(plan)),
            devices: Mutex::new(devices::Devices::new(plan)),
        })
    }

    /// Ends the calls to a node that was stopped.
    pub(crate) fn forget_calls(&self, node: usize) {
        let mut numbers = self.numbers();
        numbers.declaring = numbers.declaring.filter(|at| *at != node);
        numbers
            .own
            .iter_mut()
            .for_each(|queue| queue.forget_call(node));
        drop(numbers);
        self.send_again(node);
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn call(&self) -> u64 {
        let mut numbers = self.numbers();
        numbers.call += 1;
        numbers.call
    }

    fn order(&self) -> u64 {
        let mut numbers = self.numbers();
        numbers.order += 1;
        numbers.order
    }
}

/// A node and its connection to the others.
#[derive(Clone)]
pub(crate) struct NodeContext {
    /// Index of the node in the world.
    pub node: usize,
    /// Whether it is the only node.
    pub alone: bool,
    /// The network between the nodes.
    pub net: Arc<Net>,
}

/// The clients of one life of a node.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) state: Arc<ClientState>,
    pub(crate) broker: Broker,
    pub(crate) host: SimHost,
    pub(crate) place: NodeContext,
}

impl Client {
    /// Creates clients for a node that has just started.
    #[must_use]
    pub(crate) fn new(
        state: &Arc<ClientState>,
        broker: &Broker,
        host: &SimHost,
        place: NodeContext,
    ) -> Self {
        Self {
            place,
            state: Arc::clone(state),
            broker: broker.clone(),
            host: host.clone(),
        }
    }

    /// Starts a call as a future of its own.
    pub(crate) fn run(&self, call: impl Future<Output = ()> + Send + 'static) {
        self.host.spawn(Box::pin(call));
    }

    pub(crate) fn tell(&self, event: &Event) {
        self.state.watch.tell(event);
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.host.clock().time().millis()
    }

    /// Number of events so far.
    pub(crate) fn events(&self) -> u64 {
        self.state.watch.with(|state| state.facts.events)
    }

    /// The address of an object.
    pub(crate) fn address(&self, object: usize) -> Address {
        declared::address(object, &self.state.objects[object])
    }

    /// The log that an address refers to at the moment; `None` if there is none.
    pub(crate) fn log(&self, address: &Address, partition: u32) -> Option<LogId> {
        Some(self.whereabouts(address, partition)?.1)
    }

    /// The shard of a queue or partition; `None` if it does not exist.
    pub(crate) fn shard(&self, address: &Address, partition: u32) -> Option<u32> {
        Some(self.whereabouts(address, partition)?.0.get())
    }

    fn whereabouts(&self, address: &Address, partition: u32) -> Option<(ShardId, LogId)> {
        let view = self.broker.catalogue().borrow().clone();
        match &view.lookup(address)?.kind {
            ObjectKind::Queue { shard, log, .. } => Some((*shard, *log)),
            ObjectKind::Topic { partitions } => {
                partitions.get(usize::try_from(partition).ok()?).copied()
            }
        }
    }

    /// Records all logs that exist at the moment.
    pub(crate) fn note_logs(&self) {
        let view = self.broker.catalogue().borrow().clone();
        let mut found: BTreeMap<LogId, Log> = BTreeMap::new();
        for object in 0..self.state.objects.len() {
            let address = self.address(object);
            let dead = address.dead_letter();
            for (address, dead) in [(Some(address), false), (dead, true)] {
                let Some(address) = address else { continue };
                let Some(declared) = view.lookup(&address) else {
                    continue;
                };
                let logs = match &declared.kind {
                    ObjectKind::Queue { shard, log, .. } => vec![(*shard, *log)],
                    ObjectKind::Topic { partitions } => partitions.to_vec(),
                };
                for (shard, log) in logs {
                    let one = Log {
                        address: address.clone(),
                        object,
                        dead,
                        condemned: false,
                        shard: shard.get(),
                    };
                    found.insert(log, one);
                }
            }
        }
        self.state.watch.with(|state| {
            for (id, log) in found {
                state.facts.logs.entry(id).or_insert(log);
            }
        });
    }

    /// Reads from a topic once.
    pub(crate) fn read(&self, topic: usize, partition: u32, from: From, messages_max: u32) {
        self.read_again((topic, partition), from, messages_max, 0);
    }

    fn read_again(
        &self,
        (topic, partition): (usize, u32),
        place: From,
        messages_max: u32,
        tries: u32,
    ) {
        let address = self.address(topic);
        let Some(log) = self.log(&address, partition) else {
            return;
        };
        self.note_logs();
        let end = self.state.watch.with(|state| state.facts.end_max(log));
        let (from, start, since_wall) = match place {
            From::Earliest => (Position::Earliest, None, None),
            From::Latest => (Position::Latest, None, None),
            From::Part(part) => {
                let at = end * part / 1_000;
                (Position::Offset(Offset::new(at)), Some(at), None)
            }
            From::Ago(millis) => {
                let wall = self.host.clock().wall_millis().saturating_sub(millis);
                (Position::Time(Wall::from_millis(wall)), None, Some(wall))
            }
        };
        let read = Read {
            address,
            partition,
            from,
            messages_max,
            bytes_max: READ_BYTES_MAX,
        };
        let (client, asked_ms, asked) = (self.clone(), self.now_ms(), self.events());
        self.run(async move {
            let answer = match client.broker.read(read).await {
                Ok(answer) => answer,
                Err(refusal) => {
                    client.elsewhere(&refusal, tries, move |client| {
                        client.read_again((topic, partition), place, messages_max, tries + 1);
                    });
                    return;
                }
            };
            client.tell(&Event::Read(ReadEvent {
                from: start,
                from_latest: place == From::Latest,
                since_wall,
                ..event(log, answer, (asked, asked_ms))
            }));
        });
    }

    /// Reads a partition from its first message to its end, like a reader that goes on after each
    /// answer.
    pub(crate) fn read_through(&self, topic: usize, partition: u32) {
        let address = self.address(topic);
        let Some(log) = self.log(&address, partition) else {
            return;
        };
        self.note_logs();
        let client = self.clone();
        self.run(async move {
            let (mut from, mut offsets) = (None, Vec::new());
            loop {
                let asked = (client.events(), client.now_ms());
                let read = Read {
                    address: address.clone(),
                    partition,
                    from: from.map_or(Position::Earliest, |from| {
                        Position::Offset(Offset::new(from))
                    }),
                    messages_max: READ_MESSAGES_MAX,
                    bytes_max: READ_BYTES_MAX,
                };
                let Ok(answer) = client.broker.read(read).await else {
                    return;
                };
                let (next, count) = (answer.next.get(), answer.records.len());
                let start = answer.available.start.get();
                let watch = &client.state.watch;
                let beginning = watch.with(|state| state.facts.beginning);
                if from.is_some_and(|from| from < start)
                    && beginning.is_some_and(|beginning| start < beginning.next)
                {
                    // Retention was faster than this reader.
                    return;
                }
                offsets.extend(answer.records.iter().map(|record| record.offset.get()));
                client.tell(&Event::Read(ReadEvent {
                    from,
                    ..event(log, answer, asked)
                }));
                if count == 0 {
                    break;
                }
                from = Some(next);
            }
            client.tell(&Event::ReadThrough { log, offsets });
        });
    }

    /// Requests the figures of the shards.
    pub(crate) fn look(&self) {
        let client = self.clone();
        let asked = self.events();
        self.run(async move {
            let stats = client.broker.stats(1_000).await;
            client.tell_figures(asked, &stats);
        });
    }

    /// Whether the invariants accept that messages of this address are missing.
    pub(crate) fn may_be_missed(&self, address: &Address, partition: u32) -> bool {
        let log = self.log(address, partition);
        let watch = &self.state.watch;
        log.is_some_and(|log| watch.with(|state| state.facts.may_be_missed(log)))
    }

    /// Reads everything that an object holds, and reports if its shard refuses.
    pub(crate) fn examine(&self, object: usize, shape: &Shape) {
        let partitions = match shape {
            Shape::Queue(_) => 0,
            Shape::Topic(topic) => topic.partitions,
        };
        let (client, address) = (self.clone(), self.address(object));
        let dead = address.dead_letter();
        self.run(async move {
            for partition in 0..partitions {
                let read = Read {
                    address: address.clone(),
                    partition,
                    from: Position::Earliest,
                    messages_max: READ_MESSAGES_MAX,
                    bytes_max: READ_BYTES_MAX,
                };
                let refused = client.broker.read(read).await.err();
                client.examined(&address, partition, refused);
            }
            let queue = (partitions == 0).then_some(address);
            for address in queue.into_iter().chain(dead) {
                let peek = Peek {
                    address: address.clone(),
                    from: Offset::default(),
                    messages_max: PEEK_MESSAGES_MAX,
                    bytes_max: 1 << 20,
                };
                let refused = client.broker.peek(peek).await.err();
                client.examined(&address, 0, refused);
            }
        });
    }

    fn examined(&self, address: &Address, partition: u32, refused: Option<Refusal>) {
        let unreadable = [ErrorCode::Internal, ErrorCode::ShardUnavailable];
        let refused = refused.filter(|refusal| unreadable.contains(&refusal.code));
        let (Some(refusal), Some(log)) = (refused, self.log(address, partition)) else {
            return;
        };
        let watch = &self.state.watch;
        let shard = watch.with(|state| state.facts.logs.get(&log).map(|log| log.shard));
        if let Some(shard) = shard
            && !watch.with(|state| state.facts.damage.has_said(shard))
        {
            let why = refusal.to_string();
            self.tell(&Event::Unreadable { shard, why });
        }
    }

    /// Reports the figures of the shards as an event.
    pub(crate) fn tell_figures(&self, asked: u64, stats: &Stats) {
        let shards = stats.shards.iter().map(|(id, facts)| ShardFigures {
            shard: id.get(),
            replica: facts.replica.map(millrace_types::ReplicaId::get),
            unavailable: facts.unavailable.clone(),
            last: facts.last.get(),
            synced: facts.synced.get(),
            committed: facts.committed.get(),
            term: facts.term.get(),
            applied: facts.applied.get(),
            checkpoint: facts.checkpoint.get(),
        });
        let shards = shards.collect();
        let node = self.place.node;
        self.tell(&Event::Figures {
            node,
            asked,
            shards,
        });
    }

    /// Requests the checksums of the data shards.
    pub(crate) fn compare(&self, shards: u32) {
        let client = self.clone();
        self.run(async move {
            for shard in 1..=shards {
                let answer = client.broker.checksum(ShardId::new(shard)).await;
                if let Ok((applied, checksum)) = answer {
                    client.tell(&Event::Checksum {
                        node: client.place.node,
                        shard,
                        applied: applied.get(),
                        checksum,
                    });
                }
            }
        });
    }

    /// Resolves after this number of milliseconds.
    pub(crate) fn sleep(&self, millis: u64) -> impl Future<Output = ()> + Send + use<> {
        self.host.sleep(Duration::from_millis(millis))
    }
}

/// The event for the answer to a read from the earliest message. `asked` is the number of events
/// before the request, and its time.
fn event(log: LogId, answer: ReadAnswer, (asked, asked_ms): (u64, u64)) -> ReadEvent {
    let records = answer.records.into_iter();
    ReadEvent {
        log,
        from: None,
        from_latest: false,
        since_wall: None,
        records: records
            .map(|r| (r.offset.get(), r.stored_at.as_millis(), Body(r.message)))
            .collect(),
        next: answer.next.get(),
        available: answer.available.start.get()..answer.available.end.get(),
        asked_ms,
        asked,
    }
}

/// What a client knows after a result: the operation is done, refused, or its outcome is unknown.
pub(crate) fn answer<T>(result: Result<T, Refusal>) -> Answer<T> {
    match result {
        Ok(done) => Answer::Done(done),
        Err(refusal) if refusal.applied == Applied::No => {
            Answer::Refused(refusal.code.reason().to_owned())
        }
        Err(_) => Answer::Unknown,
    }
}
