//! Decides where the replicas of all shards belong: a pure function from the roster to changes of
//! the roster.
//!
//! Every node has a replica of the metadata shard, and up to five of these vote. A data shard has
//! as many voters as its class or the cluster's replication says, if there are enough nodes. They
//! are spread over zones first, and then over nodes by the number of replicas that these have. A
//! new shard begins with all of its voters. Leaders are spread over nodes in the same way,
//! unless the cluster has load: then `balance` moves them.
//!
//! Promises: there are no changes where none are needed. A shard that is moving to its target gets
//! another target only if it cannot reach that one. At most a minority of a shard's voters, or one,
//! is replaced at a time, and few shards move at a time. Repeated planning reaches a state that
//! needs no more changes. The planner does not know which nodes are alive: a node that is gone for
//! good has to be cordoned, or replaced by another node at its address.

mod data;
mod draft;
mod metadata;

use millrace_engine::catalogue::{
    Hosting, KnownNode, Replicas, Role, Roster, RosterCommand, WantedReplica,
};
use millrace_types::{NodeId, ShardId};

use draft::{Drafts, NodeLoads};

/// Upper bound of the data shards that move at a time: each may send its whole state over the
/// network.
const MOVES_MAX: usize = 4;

/// The changes that are needed; empty if all replicas are where they belong, or on their way there.
pub(crate) fn plan(roster: &Roster) -> Vec<RosterCommand> {
    plan_with(roster, PreferredLeaders::Spread)
}

/// As `plan`, but only a shard without a fit preferred leader gets another one.
pub(crate) fn plan_keeping_leaders(roster: &Roster) -> Vec<RosterCommand> {
    plan_with(roster, PreferredLeaders::Keep)
}

/// The shards that have not reached their target, or get another one in the next plan.
pub(crate) fn moving(roster: &Roster) -> Vec<ShardId> {
    let due = plan_keeping_leaders(roster);
    let is_due = |id: ShardId| {
        due.iter()
            .any(|it| matches!(it, RosterCommand::Place { shard, .. } if *shard == id))
    };
    let shards = roster.shards();
    shards
        .filter_map(|(id, it)| (!it.is_converged() || is_due(id)).then_some(id))
        .collect()
}

/// The part of `plan` that changes preferred leaders.
pub(crate) fn spread_by_count(roster: &Roster) -> Vec<RosterCommand> {
    let mut drafts = Drafts::of(roster);
    spread_leaders(roster, &mut drafts, PreferredLeaders::Spread);
    drafts.commands()
}

/// What happens to the preferred leaders of a node that leads more shards than others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PreferredLeaders {
    Spread,
    Keep,
}

fn plan_with(roster: &Roster, preferred: PreferredLeaders) -> Vec<RosterCommand> {
    if !roster.is_founded() {
        return Vec::new();
    }
    let mut drafts = Drafts::of(roster);
    metadata::plan(roster, &mut drafts);
    data::plan(roster, &mut drafts);
    spread_leaders(roster, &mut drafts, preferred);
    let mut commands = drafts.commands();
    let is_over = |(id, node): &(NodeId, &KnownNode)| {
        matches!(node.hosting, Hosting::Replaced { .. }) && !roster.is_in_use(*id)
    };
    let over = roster.nodes().filter(is_over);
    commands.extend(over.map(|(node, _)| RosterCommand::ForgetNode { node }));
    commands
}

/// What happens to a replica. Replicas with later variants are replaced first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaFate {
    /// The replica may stay on its node.
    Stays,
    /// The node must not have replicas any more.
    Leaves,
    /// The replica is damaged, or the disk of its node is lost.
    Dead,
}

impl ReplicaFate {
    fn of(roster: &Roster, shard: ShardId, wish: &WantedReplica) -> Self {
        let Some(known) = roster.node(wish.node) else {
            return Self::Dead;
        };
        let lost = known.lost.get(&shard).copied();
        if wish.replica.is_some() && lost == wish.replica {
            return Self::Dead;
        }
        match known.hosting {
            Hosting::Open => Self::Stays,
            Hosting::Cordoned => Self::Leaves,
            Hosting::Replaced { .. } => Self::Dead,
        }
    }
}

/// The nodes in the target of a moving shard that can never get their replica, because it is
/// damaged or its node must not have replicas any more. Empty if no voter has the shard's state any
/// more.
fn stuck(roster: &Roster, shard: ShardId, wishes: &[WantedReplica]) -> Vec<NodeId> {
    let Some(replicas) = roster.shard(shard) else {
        return Vec::new();
    };
    let is_there = |wish: &WantedReplica| {
        let actual = wish.replica.and_then(|id| replicas.actual().find(id));
        actual.is_some_and(|it| it.role == wish.role)
    };
    let is_stuck = |wish: &&WantedReplica| match ReplicaFate::of(roster, shard, wish) {
        ReplicaFate::Stays => false,
        ReplicaFate::Leaves => !is_there(wish),
        ReplicaFate::Dead => true,
    };
    let has_state =
        |wish: &WantedReplica| ReplicaFate::of(roster, shard, wish) != ReplicaFate::Dead;
    if !voters_there(replicas).any(|wish| has_state(&wish)) {
        return Vec::new();
    }
    wishes.iter().filter(is_stuck).map(|w| w.node).collect()
}

/// The voters that a shard has, as its leader has reported them.
fn voters_there(replicas: &Replicas) -> impl Iterator<Item = WantedReplica> {
    let voters = replicas.actual().members().iter();
    let voters = voters.filter(|it| it.role == Role::Voter);
    voters.map(|it| WantedReplica {
        node: it.node,
        role: it.role,
        replica: Some(it.replica),
    })
}

/// Number of nodes that may have replicas.
fn open_nodes(roster: &Roster) -> usize {
    let open = |(_, node): &(NodeId, &KnownNode)| node.hosting == Hosting::Open;
    roster.nodes().filter(open).count()
}

/// Chooses a leader for each shard with several voters, and relieves nodes that lead more shards
/// than others. A shard that is moving keeps its leader if that may stay.
fn spread_leaders(roster: &Roster, drafts: &mut Drafts, preferred: PreferredLeaders) {
    let mut leads = NodeLoads::default();
    for draft in drafts.iter() {
        leads.extend(draft.leader);
    }
    let shards: Vec<ShardId> = roster.shards().map(|(shard, _)| shard).collect();
    for shard in shards {
        let rests = roster.shard(shard).is_some_and(|it| it.is_converged());
        let Some(draft) = drafts.get_mut(shard) else {
            continue;
        };
        let voters = draft.voters().count();
        let stays =
            |wish: &&WantedReplica| ReplicaFate::of(roster, shard, wish) == ReplicaFate::Stays;
        let fit: Vec<NodeId> = draft.voters().filter(stays).map(|w| w.node).collect();
        let fits = |node: &NodeId| voters > 1 && fit.contains(node);
        if let Some(former) = draft.leader.filter(|node| !fits(node)) {
            leads.remove(former);
            draft.lead(None);
        }
        if !rests && !draft.is_changed() {
            continue;
        }
        let best = fit.iter().copied().filter(fits);
        let Some(best) = best.min_by_key(|node| (leads.of(*node), *node)) else {
            continue;
        };
        match draft.leader {
            Some(_) if preferred == PreferredLeaders::Keep => continue,
            Some(leader) if leads.of(leader) < leads.of(best) + 2 => continue,
            Some(leader) => leads.remove(leader),
            None => {}
        }
        leads.add(best);
        draft.lead(Some(best));
    }
}
