//! Plans the replicas of data shards.

use std::cmp::Reverse;

use millrace_engine::catalogue::{Replicas, Role, Roster, WantedReplica};
use millrace_types::{NodeId, ShardId};

use super::draft::{Draft, Drafts, NodeLoads, zone_of};
use super::{MOVES_MAX, ReplicaFate, open_nodes, stuck, voters_there};

/// Gives each shard the right number of replicas, on nodes that may have them. Once that is done,
/// moves replicas from nodes with many to nodes with few.
pub(super) fn plan(roster: &Roster, drafts: &mut Drafts) {
    let mut load = NodeLoads::default();
    for (_, draft) in drafts.data() {
        load.extend(draft.wishes.iter().map(|wish| wish.node));
    }
    let data = || roster.shards().filter(|(id, _)| *id != ShardId::METADATA);
    let mut moving = data().filter(|(_, it)| !it.is_converged()).count();
    let mut changed = false;
    for (shard, replicas) in data() {
        let Some(draft) = drafts.get_mut(shard) else {
            continue;
        };
        let mut sketch = DataPlanner {
            roster,
            shard,
            draft,
            load: &mut load,
        };
        let size = size(roster, replicas);
        if !replicas.is_converged() {
            changed |= sketch.unstick(replicas, size);
        } else if replicas.is_unborn() {
            // A new shard has no state to send, and its queues wait for it.
            changed |= sketch.repair(size);
        } else if moving < MOVES_MAX && sketch.repair(size) {
            changed = true;
            moving += 1;
        }
    }
    if moving == 0 && !changed {
        balance(roster, drafts, &mut load);
    }
}

/// Number of voters that a shard should have.
fn size(roster: &Roster, replicas: &Replicas) -> usize {
    let replication = replicas.class().replication;
    let replication = replication.unwrap_or_else(|| roster.replication());
    let replication = usize::try_from(replication).unwrap_or(1);
    replication.min(open_nodes(roster)).max(1)
}

/// The target of one shard while it is planned.
struct DataPlanner<'a> {
    roster: &'a Roster,
    shard: ShardId,
    draft: &'a mut Draft,
    load: &'a mut NodeLoads,
}

impl DataPlanner<'_> {
    fn fate(&self, wish: &WantedReplica) -> ReplicaFate {
        ReplicaFate::of(self.roster, self.shard, wish)
    }

    /// Replaces the replicas of a target that can never arrive. Returns whether there were any.
    fn unstick(&mut self, replicas: &Replicas, size: usize) -> bool {
        let stuck = stuck(self.roster, self.shard, &self.draft.wishes);
        if stuck.is_empty() {
            return false;
        }
        for node in stuck {
            self.drop_from(node);
        }
        while self.draft.wishes.len() < size {
            // An existing voter is preferred: a new replica on its node would have to wait for its
            // removal.
            let is_left = |wish: &WantedReplica| {
                self.fate(wish) == ReplicaFate::Stays && !self.draft.is_on(wish.node)
            };
            if let Some(wish) = voters_there(replicas).find(is_left) {
                self.keep(wish);
                continue;
            }
            let others = |node: &NodeId| !replicas.nodes().any(|other| other == *node);
            let Some(node) = self.candidate(others) else {
                break;
            };
            self.put_on(node);
        }
        if self.draft.wishes.is_empty() {
            // All voters have to leave, and no other node can take the shard yet.
            voters_there(replicas).for_each(|wish| self.keep(wish));
        }
        true
    }

    /// Removes surplus replicas, replaces those that have to leave, and adds missing ones. Returns
    /// whether the target has changed.
    fn repair(&mut self, size: usize) -> bool {
        let have = self.draft.wishes.len();
        if have > size {
            for _ in size..have {
                if let Some(node) = self.most_dispensable() {
                    self.drop_from(node);
                }
            }
            return true;
        }
        let wishes = self.draft.wishes.iter().copied();
        let mut unsound: Vec<WantedReplica> = wishes
            .filter(|w| self.fate(w) != ReplicaFate::Stays)
            .collect();
        unsound.sort_by_key(|wish| Reverse(self.fate(wish)));
        let mut changed = false;
        let minority = (have.saturating_sub(1) / 2).max(1);
        for wish in unsound.into_iter().take(minority) {
            if have == 1 && self.fate(&wish) == ReplicaFate::Dead {
                // The only replica is damaged, and no other replica has its data, so it has to
                // stay.
                break;
            }
            self.drop_from(wish.node);
            if let Some(node) = self.candidate(|_| true) {
                self.put_on(node);
                changed = true;
            } else {
                self.keep(wish);
            }
        }
        while self.draft.wishes.len() < size {
            let Some(node) = self.candidate(|_| true) else {
                break;
            };
            self.put_on(node);
            changed = true;
        }
        changed
    }

    /// The best node for another replica: in the least crowded zone, and with the fewest replicas.
    /// A new shard takes absent nodes last, because it needs a majority to begin.
    fn candidate(&self, suits: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let is_new = (self.roster.shard(self.shard)).is_some_and(Replicas::is_unborn);
        let nodes = self.roster.nodes();
        let able = nodes.filter(|(id, node)| node.takes_replicas() && !self.draft.is_on(*id));
        let able = able.map(|(id, _)| id).filter(suits);
        able.min_by_key(|node| {
            let zone = zone_of(self.roster, *node);
            let crowd = self.draft.voters_in(self.roster, zone);
            let is_avoided = is_new && self.roster.absent().contains(node);
            (is_avoided, crowd, self.load.of(*node), *node)
        })
    }

    /// The node that should lose its replica first: one that must not have it, or else one in the
    /// most crowded zone.
    fn most_dispensable(&self) -> Option<NodeId> {
        let worst = self.draft.wishes.iter().max_by_key(|wish| {
            let zone = zone_of(self.roster, wish.node);
            let crowd = self.draft.voters_in(self.roster, zone);
            let load = self.load.of(wish.node);
            (self.fate(wish), crowd, load, wish.node)
        });
        worst.map(|wish| wish.node)
    }

    fn put_on(&mut self, node: NodeId) {
        self.keep(WantedReplica {
            node,
            role: Role::Voter,
            replica: None,
        });
    }

    fn keep(&mut self, wish: WantedReplica) {
        self.load.add(wish.node);
        self.draft.wishes.push(wish);
        // Existing replicas keep their order, so that an unchanged target compares equal.
        self.draft
            .wishes
            .sort_by_key(|wish| (wish.replica.is_none(), wish.replica));
    }

    fn drop_from(&mut self, node: NodeId) {
        self.load.remove(node);
        self.draft.wishes.retain(|wish| wish.node != node);
    }
}

