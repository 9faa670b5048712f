//! What this node must know about shards of which it has no replica. Retention of a partition waits
//! for the bound queues in those shards, so this node asks for their cursors. Queues on this node
//! may be bound to partitions in those shards, so it asks for their extents, and wakes the pumps.
//!
//! Promises: as long as the cursor of a bound queue is unknown, retention removes nothing that the
//! queue may need. Leaders on other nodes are asked only if there are such bindings. Does not
//! decide what is trimmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millrace_types::{LogId, Offset, ShardId};
use parking_lot::{Mutex, MutexGuard};

use crate::shards::core::Core;
use crate::shards::hooks::{Job, ShardHooks};

/// Interval between two rounds. It is the longest time until a queue notices a new message in a
/// partition of which its node has no replica.
const ROUND_EVERY: Duration = Duration::from_millis(200);
/// Number of rounds that one call of `look` starts: enough until housekeeping calls it again.
const ROUNDS: usize = 5;
/// Upper bound of the partitions in one question.
const PARTITIONS_MAX: usize = 10_000;

/// Cursors in shards of which this node has no replica.
#[derive(Debug, Default)]
pub(crate) struct Neighbours {
    state: Mutex<NeighbourState>,
    running: AtomicBool,
}

/// The messages that retention has to keep for bound queues in shards of which this node has no
/// replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// No messages.
    Nothing,
    /// Everything from this offset on.
    From(Offset),
}

#[derive(Debug, Default)]
struct NeighbourState {
    plan: Arc<Plan>,
    /// By partition and shard: the lowest cursor of the shard's queues, or `None` if none of them
    /// is bound to the partition. If there is no entry, the cursor is unknown.
    cursors: BTreeMap<(LogId, ShardId), Option<Offset>>,
}

/// The questions for one topology revision and the present replicas of this node.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    revision: u64,
    /// Data shards of which this node has no replica.
    elsewhere: BTreeSet<ShardId>,
    /// By partition on this node: the shards without a replica here that have queues bound to it.
    bound: BTreeMap<LogId, BTreeSet<ShardId>>,
    /// By shard without a replica here: its partitions to which queues on this node are bound.
    partitions: BTreeMap<ShardId, Vec<LogId>>,
}

impl Core {
    /// The first offset of a partition that some bound queue may not have read.
    pub(crate) fn lowest_cursor(&self, partition: LogId) -> Option<Offset> {
        let lowest = self.catalogue.logs.lowest_cursor(partition);
        match self.peers.neighbours.hold(self, partition) {
            Hold::From(cursor) => Some(lowest.map_or(cursor, |lowest| lowest.min(cursor))),
            Hold::Nothing => lowest,
        }
    }
}

impl Neighbours {
    /// The messages of a partition that retention has to keep for bound queues in shards of which
    /// this node has no replica.
    pub(crate) fn hold(&self, core: &Core, partition: LogId) -> Hold {
        let revision = core.catalogue.view.borrow().revision();
        let (here, elsewhere) = shards(core);
        if here
            .iter()
            .any(|shard| core.catalogue.logs.configured(*shard) < revision)
        {
            // A replica that is new or behind may not know of a bound queue yet.
            return Hold::From(Offset::default());
        }
        if elsewhere.is_empty() {
            return Hold::Nothing;
        }
        let state = self.lock();
        let is_current = state.plan.revision == revision;
        if !is_current || state.plan.elsewhere != elsewhere {
            return Hold::From(Offset::default());
        }
        let mut lowest: Option<Offset> = None;
        for shard in state.plan.bound.get(&partition).into_iter().flatten() {
            let cursor = match state.cursors.get(&(partition, *shard)) {
                Some(Some(cursor)) => *cursor,
                // No queue of that shard is bound to the partition any more.
                Some(None) => continue,
                None => Offset::default(),
            };
            lowest = Some(lowest.map_or(cursor, |lowest| lowest.min(cursor)));
        }
        lowest.map_or(Hold::Nothing, Hold::From)
    }

    /// Whether the plan has any questions, or is outdated.
    pub(crate) fn asks(&self, core: &Core) -> bool {
        let elsewhere = shards_elsewhere(core);
        if elsewhere.is_empty() {
            return false;
        }
        let plan = Arc::clone(&self.lock().plan);
        let is_current = plan.revision == core.catalogue.view.borrow().revision();
        !is_current
            || plan.elsewhere != elsewhere
            || !plan.bound.is_empty()
            || !plan.partitions.is_empty()
    }

