//! The sessions of clients: examples, limits, a comparison with MQTT's rules, and the format.
//! Each message of these tests has a size of its own, by which it is recognised.

mod bounds;
mod connections;
mod copies;
mod format;
mod hold;
mod inboxes;
mod model;

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::balance::{BalanceChange, Fate, Intake};
use millrace_engine::client_sessions::{
    ClientAnswer, ClientChange, ClientCommand, ClientConnect, ClientHost, ClientNews,
    ClientOutcome, Farewell, InboxEntry, NewWill, Offer, SessionStart, StoredSession, Takeover,
};
use millrace_engine::command::{Command, Entry};
use millrace_engine::outcome::{BodyChange, Effect, Outcome};
use millrace_engine::{HELD_LOG, Shard};
use millrace_types::{
    Address, Elapsed, LiveSource, LogIndex, NodeId, Offset, Qos, Refusal, SessionLimits, ShardId,
    Stamp, SubjectFilter, SubjectSubscription, Wall,
};

use crate::support::{EPOCH, address};

const HOST: ClientHost = host(1, 1);
const SOURCE: LiveSource = LiveSource::Node {
    node: NodeId::new(1),
    incarnation: 1,
};
const HOUR_MS: u64 = 3_600_000;

/// A shard with a clock, and the nodes and the store around it.
struct Fleet {
    shard: Shard,
    now: u64,
    /// The last number of a batch or message.
    number: u64,
    /// The bodies that a store has after the changes so far.
    stored: BTreeSet<u64>,
    /// The news of the last entry.
    news: ClientNews,
}

const fn host(node: u64, incarnation: u64) -> ClientHost {
    let node = NodeId::new(node);
    ClientHost { node, incarnation }
}

fn exchange() -> Address {
    address("topic/test/amq.topic")
}

/// A connection that resumes a session of an hour.
fn lasting(client_id: &str) -> ClientConnect {
    ClientConnect {
        exchange: exchange(),
        revision: 5,
        client_id: client_id.into(),
        user: "ann".into(),
        start: SessionStart::Resume,
        takeover: Takeover::Force,
        expiry_ms: HOUR_MS,
        receive_max: u16::MAX,
        will: None,
    }
}

fn with_will(mut connect: ClientConnect, bytes: u32, delay_ms: u64) -> ClientConnect {
    connect.will = Some(NewWill { bytes, delay_ms });
    connect
}

fn subscription(pattern: &str, qos: Qos) -> SubjectSubscription {
    SubjectSubscription::new(SubjectFilter::parse_pattern(pattern).unwrap(), qos)
}

fn message(subject: &str, qos: Qos, bytes: u32) -> Offer {
    Offer {
        number: 0,
        subject: subject.into(),
        qos,
        retain: false,
        sender: None,
        expires: None,
        bytes,
    }
}

impl Fleet {
    fn new() -> Self {
        Self {
            shard: Shard::new(ShardId::new(1)),
            now: 0,
            number: 0,
            stored: BTreeSet::new(),
            news: ClientNews::default(),
        }
    }

    fn with_balance() -> Self {
        let mut fleet = Self::new();
        fleet.apply(BalanceChange::Open([].into()).into());
        fleet
    }

    fn wall(&self) -> Wall {
        Wall::from_millis(EPOCH + self.now)
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let (wall, elapsed) = (self.wall(), Elapsed::from_millis(self.now));
        let entry = Entry::new(Stamp { wall, elapsed }, command);
        let index = LogIndex::new(self.shard.applied().get() + 1);
        let applied = self.shard.apply(index, &entry);
        for change in applied.bodies {
            match change {
                BodyChange::Store { log, offsets } if log == HELD_LOG => {
                    let mut offsets = offsets.start.get()..offsets.end.get();
                    assert!(offsets.all(|offset| self.stored.insert(offset)));
                }
                BodyChange::Discard { log, offsets } if log == HELD_LOG => {
                    let mut offsets = offsets.start.get()..offsets.end.get();
                    assert!(offsets.all(|offset| self.stored.remove(&offset)));
                }
                other => panic!("{other:?}"),
            }
        }
        self.news = ClientNews::default();
        for effect in applied.effects {
            if let Effect::Clients(news) = effect {
                self.news.grown.extend(news.grown);
                self.news.ended.extend(news.ended);
            }
        }
        applied.outcome
    }

