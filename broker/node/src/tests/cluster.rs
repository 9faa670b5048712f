//! Three nodes in one process, with virtual time and a network that tests can interrupt.

mod apart;
mod catching_up;
mod classes;
mod client_sessions;
mod clocks;
mod compaction;
mod configuring;
mod current;
mod cuts;
mod deleted_queues;
mod elsewhere;
mod evacuation;
mod exchanges;
mod failover;
mod full_disk;
mod growth;
mod handover;
mod hold;
mod inboxes;
mod joining;
mod last_values;
mod links;
mod load;
mod losses;
mod lost_shards;
mod moves;
mod names;
mod received;
mod recovery;
mod shared_entries;
mod shared_groups;
mod snapshots;
mod space;
mod steering;
mod transactions;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_host::Host as _;
use millrace_replica::{Lane, Role, ShardMessage, Status};
use millrace_storage::{Crash, DataDir, MemoryDisk};
use millrace_types::{Founder, Founding, FoundingDraft, LogIndex, NodeId, ShardId};
use tokio::sync::{mpsc, oneshot};

use super::host::TestHost;
use super::*;
use crate::base::network::{Network, Unreachable};
use crate::shards::worker::input::Input;
use crate::view::leaders::Led;

/// Number of data shards in a test's cluster.
const SHARDS: u32 = 2;
/// Travel time of a message between nodes.
const HOP: Duration = Duration::from_millis(1);
/// How long a call waits for its answer.
const CALL: Duration = Duration::from_secs(3);
/// Upper bound of the time that any step of a test takes.
const SOON: Duration = Duration::from_secs(20);
/// Time for an election that follows a split vote.
const ELECTION: Duration = Duration::from_millis(3_200);

/// Nodes that founded a cluster together, and those that joined it. Clones share the cluster.
#[derive(Clone)]
struct Cluster {
    host: TestHost,
    net: Net,
    members: Arc<Mutex<Vec<Member>>>,
    founding: Founding,
    change: fn(&mut NodeOptions),
}

/// One node, running or killed.
struct Member {
    id: NodeId,
    /// The address that the node registers.
    address: String,
    /// Empty if the node joined later.
    founding: Option<Founding>,
    disk: MemoryDisk,
    life: Option<TestHost>,
}

/// Runs a test on three nodes that have just founded a cluster.
fn live<F>(seed: u64, change: fn(&mut NodeOptions), story: impl FnOnce(Cluster) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    founded(seed, (3, change), story);
}

/// Runs a test on one node that has just founded a cluster alone.
fn alone<F>(seed: u64, story: impl FnOnce(Cluster) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    founded(seed, (1, |_| {}), story);
}

fn founded<F>(
    seed: u64,
    (founders, change): (usize, fn(&mut NodeOptions)),
    story: impl FnOnce(Cluster) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let host = TestHost::new(seed);
    let cluster = Cluster::new(&host, founders, change);
    for node in 0..founders {
        cluster.start(node);
    }
    host.run(story(cluster.clone()));
    let nodes = cluster.members().len();
    for node in 0..nodes {
        cluster.kill(node);
    }
    host.kill();
}

impl Member {
    /// Creates a node with an empty disk. `belong` records in its data directory to which cluster
    /// the node belongs.
    fn new(host: &TestHost, belong: impl FnOnce(&DataDir)) -> Self {
        let disk = MemoryDisk::new();
        let chance = host.clone();
        let random = Arc::new(move || chance.random());
        let dir = DataDir::open(Arc::new(disk.clone()), Path::new("data"), random).unwrap();
        belong(&dir);
        let (id, founding, life) = (dir.node(), None, None);
        Self {
            id,
            address: format!("{id}:1"),
            founding,
            disk,
            life,
        }
    }
}

impl Cluster {
    fn new(host: &TestHost, founders: usize, change: fn(&mut NodeOptions)) -> Self {
        Self::named("ours", host, founders, change)
    }

    fn named(id: &str, host: &TestHost, founders: usize, change: fn(&mut NodeOptions)) -> Self {
        let members = (0..founders).map(|_| Member::new(host, |_| {}));
        let mut members: Vec<Member> = members.collect();
        let founder = |member: &Member| Founder {
            node: member.id,
            peer: member.address.clone(),
        };
        let draft = FoundingDraft {
            cluster_id: id.into(),
            shards: SHARDS,
            replication: u32::try_from(founders).unwrap(),
            founders: members.iter().map(founder).collect(),
        };
        let founding: Founding = draft.try_into().unwrap();
        for member in &mut members {
            member.founding = Some(founding.clone());
        }
        Self {
            host: host.clone(),
            net: Net::new(host),
            members: Arc::new(Mutex::new(members)),
            founding,
            change,
        }
    }

