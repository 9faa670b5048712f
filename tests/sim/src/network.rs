//! The network between the simulated nodes. It delays, reorders, repeats and drops messages, and
//! cuts connections in one or both directions. A seed determines all of it. Messages to a node that
//! dies still arrive at its next process.
//!
//! All messages are checked for violations of Raft's guarantees (`tap`).

mod tap;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use millrace_node::{Network, Unreachable};
use millrace_replica::{Body, Lane, ShardMessage};
use millrace_types::NodeId;

use crate::clock::Time;
use crate::plan::{Cut, Plan, Weather};
use crate::random::{Random, mix};
use crate::watch::Watch;
use tap::Tap;

/// Time after which a call without an answer fails.
const ANSWER_MS_MAX: u64 = 5_000;
/// Percentage of undelivered messages whose sender is told at once.
const TOLD_PERCENT: u64 = 50;

/// The network of a world.
pub(crate) struct Net {
    time: Arc<Time>,
    watch: Watch,
    state: Mutex<NetworkState>,
}

struct NetworkState {
    random: Random,
    weather: Weather,
    /// Ids of the nodes, by their index in the world.
    nodes: Vec<NodeId>,
    cuts: Vec<(Link, Duration)>,
    /// Messages in transit, in the order of their arrival.
    flying: BTreeMap<(Duration, u64), Packet>,
    number: u64,
    /// Arrival time of the last message on each link and lane.
    last: BTreeMap<(Link, Option<Lane>), Duration>,
    tap: Tap,
}

/// A direction between two nodes, by their indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
}

/// Channel for the answer to a call.
type AnswerSender = oneshot::Sender<Result<Bytes, Unreachable>>;

/// A message in transit.
pub(crate) enum Packet {
    /// Raft messages.
    Messages(Link, Lane, Vec<ShardMessage>),
    /// A call, and the channel for its answer.
    Question(Link, Bytes, Back),
    /// The answer to a call.
    Answer(AnswerSender, Result<Bytes, Unreachable>),
    /// The notice that another node cannot be reached.
    Unreachable(Link, Lane),
}

impl Packet {
    /// Whether a node is the sender or the receiver. For an answer, this is not known.
    const fn concerns(&self, node: usize) -> bool {
        match self {
            Self::Messages(link, ..) | Self::Question(link, ..) | Self::Unreachable(link, _) => {
                link.from == node || link.to == node
            }
            Self::Answer(..) => false,
        }
    }
}

/// Returns the answer to the caller.
pub(crate) struct Back {
    link: Link,
    net: Arc<Net>,
    answer: Option<AnswerSender>,
}

impl Back {
    /// Sends the answer.
    pub(crate) fn send(mut self, answer: Bytes) {
        if let Some(to) = self.answer.take() {
            self.net.answer(self.link, to, answer);
        }
    }
}

impl Drop for Back {
    /// Without an answer, the called node has died.
    fn drop(&mut self) {
        if let Some(to) = self.answer.take() {
            self.net.lose(self.link, to);
        }
    }
}

impl Net {
    /// Creates a network without messages.
    #[must_use]
    pub(crate) fn new(time: &Arc<Time>, watch: &Watch, plan: &Plan) -> Arc<Self> {
        let state = NetworkState {
            random: Random::new(mix(plan.schedule)),
            weather: Weather::CALM,
            nodes: Vec::new(),
            cuts: Vec::new(),
            flying: BTreeMap::new(),
            number: 0,
            last: BTreeMap::new(),
            tap: Tap::default(),
        };
        Arc::new(Self {
            time: Arc::clone(time),
            watch: watch.clone(),
            state: Mutex::new(state),
        })
    }

    /// Sets the ids of all nodes.
    pub(crate) fn know(&self, nodes: Vec<NodeId>) {
        self.state().nodes = nodes;
    }

    /// Replaces the node at an index. Messages to and from the old node are dropped, because its
    /// connections no longer exist.
    pub(crate) fn replace(&self, place: usize, id: NodeId) {
        let gone: Vec<Packet> = {
            let mut state = self.state();
            if let Some(node) = state.nodes.get_mut(place) {
                *node = id;
            }
            let flying = state.flying.iter();
            let gone = flying.filter(|(_, packet)| packet.concerns(place));
            let gone: Vec<(Duration, u64)> = gone.map(|(key, _)| *key).collect();
            let packets = gone.iter().filter_map(|key| state.flying.remove(key));
            packets.collect()
        };
        // A dropped call informs its caller, which needs the lock.
        drop(gone);
    }