    fn order(&mut self, command: ClientCommand) -> ClientOutcome {
        match self.apply(Command::clients(command)) {
            Outcome::Clients(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Lets time pass, with a tick at each deadline as a leader makes it. Returns their number.
    fn pass(&mut self, millis: u64) -> usize {
        let (end, mut ticks) = (self.now + millis, 0);
        while let Some(due) = self
            .shard
            .next_deadline()
            .filter(|at| at.as_millis() <= end)
        {
            self.now = self.now.max(due.as_millis());
            self.apply(Command::Tick);
            ticks += 1;
        }
        self.now = end;
        ticks
    }

    fn next_batch(&mut self, host: ClientHost, changes: Vec<ClientChange>) -> ClientCommand {
        self.number += 1;
        ClientCommand::Batch {
            host,
            number: self.number,
            changes,
        }
    }

    fn batch(
        &mut self,
        host: ClientHost,
        changes: Vec<ClientChange>,
    ) -> Vec<Result<ClientAnswer, Refusal>> {
        let command = self.next_batch(host, changes);
        match self.order(command) {
            ClientOutcome::Answers(answers) => answers,
            other => panic!("{other:?}"),
        }
    }

    fn change(&mut self, change: ClientChange) -> Result<ClientAnswer, Refusal> {
        self.batch(HOST, vec![change]).remove(0)
    }

    /// Returns the epoch, and whether the session was resumed.
    fn connect_at(&mut self, host: ClientHost, connect: ClientConnect) -> (u64, bool) {
        match &self.batch(host, vec![ClientChange::Connect(connect.into())])[..] {
            [
                Ok(ClientAnswer::Connected {
                    epoch, is_resumed, ..
                }),
            ] => (*epoch, *is_resumed),
            other => panic!("{other:?}"),
        }
    }

    fn connect(&mut self, connect: ClientConnect) -> u64 {
        self.connect_at(HOST, connect).0
    }

    fn disconnect(&mut self, epoch: u64, farewell: Farewell, sent_end: Option<u64>) {
        let change = ClientChange::Disconnect {
            epoch,
            farewell,
            expiry_ms: None,
            sent_end,
        };
        self.change(change).unwrap();
    }

    /// Connects a lasting session with these subscriptions.
    fn subscriber(&mut self, client_id: &str, subscriptions: Vec<SubjectSubscription>) -> u64 {
        let epoch = self.connect(lasting(client_id));
        let answer = ClientAnswer::Subscribed(vec![Ok(true); subscriptions.len()]);
        let change = ClientChange::Subscribe {
            epoch,
            subscriptions,
        };
        assert_eq!(self.change(change), Ok(answer));
        epoch
    }

    /// Makes lasting sessions with the ids `0`, `1`, ..., each with a will and a subscription.
    fn crowd(&mut self, count: usize, pattern: impl Fn(usize) -> String) -> Vec<u64> {
        let (ids, mut epochs): (Vec<usize>, _) = ((0..count).collect(), Vec::new());
        for ids in ids.chunks(500) {
            let connect = |id: &usize| with_will(lasting(&id.to_string()), 9, 0);
            let connects = ids
                .iter()
                .map(|id| ClientChange::Connect(connect(id).into()));
            let answers = self.batch(HOST, connects.collect());
            let subscribe = |(id, answer): (&usize, Result<ClientAnswer, Refusal>)| {
                let Ok(ClientAnswer::Connected { epoch, .. }) = answer else {
                    panic!("{answer:?}");
                };
                epochs.push(epoch);
                let subscriptions = vec![subscription(&pattern(*id), Qos::AtLeastOnce)];
                ClientChange::Subscribe {
                    epoch,
                    subscriptions,
                }
            };
            let changes = ids.iter().zip(answers).map(subscribe).collect();
            self.batch(HOST, changes);
        }
        epochs
    }

    fn acknowledge(&mut self, epoch: u64, numbers: impl IntoIterator<Item = u64>) {
        let numbers = numbers.into_iter().collect();
        let change = ClientChange::Acknowledge { epoch, numbers };
        self.change(change).unwrap();
    }

    fn next_delivery(&mut self, offers: impl IntoIterator<Item = Offer>) -> ClientCommand {
        let numbered = |offer| {
            self.number += 1;
            let number = self.number;
            Offer { number, ..offer }
        };
        ClientCommand::Deliver {
            source: SOURCE,
            exchange: exchange(),
            offers: offers.into_iter().map(numbered).collect(),
        }
    }

    fn deliver(&mut self, offers: impl IntoIterator<Item = Offer>) -> Vec<bool> {
        let command = self.next_delivery(offers);
        match self.order(command) {
            ClientOutcome::Hits(hits) => hits,
            other => panic!("{other:?}"),
        }
    }

    /// Delivers messages with these sizes to the subject `a`, with QoS 2.
    fn deliver_sizes(&mut self, sizes: impl IntoIterator<Item = u32>) {
        self.deliver(
            sizes
                .into_iter()
                .map(|it| message("a", Qos::ExactlyOnce, it)),
        );
    }

    fn session(&self, client_id: &str) -> Option<&StoredSession> {
        self.shard.clients().session(&exchange(), client_id)
    }

    fn window(&self, epoch: u64) -> Vec<InboxEntry> {
        let session = self.shard.clients().connection(epoch).unwrap();
        session.window_from(0).collect()
    }

    /// Acknowledges everything, and returns the sizes in the order of delivery.
    fn take(&mut self, epoch: u64) -> Vec<u32> {
        let mut sizes = Vec::new();
        while let window @ [_, ..] = &self.window(epoch)[..] {
            sizes.extend(window.iter().map(|entry| entry.bytes));
            self.acknowledge(epoch, window.iter().map(|entry| entry.number));
        }
        sizes
    }

    /// The sizes of all that has entered the outbox.
    fn outgoing(&self) -> Vec<u32> {
        let unrouted = self.shard.outbox().unrouted();
        unrouted.map(|(_, message)| message.bytes).collect()
    }

    /// Checks that exactly the bodies with references are held and stored, and goes on from a
    /// snapshot.
    fn check(&mut self) {
        let mut references: BTreeMap<Offset, u32> = BTreeMap::new();
        for body in self
            .shard
            .clients()
            .bodies()
            .chain(self.shard.outbox().bodies())
        {
            *references.entry(body).or_default() += 1;
        }
        assert_eq!(references, self.shard.held().references().collect());
        assert_eq!(self.stored, references.keys().map(|it| it.get()).collect());
        let restored = Shard::restore(&self.shard.snapshot()).unwrap();
        assert!(restored == self.shard, "the snapshot has another state");
        self.shard = restored;
    }
}
