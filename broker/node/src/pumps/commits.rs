//! Ends the commits with inputs in several shards, in case the nodes that began them do not. The
//! sweep starts this job while a shard has any.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join_all};
use millrace_engine::Shard;
use millrace_engine::commit::{AttemptId, CommitStep};
use millrace_types::{Refusal, ShardId};

use super::STEP_MESSAGES_MAX;
use crate::node::Node;

/// The home is asked about leases that stay pinned for this long, which covers an election.
const PINNED_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(node: &Node, shard: ShardId) -> Result<(), Refusal> {
    let (finished, resolved) = join(finish(node, shard), resolve(node, shard)).await;
    finished.and(resolved)
}

/// Tells other shards what this one has committed, and forgets what all of them know.
async fn finish(node: &Node, home: ShardId) -> Result<(), Refusal> {
    let by_shards = |shard: &Shard| {
        let mut all: BTreeMap<Vec<ShardId>, Vec<AttemptId>> = BTreeMap::new();
        for (attempt, shards) in shard.commits().unfinished() {
            all.entry(shards.to_vec()).or_default().push(attempt);
        }
        all
    };
    let mut each = Vec::new();
    for (shards, attempts) in node.ask(home, by_shards).await? {
        each.push(async move {
            for some in attempts.chunks(STEP_MESSAGES_MAX) {
                let mut steps = Vec::new();
                for shard in &shards {
                    steps.push(node.order_step(*shard, CommitStep::Finish(some.to_vec())));
                }
                for finished in join_all(steps).await {
                    finished?;
                }
                node.order_step(home, CommitStep::Forget(some.to_vec()))
                    .await?;
            }
            Ok::<(), Refusal>(())
        });
    }
    join_all(each).await.into_iter().collect()
}

/// Ends the pins that are overdue, as their homes decide.
async fn resolve(node: &Node, shard: ShardId) -> Result<(), Refusal> {
    let pinned = |shard: &Shard| {
        let pinned = shard.commits().pinned();
        BTreeSet::from_iter(pinned.map(|(attempt, leases)| (attempt, leases.home)))
    };
    let before = node.ask(shard, pinned).await?;
    if before.is_empty() {
        return Ok(());
    }
    node.host.sleep(PINNED_MAX).await;
    let (now, mut each) = (node.ask(shard, pinned).await?, Vec::new());
    for &(attempt, home) in now.intersection(&before) {
        each.push(async move {
            let step = node.resolve_attempt(home, attempt).await?;
            node.order_step(shard, step).await.map(drop)
        });
    }
    join_all(each).await.into_iter().collect()
}
