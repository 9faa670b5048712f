//! Continues shards after a loss, when a person orders it: after disks were restored from copies,
//! or after a majority of a shard's replicas was lost for good. The module `choice` decides and is
//! pure.

pub(crate) mod choice;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use millrace_cluster::Stop;
use millrace_node::{Broker, RecoveredShard, Recovery};
use millrace_storage::RecoveryOrder;
use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};
use tokio::time::sleep;
use tracing::warn;

use self::choice::{Choice, ShardCopy, better, choose, has_missed_recovery, waiting};
use crate::founding::asking::Asking;
use crate::founding::seat::Seat;
use crate::mesh::Mesh;
use crate::vouching::{addresses, others};

/// Interval at which the node checks whether its shards need an order to continue.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// An order to continue shards from their latest copies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restore {
    /// Nodes that a person has declared as lost for good.
    pub(crate) without: BTreeSet<NodeId>,
    /// Reports what would happen, without doing it.
    pub(crate) is_dry_run: bool,
}

/// Copies of shards on all nodes that answer.
struct Found {
    copies: Vec<ShardCopy>,
    /// Address of each other node.
    addresses: BTreeMap<NodeId, String>,
    /// Known nodes that do not answer.
    silent: Vec<NodeId>,
}

/// Continues each shard that cannot elect a leader from its latest copy, and skips all numbers that
/// lost entries may have used. Returns for each shard from which copy it continues.
///
/// # Errors
/// `NODE_IN_USE` when a node does not answer, `SHARD_UNAVAILABLE` when this node does not run yet
/// or an order does not reach its node.
pub(crate) async fn restore(
    seat: &Seat,
    asking: &Asking,
    wanted: &Restore,
) -> Result<Vec<Choice>, Refusal> {
    let broker = running(seat)?;
    let found = find(seat, &broker, asking).await;
    let silent = found.silent.iter();
    let silent: Vec<&NodeId> = silent.filter(|it| !wanted.without.contains(it)).collect();
    if let Some(node) = silent.first() {
        let text = format!(
            "node {node} does not answer, and may have the latest copy: start it, or leave it out \
             if it is gone for good"
        );
        return Err(Refusal::new(ErrorCode::NodeInUse, text).with("node", node.to_string()));
    }
    let choices = choose(&found.copies, found.silent.len());
    if wanted.is_dry_run {
        return Ok(choices.into_values().collect());
    }
    let mut orders: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
    for (shard, choice) in &choices {
        match choice {
            Choice::Led(_) => broker.begin_anew(*shard, broker.wall()).await?,
            Choice::From(copy) => orders.entry(copy.node).or_default().push(*shard),
        }
    }
    // This node comes last, because the order may make it restart.
    let own = orders.remove(&seat.node());
    // A node whose copy is damaged must not keep the orders from the others.
    let mut ordered = Ok(());
    for (node, shards) in orders {
        let address = found.addresses.get(&node).cloned().unwrap_or_default();
        if let Err(why) = asking.recover(&address, node, &shards).await {
            let text = format!("node {node} does not carry out its part of the order: {why}");
            ordered = Err(Refusal::new(ErrorCode::ShardUnavailable, text));
        }
    }
    if let Some(shards) = own {
        recover(seat, asking, seat.node(), &shards).await?;
    }
    ordered.map(|()| choices.into_values().collect())
}

/// Like `restore`, for a node that is the only one of its cluster.
///
/// # Errors
/// If a shard is damaged, or the cluster's feature level is too low.
pub(crate) async fn restore_alone(
    broker: &Broker,
    is_dry_run: bool,
) -> Result<Vec<Choice>, Refusal> {
    let copies = copies(broker.node_id(), broker).await;
    for copy in copies.iter().filter(|_| !is_dry_run) {
        broker.begin_anew(copy.shard, broker.wall()).await?;
    }
    Ok(copies.into_iter().map(Choice::Led).collect())
}

