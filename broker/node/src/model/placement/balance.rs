//! Decides, round by round, which leader should move so that nodes have equal loads. Pure.
//!
//! Promises: at most one leader moves in `PATIENCE_ROUNDS`, and only if the roster and the nodes
//! that answer have stayed the same for that long. A move begins only if the smoothed loads have
//! called for it in all these rounds, and the latest loads do as well, so neither noise nor a
//! single burst moves anything. Steady loads lead to a state without moves. Replicas never move, so
//! zones stay as they are.

mod layout;

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::catalogue::{Hosting, Roster, RosterCommand, WantedReplica};
use millrace_types::{NodeId, ShardId};

use layout::{LeaderLayout, LeaderMove};

/// A round has this part of the weight in a smoothed load. Until there are that many, all rounds
/// weigh the same, because the first may have seen a shard that had only just got its leader.
const SMOOTHING_PARTS: u64 = 8;
/// Rounds before each move.
pub(super) const PATIENCE_ROUNDS: u32 = 6;
/// The same while a node is drained or silent. It is probably restarting, and takes its shards back
/// afterwards.
pub(super) const ABSENCE_ROUNDS: u32 = 30;
/// A busy cluster becomes idle below this part of the load that makes an idle one busy.
const IDLE_PARTS: u64 = 4;

/// What a round has decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BalanceStep {
    /// The cluster is idle, so leaders are spread by their number.
    ByCount,
    /// Preferred leaders stay where they are.
    Keep,
    /// One shard gets another preferred leader.
    Move(RosterCommand),
}

/// The shards that a node leads, each with its load.
pub(crate) type ShardLoads = Vec<(ShardId, u64)>;

/// What the leader of the catalogue remembers between rounds.
#[derive(Debug)]
pub(crate) struct Balancer {
    /// The load of all shards from which on an idle cluster is busy.
    busy_load: u64,
    /// True at first: the last leader of the catalogue may have spread leaders by load.
    is_busy: bool,
    is_first_round: bool,
    /// The node that has last reported each shard.
    leaders: BTreeMap<ShardId, NodeId>,
    latest: BTreeMap<ShardId, u64>,
    smoothed: BTreeMap<ShardId, u64>,
    /// Number of rounds in each smoothed load, up to `SMOOTHING_PARTS`.
    rounds: BTreeMap<ShardId, u64>,
    /// The revision of the roster, and the nodes that could lead, in the last round.
    circumstances: (u64, BTreeSet<NodeId>),
    /// Moves that help only together, the next one at the end.
    moves: Vec<LeaderMove>,
    /// True once the first of these moves is made. The others then follow whatever the loads are.
    has_begun: bool,
    /// Rounds for which the next move has waited.
    waited: u32,
}

impl Balancer {
    pub(crate) fn new(busy_load: u64) -> Self {
        Self {
            busy_load,
            is_busy: true,
            is_first_round: true,
            leaders: BTreeMap::new(),
            latest: BTreeMap::new(),
            smoothed: BTreeMap::new(),
            rounds: BTreeMap::new(),
            circumstances: (0, BTreeSet::new()),
            moves: Vec::new(),
            has_begun: false,
            waited: 0,
        }
    }

    /// Takes the reports of the nodes that have answered.
    pub(crate) fn round(
        &mut self,
        roster: &Roster,
        reports: &BTreeMap<NodeId, ShardLoads>,
    ) -> BalanceStep {
        self.smooth(roster, reports);
        let open = roster.nodes().filter(|(_, it)| it.hosting == Hosting::Open);
        let open: Vec<NodeId> = open.map(|(node, _)| node).collect();
        let all_answer = open.iter().all(|node| reports.contains_key(node));
        if std::mem::take(&mut self.is_first_round) && !all_answer {
            // A silent node may have had all the load. The next round finds it at other nodes.
            return BalanceStep::Keep;
        }
        let total = self.smoothed.values().sum::<u64>();
        self.is_busy = total >= self.busy_load / if self.is_busy { IDLE_PARTS } else { 1 };
        if !self.is_busy {
            self.moves.clear();
            return BalanceStep::ByCount;
        }
        let able = roster.nodes();
        let able = able.filter(|(node, it)| it.may_lead() && reports.contains_key(node));
        let able: BTreeSet<NodeId> = able.map(|(node, _)| node).collect();
        let patience = match able.len() < open.len() {
            true => ABSENCE_ROUNDS,
            false => PATIENCE_ROUNDS,
        };
        let layout = |loads| LeaderLayout::of(roster, &able, &self.leaders, loads);
        let (smoothed, latest) = (layout(&self.smoothed), layout(&self.latest));
        let circumstances = (roster.revision(), able);
        if self.circumstances != circumstances {
            self.circumstances = circumstances;
            self.waited = 0;
        }
        self.review(&smoothed);
        let Some(next) = self.moves.last().copied() else {
            return BalanceStep::Keep;
        };
        self.waited = self.waited.saturating_add(1);
        if self.waited < patience || !(self.has_begun || latest.is_worthwhile(&self.moves)) {
            return BalanceStep::Keep;
        }
        self.waited = 0;
        command(roster, next).map_or(BalanceStep::Keep, BalanceStep::Move)
    }

    /// A shard that no node has reported keeps its load.
    fn smooth(&mut self, roster: &Roster, reports: &BTreeMap<NodeId, ShardLoads>) {
        for (node, loads) in reports {
            for (shard, load) in loads.iter().filter(|(it, _)| roster.shard(*it).is_some()) {
                // The bound keeps all sums from overflowing, whatever a node reports.
                let load = (*load).min(u32::MAX.into());
                if (self.leaders.insert(*shard, *node)).is_some_and(|before| before != *node) {
                    // A new leader has counted only a part of the round.
                    continue;
                }
                self.latest.insert(*shard, load);
                let rounds = self.rounds.entry(*shard).or_default();
                *rounds = (*rounds + 1).min(SMOOTHING_PARTS);
                let smoothed = self.smoothed.entry(*shard).or_default();
                *smoothed = (*smoothed * (*rounds - 1) + load) / *rounds;
            }
        }
    }

    /// Forgets the moves that are made, and looks for others if the rest is of no use.
    fn review(&mut self, layout: &LeaderLayout) {
        if self.moves.pop_if(|next| layout.is_made(*next)).is_some() {
            self.has_begun = true;
        }
        let holds = match self.has_begun {
            true => self.moves.iter().all(|it| layout.is_possible(*it)),
            false => layout.is_worthwhile(&self.moves),
        };
        if self.moves.is_empty() || !holds {
            self.moves = layout.best_moves();
            self.has_begun = false;
            self.waited = 0;
        }
    }
}

/// The command that changes the preferred leader, and nothing else.
fn command(roster: &Roster, next: LeaderMove) -> Option<RosterCommand> {
    let target = roster.shard(next.shard)?.target();
    let replicas = target.replicas().iter().map(|it| WantedReplica {
        node: it.node,
        role: it.role,
        replica: Some(it.replica),
    });
    Some(RosterCommand::Place {
        shard: next.shard,
        revision: target.revision(),
        replicas: replicas.collect(),
        leader: Some(next.to),
    })
}
