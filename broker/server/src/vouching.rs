//! Checks with the other nodes whether the disk of a starting node is its latest one, and answers
//! this question for other nodes (`docs/internals/membership.md`).
//!
//! Promises: the replicas of a node whose disk has lost data give up their votes before the node is
//! connected. A copy of a running node's disk is never connected. The module `verdict` is pure.

pub(crate) mod alone;
pub(crate) mod verdict;
pub(crate) mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use millrace_node::Broker;
use millrace_storage::{Claim, DiskFailure, OwnIncarnation, PeerIncarnations};
use millrace_types::{ErrorCode, Founding, Incarnation, NodeId, Refusal};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use self::verdict::{Verdict, VouchAnswer, VouchStep};
use crate::founding::asking::Asking;
use crate::founding::plan::Way;
use crate::founding::seat::Seat;
use crate::mesh::Mesh;
use millrace_cluster::Stop;

/// Pause between two rounds of questions. The other nodes may be starting, too.
const ASK_EVERY: Duration = Duration::from_millis(300);
/// A node ends if others report for this time that the same node runs elsewhere. The time is longer
/// than the 5 seconds after which nodes notice that a connection is lost.
const STAY_AWAY_AFTER: Duration = Duration::from_secs(15);
/// Interval at which the state of peers is written to disk. A power failure of all nodes loses the
/// state of this interval.
const SAVE_EVERY: Duration = Duration::from_secs(5);
/// Time limit for telling the other nodes the last synced batch at the end of a node.
const GOODBYE_WITHIN: Duration = Duration::from_secs(1);

/// The records of this node's starts and of those of other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Memory(Arc<Inner>);

struct Inner {
    node: NodeId,
    own: tokio::sync::Mutex<OwnIncarnation>,
    peers: Mutex<PeerIncarnations>,
    /// Locked while the file `peers` is written, so that an earlier state never replaces a later
    /// one.
    saving: tokio::sync::Mutex<()>,
    /// The incarnation of this process; `None` before the first question to other nodes.
    current: Mutex<Option<Incarnation>>,
    /// True once this process knows that a person has declared a majority as lost.
    is_majority_lost: AtomicBool,
}

/// Reason for which a node ends instead of connecting to its cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VouchError {
    #[error(
        "the data directory is a copy: {0}. Stop the other node, or start this one with an empty \
         directory: it joins as a new node then"
    )]
    RunsElsewhere(String),
    #[error("the disk failed: {0}")]
    Disk(String),
}

impl From<DiskFailure> for VouchError {
    fn from(failure: DiskFailure) -> Self {
        Self::Disk(crate::report(&failure))
    }
}

impl From<Refusal> for VouchError {
    fn from(refusal: Refusal) -> Self {
        Self::Disk(refusal.message)
    }
}

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Memory").field(&self.0.node).finish()
    }
}

impl Memory {
    pub(crate) fn new(node: NodeId, own: OwnIncarnation, peers: PeerIncarnations) -> Self {
        Self(Arc::new(Inner {
            node,
            own: tokio::sync::Mutex::new(own),
            peers: Mutex::new(peers),
            saving: tokio::sync::Mutex::new(()),
            current: Mutex::new(None),
            is_majority_lost: AtomicBool::new(false),
        }))
    }

    /// Lets this start go on without the nodes that do not answer. The others can still object.
    pub(crate) fn note_recovery(&self) {
        self.0.is_majority_lost.store(true, Ordering::Relaxed);
    }