    /// Starts some rounds of questions, unless they are running already. Called about once a
    /// second.
    pub(crate) fn look(core: &Arc<Core>, hooks: &Arc<dyn ShardHooks>) {
        if shards_elsewhere(core).is_empty() {
            return;
        }
        if core.peers.neighbours.running.swap(true, Ordering::AcqRel) {
            return;
        }
        let (core, hooks) = (Arc::clone(core), Arc::clone(hooks));
        let host = Arc::clone(&core.host);
        host.spawn(Box::pin(async move {
            for _ in 0..ROUNDS {
                if core.check_serving().is_err() {
                    break;
                }
                core.peers.neighbours.round(&core, &*hooks).await;
                core.host.sleep(ROUND_EVERY).await;
            }
            core.peers
                .neighbours
                .running
                .store(false, Ordering::Release);
        }));
    }

    async fn round(&self, core: &Core, hooks: &dyn ShardHooks) {
        let plan = self.plan(core);
        let mut by_shard: BTreeMap<ShardId, Vec<LogId>> = BTreeMap::new();
        for (partition, shards) in &plan.bound {
            for shard in shards {
                by_shard.entry(*shard).or_default().push(*partition);
            }
        }
        for (shard, partitions) in by_shard {
            for some in partitions.chunks(PARTITIONS_MAX) {
                self.ask_cursors(core, &plan, shard, some).await;
            }
        }
        for (shard, partitions) in &plan.partitions {
            for some in partitions.chunks(PARTITIONS_MAX) {
                wake(core, hooks, *shard, some).await;
            }
        }
    }

    async fn ask_cursors(&self, core: &Core, plan: &Plan, shard: ShardId, partitions: &[LogId]) {
        let answer = core.cursors_there(shard, partitions.to_vec()).await;
        let mut state = self.lock();
        let known = answer.ok().filter(|answer| {
            // An older state may lack a queue that was bound later, so its cursors are not used.
            answer.revision >= plan.revision && answer.lowest.len() == partitions.len()
        });
        let Some(known) = known else {
            // Known cursors stay valid, because a cursor never goes back. The cursor of a queue
            // that was bound later stays unknown until its shard has applied the plan's revision.
            return;
        };
        for (partition, cursor) in partitions.iter().zip(known.lowest) {
            state.cursors.insert((*partition, shard), cursor);
        }
    }

    /// The present plan. When it changes, the known cursors are dropped.
    fn plan(&self, core: &Core) -> Arc<Plan> {
        let view = core.view();
        let elsewhere = shards_elsewhere(core);
        let known = Arc::clone(&self.lock().plan);
        if known.revision == view.revision() && known.elsewhere == elsewhere {
            return known;
        }
        let mut plan = Plan {
            revision: view.revision(),
            elsewhere,
            ..Plan::default()
        };
        let topology = view.topology().ok();
        for (queue_shard, topic) in topology.iter().flat_map(|topology| topology.bound()) {
            let topic = view.lookup(topic);
            for (shard, partition) in topic.iter().flat_map(|topic| topic.partitions()) {
                match (
                    plan.elsewhere.contains(&queue_shard),
                    plan.elsewhere.contains(shard),
                ) {
                    (true, false) => {
                        plan.bound
                            .entry(*partition)
                            .or_default()
                            .insert(queue_shard);
                    }
                    (false, true) => plan.partitions.entry(*shard).or_default().push(*partition),
                    (true, true) | (false, false) => {}
                }
            }
        }
        for partitions in plan.partitions.values_mut() {
            partitions.sort_unstable();
            partitions.dedup();
        }
        let plan = Arc::new(plan);
        let mut state = self.lock();
        state.plan = Arc::clone(&plan);
        state.cursors.clear();
        plan
    }

    fn lock(&self) -> MutexGuard<'_, NeighbourState> {
        self.state.lock()
    }
}

/// Wakes the pumps of queues that have not reached the end of partitions in a shard of which this
/// node has no replica.
async fn wake(core: &Core, hooks: &dyn ShardHooks, home: ShardId, partitions: &[LogId]) {
    let Ok(extents) = core.extents_there(home, partitions.to_vec()).await else {
        return;
    };
    for (partition, extent) in partitions.iter().zip(extents) {
        let Some(extent) = extent else {
            continue;
        };
        for bound in core.catalogue.logs.lagging_shards(*partition, extent.end) {
            hooks.ensure_running(Job::from(bound));
        }
    }
}

/// Data shards of which this node has no replica that serves.
fn shards_elsewhere(core: &Core) -> BTreeSet<ShardId> {
    shards(core).1
}

/// Data shards of which this node has a replica that serves, and all other data shards.
fn shards(core: &Core) -> (BTreeSet<ShardId>, BTreeSet<ShardId>) {
    let shards = (1..=core.data_shards()).map(ShardId::new);
    shards.partition(|shard| core.hosts(*shard))
}