/// Recovers shards from this node's replicas alone: the named shards, or all that have no leader.
/// Returns `None` if the node has to restart for that, because its disk was restored from a copy.
///
/// # Errors
/// `INVALID_ARGUMENT` if the order is for another node, `NODE_IN_USE` if no shard has lost a
/// majority or another node has a better copy, `SHARD_UNAVAILABLE` if the broker does not run yet.
pub(crate) async fn recover(
    seat: &Seat,
    asking: &Asking,
    node: NodeId,
    named: &[ShardId],
) -> Result<Option<Vec<RecoveredShard>>, Refusal> {
    let (own, broker) = (seat.node(), running(seat)?);
    check_addressed(&broker, node)?;
    let found = find(seat, &broker, asking).await;
    let (ours, theirs): (Vec<_>, Vec<_>) = found.copies.iter().partition(|it| it.node == own);
    let is_meant = |it: &&ShardCopy| {
        let is_named = named.is_empty() || named.contains(&it.shard);
        is_named && (!it.is_led || it.is_outdated)
    };
    let outdated = broker.outdated();
    let is_damaged = |it: &&ShardCopy| it.is_outdated && !outdated.contains(&it.shard);
    let (damaged, meant): (Vec<_>, Vec<_>) =
        ours.into_iter().filter(is_meant).partition(is_damaged);
    if let (Some(ShardCopy { shard, .. }), []) = (damaged.first(), &meant[..]) {
        let text = format!(
            "the replica of shard {shard} on node {own} is damaged: go on from another node, or \
             use --empty-shard if it is the only one; nothing was changed"
        );
        return Err(Refusal::new(ErrorCode::NodeInUse, text));
    }
    if let Some(later) = meant.iter().find_map(|copy| better(copy, &found.copies)) {
        // A learner never doubts its last leader, and so ignores an order.
        let first = match later.is_led {
            true => ", after a restart if it has no vote",
            false => "",
        };
        // The operator finds the node by the words after its id.
        let text = format!(
            "node {} has a later replica of shard {} than node {own}: go on from that one{first}; \
             nothing was changed",
            later.node, later.shard
        );
        return Err(Refusal::new(ErrorCode::NodeInUse, text));
    }
    let at = broker.wall();
    if !meant.iter().any(|copy| copy.is_outdated) {
        let mut answering: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for copy in theirs {
            let outdated = answering.entry(copy.node).or_default();
            outdated.extend(copy.is_outdated.then_some(copy.shard));
        }
        let recovery = Recovery {
            answering,
            shards: (!named.is_empty()).then(|| named.to_vec()),
            at,
        };
        let recovered = broker.recover(recovery).await?;
        seat.memory().note_recovery();
        return Ok(Some(recovered));
    }
    let shards = meant.iter().map(|copy| copy.shard).collect();
    broker.recover_at_next_start(&RecoveryOrder { shards, at })?;
    Ok(None)
}

/// Copies of a node's own replicas.
pub(crate) async fn copies(node: NodeId, broker: &Broker) -> Vec<ShardCopy> {
    let replicas = broker.replicas().await.into_iter();
    let copy = |(shard, facts): (ShardId, millrace_node::ShardFacts)| ShardCopy {
        node,
        shard,
        reached: facts.reached,
        is_outdated: facts.unavailable.is_some(),
        is_led: facts.is_led,
    };
    replicas.map(copy).collect()
}

/// Reports on `/readyz` whether shards need an order, and notices one that another node has carried
/// out, until the node stops.
pub(crate) async fn watch(
    seat: Seat,
    broker: Broker,
    asking: Asking,
    mesh: Mesh,
    stop: Stop,
) -> Result<(), Infallible> {
    let mut told = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = sleep(LOOK_EVERY) => {}
        }
        let mut shards = Vec::new();
        if !broker.outdated().is_empty() || !broker.leaderless().is_empty() {
            let found = find(&seat, &broker, &asking).await;
            shards = waiting(&found.copies, found.silent.len());
            if has_missed_recovery(seat.node(), &found.copies) {
                seat.memory().note_recovery();
            }
        }
        if shards == told {
            continue;
        }
        let listed = shards.iter().map(ToString::to_string);
        let listed = listed.collect::<Vec<_>>().join(", ");
        let why = if shards.is_empty() {
            String::new()
        } else {
            format!(
                "the disks of most nodes are older than what they had synced: shards {listed} wait \
                 for `millrace restore`, which goes on from the latest copies"
            )
        };
        if !why.is_empty() {
            warn!("{why}");
        }
        mesh.await_order(why);
        told = shards;
    }
}

/// Refuses an order that names another node.
pub(crate) fn check_addressed(broker: &Broker, node: NodeId) -> Result<(), Refusal> {
    let own = broker.node_id();
    if node != own {
        let text = format!("this is node {own}: call the control port of node {node}");
        return Err(Refusal::new(ErrorCode::InvalidArgument, text));
    }
    Ok(())
}

pub(crate) fn running(seat: &Seat) -> Result<Broker, Refusal> {
    seat.broker().ok_or_else(|| {
        let text = format!("node {} does not run yet", seat.node());
        Refusal::new(ErrorCode::ShardUnavailable, text)
    })
}

/// Asks all other nodes for their copies.
async fn find(seat: &Seat, broker: &Broker, asking: &Asking) -> Found {
    let cluster = seat.cluster().map(|cluster| cluster.id).unwrap_or_default();
    let others = others(seat, broker);
    let places = addresses(seat, broker);
    let asked = places.iter().map(|address| async {
        let copies = asking.copies(address, &cluster).await.ok()?;
        Some((address.clone(), copies))
    });
    let mut found = Found {
        copies: copies(seat.node(), broker).await,
        addresses: BTreeMap::new(),
        silent: Vec::new(),
    };
    for (address, (node, copies)) in join_all(asked).await.into_iter().flatten() {
        // Several addresses may lead to the same node, also to this one.
        if node != seat.node() && found.addresses.insert(node, address).is_none() {
            found.copies.extend(copies);
        }
    }
    let is_silent = |node: &&NodeId| !found.addresses.contains_key(node);
    found.silent = others.keys().filter(is_silent).copied().collect();
    found
}