    /// Locks the records of other nodes. The lock must not be held during disk operations.
    pub(crate) fn peers(&self) -> MutexGuard<'_, PeerIncarnations> {
        self.0.peers.lock()
    }

    /// The incarnation of this process, confirmed or not.
    fn current(&self) -> Option<Incarnation> {
        *self.0.current.lock()
    }

    fn set_current(&self, incarnation: Incarnation) {
        *self.0.current.lock() = Some(incarnation);
    }

    /// Writes the records of other nodes to disk.
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) async fn save(&self) -> Result<(), DiskFailure> {
        let _turn = self.0.saving.lock().await;
        let Some(draft) = self.peers().draft() else {
            return Ok(());
        };
        let written = tokio::task::spawn_blocking(move || draft.write()).await;
        // The task neither panics nor is it cancelled.
        let written = written.unwrap_or(Ok(()));
        if written.is_err() {
            self.peers().set_unsaved();
        }
        written
    }

    /// Changes the record of this node's starts on a thread that may block.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut OwnIncarnation) -> Result<T, DiskFailure> + Send + 'static,
    ) -> Result<T, VouchError> {
        let memory = self.clone();
        let changed = tokio::task::spawn_blocking(move || {
            let mut own = memory.0.own.blocking_lock();
            change(&mut own)
        });
        match changed.await {
            Ok(changed) => Ok(changed?),
            Err(error) => Err(VouchError::Disk(error.to_string())),
        }
    }

    /// Answers a node that starts or ends.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the answer cannot be written down.
    pub(crate) async fn judge(
        &self,
        node: NodeId,
        claim: Claim,
        mesh: &Mesh,
    ) -> Result<Verdict, Refusal> {
        if node == self.0.node {
            return Ok(if self.current() == Some(claim.next) {
                // The node has reached itself at one of the addresses.
                Verdict::Confirmed
            } else {
                Verdict::Running(format!("node {node} runs here from another disk"))
            });
        }
        if let Some(from) = mesh.connected_from(node, claim.next) {
            let why = format!("node {node} is running, and connected from {from}");
            return Ok(Verdict::Running(why));
        }
        let judged = {
            let mut peers = self.peers();
            let known = peers.last(node);
            let judged = peers.judge(node, &claim);
            judged.map_err(|objection| (known, objection.to_string()))
        };
        if let Err((known, why)) = judged {
            warn!(%node, why, "a node has started from an old disk");
            return Ok(Verdict::Outdated { known, why });
        }
        match self.save().await {
            Ok(()) => Ok(Verdict::Confirmed),
            Err(failure) => {
                let text = crate::report(&failure);
                error!(error = text, "the start of a node cannot be recorded");
                Err(Refusal::new(ErrorCode::ShardUnavailable, text))
            }
        }
    }

    /// Regularly writes to disk what peers have reported about their starts, until the node stops.
    pub(crate) async fn keep(self, stop: Stop) -> Result<(), std::convert::Infallible> {
        loop {
            tokio::select! {
                biased;
                () = stop.ended() => return Ok(()),
                () = sleep(SAVE_EVERY) => {}
            }
            if let Err(failure) = self.save().await {
                // A broken disk makes the journal stop the node, and a full disk will have room
                // again, so only warn.
                warn!(
                    error = crate::report(&failure),
                    "the records of other nodes cannot be saved"
                );
            }
        }
    }
}

/// Asks the other nodes until they confirm that this node may connect to them, or until it is
/// certain that it must not. Cancel-safe.
///
/// # Errors
/// When the node runs from another disk, or the disk fails.
pub(crate) async fn begin(
    seat: &Seat,
    broker: &Broker,
    asking: &Asking,
    mesh: &Mesh,
) -> Result<Incarnation, VouchError> {
    let (memory, synced) = (seat.memory(), broker.recovered());
    if broker.go_on_from_here().await? {
        warn!("this node recovers shards from its disk alone, as ordered");
        memory.note_recovery();
    }
    let mut away_since: Option<Instant> = None;
    let mut told = String::new();
    let doubt = memory.change(move |own| Ok(own.doubt(synced))).await?;
    match doubt {
        Some(why) if partners(seat, broker) > 0 => give_up(memory, broker, (0, why)).await?,
        Some(why) => alone::renumber(broker, why).await?,
        None => {}
    }
    loop {
        let claim = memory.change(move |own| own.claim(synced)).await?;
        memory.set_current(claim.next);
        let is_new = !claim.last.is_known() && synced == 0;
        let partners = partners(seat, broker);
        let next = if partners == 0 || is_new {
            // No other node can have a record of this disk.
            VouchStep::Begin
        } else {
            let answers = ask(seat, broker, asking, &claim).await;
            let is_majority_lost = memory.0.is_majority_lost.load(Ordering::Relaxed);
            let awaited = if is_majority_lost { 0 } else { partners };
            verdict::next(seat.node(), awaited, &answers)
        };
        if matches!(next, VouchStep::Begin | VouchStep::Wait(_)) {
            broker.set_awaits_disk_check(false);
        }
        let why = match next {
            VouchStep::Begin => return memory.change(OwnIncarnation::begin).await,
            VouchStep::GiveUp { known, why } => {
                give_up(memory, broker, (known, &why)).await?;
                continue;
            }
            VouchStep::StayAway(why) => {
                let since = *away_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= STAY_AWAY_AFTER {
                    return Err(VouchError::RunsElsewhere(why));
                }
                why
            }
            VouchStep::Wait(why) => why,
        };
        if why != told {
            info!("not connected to the others yet: {why}");
            told.clone_from(&why);
        }
        mesh.hinder(why);
        sleep(ASK_EVERY).await;
    }
}

