//! Plans the replicas of the metadata shard. Every node has one, because every node needs the
//! catalogue. A cordoned node keeps its replica as long as it has replicas of other shards.

use std::cmp::Reverse;

use millrace_engine::catalogue::{Replicas, Role, Roster, WantedReplica};
use millrace_types::{NodeId, ShardId};

use super::draft::{Draft, Drafts, zone_of};
use super::{ReplicaFate, open_nodes, stuck, voters_there};

/// Upper bound of the voters: more would make commits slower, and nothing safer.
const VOTERS_MAX: usize = 5;

/// Adds missing replicas, and makes the right number of them vote.
pub(super) fn plan(roster: &Roster, drafts: &mut Drafts) {
    let shard = ShardId::METADATA;
    let Some((replicas, draft)) = roster.shard(shard).zip(drafts.get_mut(shard)) else {
        return;
    };
    let sketch = MetadataPlanner {
        roster,
        replicas,
        draft,
    };
    if replicas.is_converged() {
        sketch.settle();
    } else {
        sketch.go_on();
    }
}

struct MetadataPlanner<'a> {
    roster: &'a Roster,
    replicas: &'a Replicas,
    draft: &'a mut Draft,
}

impl MetadataPlanner<'_> {
    /// Continues while the shard is moving to its target: gives up replicas that can never arrive,
    /// and adds one on each node without a replica.
    fn go_on(self) {
        let stuck = stuck(self.roster, ShardId::METADATA, &self.draft.wishes);
        let kept = |wish: &WantedReplica| {
            if !stuck.contains(&wish.node) {
                return Some(*wish);
            }
            // Without the catalogue, a leader could not hand over the only replica of a shard.
            self.replicas.actual().find(wish.replica?)?;
            let role = Role::Learner;
            self.keeps_view(wish)
                .then_some(WantedReplica { role, ..*wish })
        };
        self.draft.wishes = self.draft.wishes.iter().filter_map(kept).collect();
        if self.draft.voters().count() == 0 {
            // The voters that were to be replaced still have the state, so they stay.
            let there: Vec<WantedReplica> = voters_there(self.replicas).collect();
            let wishes = &mut self.draft.wishes;
            wishes.retain(|wish| there.iter().all(|it| it.node != wish.node));
            wishes.extend(there);
        }
        let is_new = |node: &NodeId| !self.replicas.nodes().any(|other| other == *node);
        let new: Vec<NodeId> = self.missing().filter(is_new).collect();
        self.draft.wishes.extend(new.into_iter().map(learner));
    }

    /// Plans the next target of a shard that has reached its present one.
    fn settle(self) {
        let voters = self.draft.voters().count();
        let wanted = odd(open_nodes(self.roster).min(VOTERS_MAX));
        let mut unsound: Vec<WantedReplica> = self
            .draft
            .voters()
            .filter(|wish| !self.is_sound(wish))
            .copied()
            .collect();
        unsound.sort_by_key(|wish| Reverse(self.fate(wish)));
        let lone = voters == 1
            && unsound
                .iter()
                .any(|wish| self.fate(wish) == ReplicaFate::Dead);
        if lone {
            // The only voter is damaged, and no other replica is known to have all of its data.
            return;
        }
        let at_once = (voters.saturating_sub(1) / 2)
            .max(1)
            .max(voters.saturating_sub(wanted));
        let wait: Vec<NodeId> = unsound.iter().skip(at_once).map(|w| w.node).collect();
        let before = self.draft.wishes.clone();
        let (roster, replicas) = (self.roster, self.replicas);
        let mut next = Vec::new();
        for mut wish in before {
            if !self.is_sound(&wish) && !wait.contains(&wish.node) {
                if !self.keeps_view(&wish) {
                    continue;
                }
                wish.role = Role::Learner;
            }
            next.push(wish);
        }
        let before = std::mem::replace(&mut self.draft.wishes, next);
        let missing: Vec<NodeId> = self.missing().collect();
        self.draft.wishes.extend(missing.into_iter().map(learner));
        let mut sketch = MetadataPlanner {
            roster,
            replicas,
            draft: self.draft,
        };
        sketch.vote(wanted);
        if sketch.draft.voters().count() == 0 {
            sketch.draft.wishes = before;
        }
    }

    /// Brings the number of voters to `wanted`, and spreads them over zones.
    fn vote(&mut self, wanted: usize) {
        while self.draft.voters().count() < wanted {
            let Some(node) = self.best_learner() else {
                break;
            };
            self.set(node, Role::Voter);
        }
        while self.draft.voters().count() > wanted {
            let Some(node) = self.worst_voter() else {
                return;
            };
            self.set(node, Role::Learner);
        }
        if let Some((voter, learner)) = self.worst_voter().zip(self.best_learner()) {
            let crowd = |node| {
                let zone = zone_of(self.roster, node);
                self.draft.voters_in(self.roster, zone)
            };
            if crowd(voter) > crowd(learner) + 1 {
                self.set(voter, Role::Learner);
                self.set(learner, Role::Voter);
            }
        }
    }

    fn set(&mut self, node: NodeId, role: Role) {
        let mut wishes = self.draft.wishes.iter_mut();
        if let Some(wish) = wishes.find(|wish| wish.node == node) {
            wish.role = role;
        }
    }

    /// The learner that should become the next voter: one in the least crowded zone, and an
    /// existing replica before a new one.
    fn best_learner(&self) -> Option<NodeId> {
        let learners = self
            .draft
            .wishes
            .iter()
            .filter(|wish| wish.role == Role::Learner && self.is_sound(wish));
        let best = learners.min_by_key(|wish| {
            let zone = zone_of(self.roster, wish.node);
            let crowd = self.draft.voters_in(self.roster, zone);
            (crowd, wish.replica.is_none(), wish.node)
        });
        best.map(|wish| wish.node)
    }

    /// The voter that should stop voting first, of those that may stay: one in the most crowded
    /// zone.
    fn worst_voter(&self) -> Option<NodeId> {
        let voters = self.draft.voters().filter(|wish| self.is_sound(wish));
        let worst = voters.max_by_key(|wish| {
            let zone = zone_of(self.roster, wish.node);
            let crowd = self.draft.voters_in(self.roster, zone);
            (crowd, wish.replica.is_none(), wish.node)
        });
        worst.map(|wish| wish.node)
    }

    /// Nodes that should have a replica and have none.
    fn missing(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.roster.nodes();
        let able = nodes.filter(|(id, node)| node.takes_replicas() && !self.draft.is_on(*id));
        able.map(|(id, _)| id)
    }

    fn fate(&self, wish: &WantedReplica) -> ReplicaFate {
        ReplicaFate::of(self.roster, ShardId::METADATA, wish)
    }

    fn is_sound(&self, wish: &WantedReplica) -> bool {
        self.fate(wish) == ReplicaFate::Stays
    }

    /// Whether a cordoned node still has replicas of data shards, and so needs the catalogue.
    fn keeps_view(&self, wish: &WantedReplica) -> bool {
        let data = self.roster.shards();
        let data = data.filter(|(id, _)| *id != ShardId::METADATA);
        let mut data = data.map(|(_, replicas)| replicas);
        self.fate(wish) == ReplicaFate::Leaves
            && data.any(|it| it.nodes().any(|node| node == wish.node))
    }
}

const fn learner(node: NodeId) -> WantedReplica {
    WantedReplica {
        node,
        role: Role::Learner,
        replica: None,
    }
}

/// Rounds down to an odd number; 0 stays 0.
const fn odd(number: usize) -> usize {
    if number.is_multiple_of(2) {
        number.saturating_sub(1)
    } else {
        number
    }
}
