//! The loads that leaders put on nodes, and the search for moves that even them out.
//!
//! Moves are worthwhile if they clearly lower the highest load among the nodes that they touch, or
//! narrow a wide gap between two nodes without reversing it. So a shard that alone overloads any
//! node stays where it is, and no move is undone by the next.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::catalogue::{Role, Roster};
use millrace_types::{NodeId, ShardId};

/// Loads count as even while none differs from their mean by more than this part of it. The gap
/// between two loads is wide if it exceeds this part of the higher one, and of the mean.
const EVEN_PARTS: u64 = 4;
/// Moves have to lower the highest load by this part of it, and of the mean.
const RELIEF_PARTS: u64 = 8;
/// A shard with at most this part of a node's mean load is light, and is spread by count.
const LIGHT_PARTS: u64 = 128;
/// Upper bound of the moves that are planned together. A leader can only move to a node with a
/// replica, which may have to give a shard away first.
const CHAIN_MAX: usize = 3;
/// Upper bound of the chains of one length that are tried: some milliseconds. Nine nodes with 18
/// shards have about 600, and more shards leave more choice among single moves.
const CHAINS_MAX: usize = 10_000;

/// The move of a shard's leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderMove {
    pub(super) shard: ShardId,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
}

/// The data shards that each node leads, and where else they could be led.
#[derive(Debug, Default)]
pub(super) struct LeaderLayout {
    /// The leader and the load of each shard.
    shards: BTreeMap<ShardId, (NodeId, u64)>,
    nodes: BTreeMap<NodeId, LeadingNode>,
    mean: u64,
}

#[derive(Debug, Default)]
struct LeadingNode {
    load: u64,
    shards: usize,
    /// All moves that are possible from this node.
    moves: Vec<LeaderMove>,
}

impl LeaderLayout {
    /// A shard counts for its preferred leader if that is `able` to lead, because it is there or
    /// will be soon. Otherwise it counts for the node in `leaders`.
    pub(super) fn of(
        roster: &Roster,
        able: &BTreeSet<NodeId>,
        leaders: &BTreeMap<ShardId, NodeId>,
        loads: &BTreeMap<ShardId, u64>,
    ) -> Self {
        let mut layout = Self::default();
        let nodes = able.iter().map(|node| (*node, LeadingNode::default()));
        layout.nodes.extend(nodes);
        for (shard, replicas) in roster.shards().filter(|(it, _)| *it != ShardId::METADATA) {
            let preferred = replicas.target().leader().filter(|it| able.contains(it));
            let Some(from) = preferred.or_else(|| leaders.get(&shard).copied()) else {
                continue;
            };
            let Some(node) = layout.nodes.get_mut(&from) else {
                continue;
            };
            let load = loads.get(&shard).copied().unwrap_or(0);
            layout.shards.insert(shard, (from, load));
            node.load += load;
            node.shards += 1;
            if !replicas.is_converged() {
                continue;
            }
            for voter in replicas.target().replicas() {
                let to = voter.node;
                let lost = roster.node(to).and_then(|known| known.lost.get(&shard));
                let is_sound = voter.role == Role::Voter && lost != Some(&voter.replica);
                if is_sound && to != from && able.contains(&to) {
                    node.moves.push(LeaderMove { shard, from, to });
                }
            }
        }
        let total: u64 = layout.nodes.values().map(|node| node.load).sum();
        layout.mean = total.checked_div(able.len() as u64).unwrap_or(0);
        layout
    }

    /// The shortest chain of moves that is worthwhile, the first to be made at the end. Empty if
    /// there is none.
    pub(super) fn best_moves(&self) -> Vec<LeaderMove> {
        let singles = || self.nodes.values().flat_map(|node| &node.moves).copied();
        let mut chains: Vec<Vec<LeaderMove>> = singles().map(|it| vec![it]).collect();
        for length in (1..=CHAIN_MAX).filter(|_| !self.is_even()) {
            if length > 1 {
                let longer = chains.iter().flat_map(|chain| self.continuations(chain));
                chains = longer.take(CHAINS_MAX).collect();
            }
            let rated = chains.iter().filter_map(|it| Some((self.merit(it)?, it)));
            if let Some((_, best)) = rated.max_by_key(|(merit, _)| *merit) {
                return best.clone();
            }
        }
        let light = singles().filter(|it| self.spreads_light_shard(*it));
        let best = light.max_by_key(|it| self.nodes[&it.from].shards - self.nodes[&it.to].shards);
        best.into_iter().collect()
    }