    fn members(&self) -> MutexGuard<'_, Vec<Member>> {
        self.members.lock().unwrap()
    }

    fn id(&self, node: usize) -> NodeId {
        self.members()[node].id
    }

    fn disk(&self, node: usize) -> MemoryDisk {
        self.members()[node].disk.clone()
    }

    /// Starts a node, perhaps again.
    fn start(&self, node: usize) {
        let (id, disk) = (self.id(node), self.disk(node));
        let life = self.host.life();
        self.members()[node].life = Some(life.clone());
        let mut options = options_at("data");
        options.founding = self.members()[node].founding.clone();
        options.advertised.peer_address = self.members()[node].address.clone();
        options.shards = SHARDS;
        (self.change)(&mut options);
        let network = Arc::new(Wires(id, self.net.clone()));
        let broker = Broker::start_on(Arc::new(disk), Arc::new(life), network, options).unwrap();
        self.net.state().brokers.insert(id, broker);
    }

    /// Kills a node as a power failure does.
    fn kill(&self, node: usize) {
        let Some(life) = self.members()[node].life.take() else {
            return;
        };
        let broker = self.net.state().brokers.remove(&self.id(node));
        self.disk(node).crash(Crash::Random(7));
        life.kill();
        drop(broker);
    }

    fn broker(&self, node: usize) -> Broker {
        self.net.state().brokers[&self.id(node)].clone()
    }

    fn alive(&self) -> Vec<usize> {
        let members = self.members();
        (0..members.len())
            .filter(|node| members[*node].life.is_some())
            .collect()
    }

    /// Cuts the network between a node and all others.
    fn isolate(&self, node: usize) {
        let id = self.id(node);
        self.net.state().cut.insert(id);
    }

    /// Ends the effect of `isolate`.
    fn join(&self, node: usize) {
        let id = self.id(node);
        self.net.state().cut.remove(&id);
    }

    /// Raft status of a node's replica.
    async fn status(&self, node: usize, shard: ShardId) -> Status {
        let (sender, answer) = oneshot::channel();
        let broker = self.broker(node);
        let ask = Box::new(move |replica: &mut millrace_replica::Replica| {
            sender.send(replica.status()).ok();
        });
        let slot = broker.core.slots.owned(shard);
        slot.inbox.send(Input::Drive(shard, ask));
        answer.await.unwrap()
    }

    /// Waits a moment. Panics if `SOON` has passed since `since`.
    async fn wait(&self, since: Duration, what: &str) {
        assert!(self.host.elapsed() < since + SOON, "never: {what}");
        self.host.sleep(Duration::from_millis(10)).await;
    }

    /// The first of these nodes that leads the shard. Waits until one does.
    async fn leader(&self, shard: ShardId, of: &[usize]) -> usize {
        let since = self.host.elapsed();
        loop {
            let leads =
                |node: &&usize| self.broker(**node).core.peers.leaders.get(shard) == Led::Here;
            if let Some(node) = of.iter().find(leads) {
                return *node;
            }
            self.wait(since, "somebody leads").await;
        }
    }

    /// Waits until a node follows a leader.
    async fn follows(&self, node: usize, shard: ShardId) {
        let since = self.host.elapsed();
        loop {
            let status = self.status(node, shard).await;
            if status.role == Role::Follower && status.leader.is_some() {
                return;
            }
            self.wait(since, "it follows").await;
        }
    }

    /// The last entry of a shard that a node has applied.
    async fn applied(&self, node: usize, shard: ShardId) -> LogIndex {
        self.broker(node).stats(0).await.shards[&shard].applied
    }

    /// Waits until a node has applied as many entries as another one.
    async fn catches_up(&self, node: usize, with: usize, shard: ShardId) {
        let since = self.host.elapsed();
        while self.applied(node, shard).await < self.applied(with, shard).await {
            self.wait(since, "it catches up").await;
        }
    }

    /// Declares objects and waits until all shards have applied them.
    async fn declare(&self, upserts: Vec<Declared>) {
        self.change_topology(upserts, Vec::new()).await;
    }

    async fn change_topology(&self, upserts: Vec<Declared>, removals: Vec<Removed>) {
        let leader = self.leader(ShardId::METADATA, &self.alive()).await;
        let base_revision = self
            .broker(leader)
            .catalogue()
            .borrow()
            .resources_revision();
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision,
            upserts,
            removals,
        };
        let revision = self.broker(leader).apply_topology(delta).await.unwrap();
        for node in self.alive() {
            let mut view = self.broker(node).catalogue();
            let applied = view.wait_for(|view| view.applied_revision() >= revision);
            applied.await.unwrap();
        }
    }

    fn shard(&self, queue: &str) -> ShardId {
        let broker = self.broker(self.alive()[0]);
        let view = broker.core.catalogue.view.borrow().clone();
        view.require_queue(&address(queue)).unwrap().0
    }

    /// Publishes one message through one node.
    async fn publish(&self, node: usize, to: &str, text: &str) -> Result<Acknowledged, Refusal> {
        let sent = vec![batch(&[message(text, "")])];
        self.broker(node)
            .publish(&address(to), sent)
            .await
            .remove(0)
    }

    /// Receives all ready messages of a queue and returns their texts.
    async fn take(&self, node: usize, from: &str) -> Vec<String> {
        let all = receive(from, 1_000, Duration::from_secs(1));
        texts(&self.broker(node).receive(all).await.unwrap())
    }
}

