//! Carries out what `balance` decides, while this node leads the catalogue: asks all nodes for the
//! loads of their shards, and proposes other preferred leaders.
//!
//! Loads are in no log. A new leader of the catalogue asks at once, and leaves leaders where they
//! are until it knows that the cluster is idle.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures::future::join_all;
use millrace_engine::catalogue::{Hosting, Roster, RosterCommand};
use millrace_types::{NodeId, OPERATIONS_LEVEL};

use crate::model::placement::balance::{BalanceStep, Balancer, ShardLoads};
use crate::model::placement::plan::spread_by_count;
use crate::model::placement::standing::name;
use crate::shards::core::Core;

/// A node counts as silent if it does not answer within this part of a round.
const ANSWER_PARTS: u32 = 5;

/// The task that spreads leaders by load. It ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Balancing {
    is_idle: Arc<AtomicBool>,
}

impl Balancing {
    /// Starts the task, if the cluster has several nodes and all of them can report loads.
    pub(crate) fn start(core: &Arc<Core>, roster: &Roster) -> Option<Self> {
        if roster.feature_level() < OPERATIONS_LEVEL || roster.nodes().count() < 2 {
            return None;
        }
        let is_idle = Arc::new(AtomicBool::new(false));
        let balancer = Balancer::new(core.options.busy_load);
        let task = run(Arc::downgrade(core), Arc::downgrade(&is_idle), balancer);
        core.spawn(task);
        Some(Self { is_idle })
    }

    /// True if the cluster is known to have so little load that leaders are spread by count.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle.load(Ordering::SeqCst)
    }
}

/// Does not keep the node alive between rounds.
async fn run(weak: Weak<Core>, is_idle: Weak<AtomicBool>, mut balancer: Balancer) {
    while let Some(core) = weak.upgrade().filter(|_| is_idle.strong_count() > 0) {
        let next_round = core.host.sleep(core.options.load_interval);
        let reports = reports(&core).await;
        let step = balancer.round(&core.roster(), &reports);
        match is_idle.upgrade() {
            Some(is_idle) => is_idle.store(step == BalanceStep::ByCount, Ordering::SeqCst),
            None => return,
        }
        let commands = match step {
            // The planner does this itself for all later rosters.
            BalanceStep::ByCount => spread_by_count(&core.roster()),
            BalanceStep::Keep => Vec::new(),
            BalanceStep::Move(command) => {
                if let RosterCommand::Place {
                    shard,
                    leader: Some(leader),
                    ..
                } = &command
                {
                    let to = name(*leader);
                    tracing::info!(%shard, %to, "a leader moves to even out the load");
                }
                vec![command]
            }
        };
        let proposals = commands.into_iter();
        let proposals = proposals.map(|command| core.propose_catalogue(command.into()));
        for outcome in join_all(proposals).await {
            if let Err(refusal) = outcome {
                tracing::debug!(%refusal, "a preferred leader stays until a later round");
            }
        }
        drop(core);
        next_round.await;
    }
}

/// The loads of the nodes that answer in time.
async fn reports(core: &Core) -> BTreeMap<NodeId, ShardLoads> {
    let (roster, own) = (core.roster(), core.id());
    let within = core.options.load_interval / ANSWER_PARTS;
    let mut asked = Vec::new();
    for (other, known) in roster.nodes() {
        if other != own && !matches!(known.hosting, Hosting::Replaced { .. }) {
            asked.push(async move { Some((other, core.loads_of(other, within).await?)) });
        }
    }
    let others = join_all(asked).await.into_iter().flatten();
    others.chain([(own, core.loads_here())]).collect()
}