    pub(super) fn is_made(&self, one: LeaderMove) -> bool {
        (self.shards.get(&one.shard)).is_some_and(|(leader, _)| *leader == one.to)
    }

    pub(super) fn is_possible(&self, one: LeaderMove) -> bool {
        (self.nodes.get(&one.from)).is_some_and(|node| node.moves.contains(&one))
    }

    pub(super) fn is_worthwhile(&self, chain: &[LeaderMove]) -> bool {
        let evens_loads = || !self.is_even() && self.merit(chain).is_some();
        let evens_counts = || matches!(chain, [one] if self.spreads_light_shard(*one));
        chain.iter().all(|it| self.is_possible(*it)) && (evens_loads() || evens_counts())
    }

    fn is_even(&self) -> bool {
        let mut nodes = self.nodes.values();
        nodes.all(|node| node.load.abs_diff(self.mean) <= self.mean / EVEN_PARTS)
    }

    /// The chains in which the node at the end of this one gives another shard away. A chain is of
    /// no use unless it begins at its busiest node, and with a shard that relieves it.
    fn continuations(&self, chain: &[LeaderMove]) -> impl Iterator<Item = Vec<LeaderMove>> {
        let end = chain.last().and_then(|last| self.nodes.get(&last.to));
        let end = end.filter(|end| {
            let (from, load) = self.shards[&chain[0].shard];
            let first = self.nodes[&from].load;
            end.load <= first && self.is_clear_relief(first, load)
        });
        let next = end.into_iter().flat_map(|node| &node.moves);
        let next = next.filter(|next| chain.iter().all(|it| it.shard != next.shard));
        next.map(|next| chain.iter().chain([next]).copied().collect())
    }

    /// By how much possible moves lower the highest load of their nodes, and the highest load that
    /// they cause on the way. `None` if they help too little.
    fn merit(&self, chain: &[LeaderMove]) -> Option<(u64, Reverse<u64>)> {
        let touched = chain.iter().flat_map(|it| [it.from, it.to]);
        let mut loads: BTreeMap<NodeId, u64> =
            touched.map(|it| (it, self.nodes[&it].load)).collect();
        let (before, mut peak) = (*loads.values().max()?, 0);
        for one in chain.iter().rev() {
            let (_, load) = self.shards[&one.shard];
            *loads.get_mut(&one.from)? -= load;
            *loads.get_mut(&one.to)? += load;
            peak = loads[&one.to].max(peak);
        }
        let relief = before.checked_sub(*loads.values().max()?)?;
        let narrows_gap = matches!(chain, [one] if self.narrows_gap(*one));
        (narrows_gap || self.is_clear_relief(before, relief)).then_some((relief, Reverse(peak)))
    }

    fn is_clear_relief(&self, load: u64, relief: u64) -> bool {
        relief > load.max(self.mean) / RELIEF_PARTS
    }

    /// A node with many shards gets no clear relief from any one of them.
    fn narrows_gap(&self, one: LeaderMove) -> bool {
        let (from, to) = (self.nodes[&one.from].load, self.nodes[&one.to].load);
        let (gap, (_, load)) = (from.saturating_sub(to), self.shards[&one.shard]);
        gap > from.max(self.mean) / EVEN_PARTS && load <= gap / 2 && !self.is_light(load)
    }

    const fn is_light(&self, load: u64) -> bool {
        load <= self.mean / LIGHT_PARTS
    }

    /// True if a possible move evens out the numbers of shards, and burdens no node.
    fn spreads_light_shard(&self, one: LeaderMove) -> bool {
        let (from, to) = (&self.nodes[&one.from], &self.nodes[&one.to]);
        let (_, load) = self.shards[&one.shard];
        self.is_light(load) && from.shards >= to.shards + 2 && to.load + load <= self.mean
    }
}