/// The move of a replica from one node to another.
#[derive(Clone, Copy, Debug)]
struct Move {
    shard: ShardId,
    from: NodeId,
    to: NodeId,
}

/// Moves replicas from nodes with many to nodes with few, and out of crowded zones. Each move
/// improves the spread over zones, or leaves it as it is and improves the spread over nodes. So the
/// moves cannot go on for ever.
fn balance(roster: &Roster, drafts: &mut Drafts, load: &mut NodeLoads) {
    for _ in 0..MOVES_MAX {
        let Some(best) = best_move(roster, drafts, load) else {
            return;
        };
        let Some(draft) = drafts.get_mut(best.shard) else {
            return;
        };
        let (shard, from, to) = (best.shard, best.from, best.to);
        let mut sketch = DataPlanner {
            roster,
            shard,
            draft,
            load,
        };
        sketch.drop_from(from);
        sketch.put_on(to);
    }
}

fn best_move(roster: &Roster, drafts: &Drafts, load: &NodeLoads) -> Option<Move> {
    let nodes: Vec<NodeId> = roster
        .nodes()
        .filter(|(_, node)| node.takes_replicas())
        .map(|(id, _)| id)
        .collect();
    let mut best: Option<((usize, usize), Move)> = None;
    for (shard, draft) in drafts.data().filter(|(_, draft)| !draft.is_changed()) {
        for from in draft.wishes.iter().map(|wish| wish.node) {
            for to in nodes.iter().copied().filter(|to| !draft.is_on(*to)) {
                let Some(gain) = gain(roster, draft, load, (from, to)) else {
                    continue;
                };
                if best.as_ref().is_none_or(|(other, _)| gain > *other) {
                    best = Some((gain, Move { shard, from, to }));
                }
            }
        }
    }
    best.map(|(_, best)| best)
}

/// How much a move improves the spread over zones and, if that stays the same, over nodes; `None`
/// if it does not improve anything.
fn gain(
    roster: &Roster,
    draft: &Draft,
    load: &NodeLoads,
    (from, to): (NodeId, NodeId),
) -> Option<(usize, usize)> {
    let (old, new) = (zone_of(roster, from), zone_of(roster, to));
    let zones = if old == new {
        0
    } else {
        let crowd = |zone| draft.voters_in(roster, zone);
        crowd(old).checked_sub(crowd(new) + 1)?
    };
    let nodes = load.of(from).saturating_sub(load.of(to));
    (zones > 0 || nodes > 1).then_some((zones, nodes))
}