    /// Drops all messages, and forgets what replicas have sent: their disks are older now.
    pub(crate) fn forget(&self) {
        let gone = {
            let mut state = self.state();
            state.tap = Tap::default();
            std::mem::take(&mut state.flying)
        };
        // A dropped call informs its caller, which needs the lock.
        drop(gone);
    }

    /// Id of the node with this index.
    pub(crate) fn id(&self, node: usize) -> Option<NodeId> {
        self.state().nodes.get(node).copied()
    }

    /// Index of the node with this id.
    pub(crate) fn place(&self, id: NodeId) -> Option<usize> {
        self.state().nodes.iter().position(|node| *node == id)
    }

    /// Index of the node that was the last to lead a shard.
    pub(crate) fn leader(&self, shard: u32) -> Option<usize> {
        self.state().tap.leader(shard)
    }

    /// Index of the node that led the shard before the last leader.
    pub(crate) fn former_leader(&self, shard: u32) -> Option<usize> {
        self.state().tap.former_leader(shard)
    }

    /// Blocks some links for a while.
    pub(crate) fn cut(&self, cut: &Cut) {
        let mut state = self.state();
        let until = self.time.now() + Duration::from_millis(cut.millis);
        let nodes = state.nodes.len();
        let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| Link { from, to }));
        let links: Vec<Link> = links
            .filter(|link| cut.concerns(link.from, link.to))
            .collect();
        state
            .cuts
            .extend(links.into_iter().map(|link| (link, until)));
    }

    /// Changes the faults of the network.
    pub(crate) fn expose(&self, weather: Weather) {
        self.state().weather = weather;
    }

    /// Ends all faults: every message arrives once, soon and in order.
    pub(crate) fn calm(&self) {
        let mut state = self.state();
        state.cuts.clear();
        state.weather = Weather::CALM;
    }

    /// When the next message arrives.
    pub(crate) fn next_time(&self) -> Option<Duration> {
        self.state().flying.keys().next().map(|(at, _)| *at)
    }

    /// Takes a message that has arrived.
    pub(crate) fn arrived(&self, now: Duration) -> Option<Packet> {
        let mut state = self.state();
        let first = state.flying.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Drops all messages at the end of a run.
    pub(crate) fn end(&self) {
        let flying = std::mem::take(&mut self.state().flying);
        drop(flying);
    }

    /// Handles a message for a node that does not run.
    pub(crate) fn nobody(self: &Arc<Self>, packet: Packet) {
        match packet {
            Packet::Messages(link, lane, _) => self.state().tell(self.time.now(), link, lane),
            // Dropping a call informs its caller.
            Packet::Question(..) | Packet::Answer(..) | Packet::Unreachable(..) => {}
        }
    }

    fn send(&self, link: Link, lane: Lane, mut messages: Vec<ShardMessage>) {
        let now = self.time.now();
        let mut state = self.state();
        for message in &messages {
            if let Err((invariant, what)) = state.tap.look(link, message) {
                drop(state);
                self.watch.violated(invariant, what);
                return;
            }
        }
        let fate = state.fate(now, link, Some(lane));
        state.shows(&self.watch, link, lane, &messages, &fate);
        messages.iter_mut().for_each(|message| state.flip(message));
        match fate.as_slice() {
            [] => state.tell(now, link, lane),
            [once] => state.fly(*once, Packet::Messages(link, lane, messages)),
            times => {
                for at in times {
                    state.fly(*at, Packet::Messages(link, lane, messages.clone()));
                }
            }
        }
    }

    fn ask(
        self: &Arc<Self>,
        link: Link,
        request: Bytes,
    ) -> oneshot::Receiver<Result<Bytes, Unreachable>> {
        let (answer, receiver) = oneshot::channel();
        let back = Back {
            link,
            net: Arc::clone(self),
            answer: Some(answer),
        };
        let now = self.time.now();
        let mut state = self.state();
        let at = state.fate(now, link, None).first().copied();
        match at {
            Some(at) => state.fly(at, Packet::Question(link, request, back)),
            None => {
                drop(state);
                // Dropping it informs the caller.
                drop(back);
            }
        }
        receiver
    }

    fn answer(&self, asked: Link, to: AnswerSender, answer: Bytes) {
        let link = Link {
            from: asked.to,
            to: asked.from,
        };
        let mut state = self.state();
        let at = state.fate(self.time.now(), link, None).first().copied();
        match at {
            Some(at) => state.fly(at, Packet::Answer(to, Ok(answer))),
            None => {
                drop(state);
                self.lose(asked, to);
            }
        }
    }

    /// Loses an answer. The caller learns of it after a while.
    fn lose(&self, asked: Link, to: AnswerSender) {
        let mut state = self.state();
        let Some(node) = state.nodes.get(asked.to).copied() else {
            return;
        };
        let millis = state.random.within(1, ANSWER_MS_MAX);
        let at = self.time.now() + Duration::from_millis(millis);
        let why = "lost".to_owned();
        let nothing = Err(Unreachable::NoAnswer { node, why });
        state.fly(at, Packet::Answer(to, nothing));
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NetworkState {
    /// Arrival times of a message: none if it is lost, two if it is repeated.
    fn fate(&mut self, now: Duration, link: Link, lane: Option<Lane>) -> Vec<Duration> {
        self.cuts.retain(|(_, until)| now < *until);
        let is_cut = self.cuts.iter().any(|(cut, _)| *cut == link);
        let weather = self.weather;
        if is_cut || self.random.percent(weather.lost_percent) {
            return Vec::new();
        }
        let copies = 1 + u32::from(self.random.percent(weather.twice_percent));
        let late_percent = match lane {
            Some(_) => weather.late_percent,
            None => weather.late_percent.max(weather.late_call_percent),
        };
        let mut times = Vec::new();
        for _ in 0..copies {
            let mut at = now + Duration::from_micros(self.random.within(50, weather.micros_max));
            if self.random.percent(late_percent) {
                at += Duration::from_millis(self.random.within(1, weather.late_ms_max));
            }
            if weather.in_order {
                let last = self.last.entry((link, lane)).or_default();
                at = at.max(*last);
                *last = at;
            }
            times.push(at);
        }
        times
    }

    /// May flip a bit in a part of a snapshot, as a faulty disk would.
    fn flip(&mut self, message: &mut ShardMessage) {
        let Body::Chunk(chunk) = &mut message.body else {
            return;
        };
        if chunk.data.is_empty() || !self.random.percent(self.weather.flipped_percent) {
            return;
        }
        let mut data = chunk.data.to_vec();
        let at = self.random.below(data.len());
        data[at] ^= 1 << self.random.below(8);
        chunk.data = data.into();
    }

    fn fly(&mut self, at: Duration, packet: Packet) {
        self.number += 1;
        self.flying.insert((at, self.number), packet);
    }

    /// May tell a sender that the receiver cannot be reached.
    fn tell(&mut self, now: Duration, link: Link, lane: Lane) {
        if self.random.percent(TOLD_PERCENT) {
            let at = now + Duration::from_millis(self.random.within(1, 50));
            self.fly(at, Packet::Unreachable(link, lane));
        }
    }

    fn shows(
        &self,
        watch: &Watch,
        link: Link,
        lane: Lane,
        messages: &[ShardMessage],
        fate: &[Duration],
    ) {
        for message in messages {
            let arrives = fate.len() as u64;
            watch.passes(link, lane.index() as u64, message, arrives);
        }
    }
}

/// The network as one node uses it.
pub(crate) struct SimNetwork {
    pub net: Arc<Net>,
    /// Index of the node.
    pub own: usize,
    /// While it is set, the node is not connected.
    pub is_outside: Arc<AtomicBool>,
}

impl Network for SimNetwork {
    fn send(&self, to: NodeId, lane: Lane, messages: Vec<ShardMessage>) {
        if self.is_outside.load(Ordering::Relaxed) {
            return;
        }
        if let Some(to) = self.net.place(to) {
            let from = self.own;
            self.net.send(Link { from, to }, lane, messages);
        }
    }

    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Unreachable>> {
        let place = self.net.place(to);
        let place = place.filter(|_| !self.is_outside.load(Ordering::Relaxed));
        let Some(place) = place else {
            let why = "nobody has this id, or this node is not connected".to_owned();
            return async move { Err(Unreachable::NotSent { node: to, why }) }.boxed();
        };
        let (from, to_place) = (self.own, place);
        let receiver = self.net.ask(Link { from, to: to_place }, request);
        async move {
            let why = "the world has ended".to_owned();
            let ended = Unreachable::NoAnswer { node: to, why };
            receiver.await.unwrap_or(Err(ended))
        }
        .boxed()
    }
}