/// The network between the nodes.
#[derive(Clone)]
struct Net(TestHost, Arc<Mutex<NetState>>);

#[derive(Default)]
struct NetState {
    brokers: BTreeMap<NodeId, Broker>,
    /// Nodes that are cut off from all others.
    cut: BTreeSet<NodeId>,
    /// A shard whose replicas do not hear each other.
    silent: Option<ShardId>,
    /// How much longer than `HOP` calls to a node travel.
    call_delays: BTreeMap<NodeId, Duration>,
    /// How much longer than `HOP` entries travel.
    append_delay: Duration,
    links: BTreeMap<(NodeId, NodeId, Lane), mpsc::UnboundedSender<Vec<ShardMessage>>>,
    /// Number of calls, by their sender.
    calls: BTreeMap<NodeId, u64>,
    /// Number of delivered messages.
    delivered: u64,
    /// Delivered messages of the snapshot lane, with their recipients.
    states: Vec<(NodeId, ShardMessage)>,
}

/// The network as one node sees it.
struct Wires(NodeId, Net);

impl Net {
    fn new(host: &TestHost) -> Self {
        Self(host.clone(), Arc::default())
    }

    fn state(&self) -> MutexGuard<'_, NetState> {
        self.1.lock().unwrap()
    }

    /// The broker of the node `to`, if `from` can reach it.
    fn reach(&self, from: NodeId, to: NodeId) -> Option<Broker> {
        let state = self.state();
        let is_cut = state.cut.contains(&from) || state.cut.contains(&to);
        let found = state.brokers.get(&to).filter(|_| !is_cut);
        found.cloned()
    }

    /// Delivers the messages of one lane, one bundle after the other.
    fn link(
        &self,
        from: NodeId,
        to: NodeId,
        lane: Lane,
    ) -> mpsc::UnboundedSender<Vec<ShardMessage>> {
        let (sender, mut bundles) = mpsc::unbounded_channel::<Vec<ShardMessage>>();
        let net = self.clone();
        self.0.spawn(Box::pin(async move {
            while let Some(bundle) = bundles.recv().await {
                let delay = (lane == Lane::Appends).then(|| net.state().append_delay);
                net.0.sleep(HOP + delay.unwrap_or_default()).await;
                let count = bundle.len() as u64;
                match net.reach(from, to) {
                    Some(broker) => {
                        net.state().delivered += count;
                        if lane == Lane::Snapshots {
                            let bundle = bundle.iter().map(|message| (to, message.clone()));
                            net.state().states.extend(bundle);
                        }
                        broker.received(from, lane, bundle).await;
                    }
                    None => {
                        let sender = net.state().brokers.get(&from).cloned();
                        sender.inspect(|sender| sender.unreachable(to, lane));
                    }
                }
            }
        }));
        sender
    }
}

impl Network for Wires {
    fn send(&self, to: NodeId, lane: Lane, mut messages: Vec<ShardMessage>) {
        let (from, net) = (self.0, &self.1);
        let silent = net.state().silent;
        messages.retain(|it| Some(it.shard) != silent);
        let known = net.state().links.get(&(from, to, lane)).cloned();
        let link = known.unwrap_or_else(|| {
            let link = net.link(from, to, lane);
            net.state().links.insert((from, to, lane), link.clone());
            link
        });
        link.send(messages).unwrap();
    }

    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Unreachable>> {
        let (from, net) = (self.0, self.1.clone());
        *net.state().calls.entry(from).or_default() += 1;
        async move {
            let delay = net.state().call_delays.get(&to).copied();
            net.0.sleep(HOP + delay.unwrap_or_default()).await;
            let Some(broker) = net.reach(from, to) else {
                let why = "there is no way".into();
                return Err(Unreachable::NotSent { node: to, why });
            };
            let answered = async {
                let answer = broker.answer(from, request).await;
                net.0.sleep(HOP).await;
                match net.reach(to, from) {
                    Some(_) => answer,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                answer = answered => Ok(answer),
                () = net.0.sleep(CALL) => {
                    let why = "no answer in time".into();
                    Err(Unreachable::NoAnswer { node: to, why })
                }
            }
        }
        .boxed()
    }
}