/// Records the clean end of the node, and tells the last synced batch to the other nodes.
pub(crate) async fn end(seat: &Seat, broker: &Broker, asking: &Asking) {
    let (memory, synced) = (seat.memory(), broker.synced());
    let noted = memory.change(move |own| {
        own.end(synced)?;
        Ok(own.last())
    });
    let last = match noted.await {
        Ok(last) => last,
        Err(error) => {
            warn!(%error, "the clean end is not recorded");
            return;
        }
    };
    if memory.current() != Some(last) {
        // The other nodes have not confirmed this incarnation, so there is nothing to report.
        return;
    }
    let claim = Claim {
        next: last,
        last,
        synced,
        is_renewed: false,
    };
    let _late = timeout(GOODBYE_WITHIN, ask(seat, broker, asking, &claim)).await;
    if let Err(failure) = memory.save().await {
        warn!(
            error = crate::report(&failure),
            "the records of other nodes cannot be saved"
        );
    }
}

/// Gives up the votes of all replicas, because this disk is outdated, and numbers this start after
/// the latest one that other nodes know.
async fn give_up(
    memory: &Memory,
    broker: &Broker,
    (known, why): (u64, &str),
) -> Result<(), VouchError> {
    error!(
        why,
        "this node's disk is older than what the node had synced: its replicas do not vote any \
         more, and new ones take their places"
    );
    broker.set_awaits_disk_check(true);
    broker.renumber_only_copies().await?;
    broker.disown().await?;
    let synced = broker.recovered();
    let renewed = memory.change(move |own| own.renew(known, synced)).await?;
    memory.set_current(renewed.next);
    Ok(())
}

/// Ids and last known peer addresses of the other nodes.
pub(crate) fn others(seat: &Seat, broker: &Broker) -> BTreeMap<NodeId, String> {
    let mut others = known_nodes(seat, broker);
    others.remove(&seat.node());
    others
}

/// Ids and peer addresses of all nodes, including this one. They are from the catalogue, or from
/// the founding record while the catalogue is empty.
fn known_nodes(seat: &Seat, broker: &Broker) -> BTreeMap<NodeId, String> {
    let view = broker.catalogue().borrow().clone();
    let roster = view.roster();
    if roster.is_founded() {
        let nodes = roster.nodes();
        nodes
            .map(|(node, known)| (node, known.facts.peer_address.clone()))
            .collect()
    } else {
        let founding = seat.cluster().and_then(|cluster| cluster.founding);
        let founders = founding.iter().flat_map(Founding::founders);
        founders.map(|it| (it.node, it.peer.clone())).collect()
    }
}

/// Number of other nodes that have replicas. Nodes that were lost for good have none.
fn partners(seat: &Seat, broker: &Broker) -> usize {
    let view = broker.catalogue().borrow().clone();
    let roster = view.roster();
    if !roster.is_founded() {
        return others(seat, broker).len();
    }
    let members = roster
        .shards()
        .flat_map(|(_, shard)| shard.actual().members());
    let nodes: BTreeSet<NodeId> = members.map(|member| member.node).collect();
    nodes.iter().filter(|node| **node != seat.node()).count()
}

/// The configured addresses and the last known ones of all nodes. This node's last address counts,
/// too: after two nodes have exchanged their disks, the other one is there.
pub(crate) fn addresses(seat: &Seat, broker: &Broker) -> BTreeSet<String> {
    let (Way::Found(listed) | Way::Join(listed)) = &seat.settings().way;
    let known = known_nodes(seat, broker).into_values();
    let mut addresses: BTreeSet<String> = listed.iter().cloned().chain(known).collect();
    addresses.remove("");
    addresses
}

/// Asks the nodes at all known addresses. One of them may be this node itself, on another disk.
async fn ask(seat: &Seat, broker: &Broker, asking: &Asking, claim: &Claim) -> Vec<VouchAnswer> {
    let cluster = seat.cluster().map(|cluster| cluster.id).unwrap_or_default();
    let addresses = addresses(seat, broker);
    let asked = addresses
        .iter()
        .map(|address| asking.vouch(address, (seat.node(), &cluster), claim));
    join_all(asked).await.into_iter().flatten().collect()
}
