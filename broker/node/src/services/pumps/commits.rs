//! Ends the commits with inputs in several shards, in case the nodes that began them do not. The
//! sweep starts this job while a shard has any.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use millrace_engine::Shard;
use millrace_engine::commit::{AttemptId, CommitStep};
use millrace_engine::outcome::Outcome;
use millrace_types::{Refusal, ShardId};

use super::Pumps;
use crate::base::options::STEP_MESSAGES_MAX;

/// The home is asked about leases that stay pinned for this long, which covers an election.
const PINNED_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(pumps: &Pumps, shard: ShardId) -> Result<(), Refusal> {
    let (finished, resolved) = join(finish(pumps, shard), resolve(pumps, shard)).await;
    finished.and(resolved)
}

/// Tells other shards what this one has committed, and forgets what all of them know.
async fn finish(pumps: &Pumps, home: ShardId) -> Result<(), Refusal> {
    let by_shards = |shard: &Shard| {
        let mut all: BTreeMap<Vec<ShardId>, Vec<AttemptId>> = BTreeMap::new();
        for (attempt, shards) in shard.commits().unfinished() {
            all.entry(shards.to_vec()).or_default().push(attempt);
        }
        all
    };
    let mut each = Vec::new();
    for (shards, attempts) in pumps.ask(home, by_shards).await? {
        each.push(async move {
            for some in attempts.chunks(STEP_MESSAGES_MAX) {
                let mut steps = Vec::new();
                for shard in &shards {
                    steps.push(pumps.order_step(*shard, CommitStep::Finish(some.to_vec())));
                }
                for finished in join_all(steps).await {
                    finished?;
                }
                pumps
                    .order_step(home, CommitStep::Forget(some.to_vec()))
                    .await?;
            }
            Ok::<(), Refusal>(())
        });
    }
    join_all(each).await.into_iter().collect()
}

/// Ends the pins that are overdue, as their homes decide.
async fn resolve(pumps: &Pumps, shard: ShardId) -> Result<(), Refusal> {
    let pinned = |shard: &Shard| {
        let pinned = shard.commits().pinned();
        BTreeSet::from_iter(pinned.map(|(attempt, leases)| (attempt, leases.home)))
    };
    let before = pumps.ask(shard, pinned).await?;
    if before.is_empty() {
        return Ok(());
    }
    pumps.host.sleep(PINNED_MAX).await;
    let (now, mut each) = (pumps.ask(shard, pinned).await?, Vec::new());
    for &(attempt, home) in now.intersection(&before) {
        each.push(async move {
            let step = pumps.resolve_attempt(home, attempt).await?;
            pumps.order_step(shard, step).await.map(drop)
        });
    }
    join_all(each).await.into_iter().collect()
}

impl Pumps {
    /// Proposes a step without records, and does not wait long for its outcome.
    pub(crate) async fn order_step(
        &self,
        shard: ShardId,
        step: CommitStep,
    ) -> Result<Outcome, Refusal> {
        self.soon(shard, self.order(shard, step.into(), Bytes::new()))
            .await
    }

    /// The step that ends the pins of an attempt. The home aborts one that it has not committed.
    pub(crate) async fn resolve_attempt(
        &self,
        home: ShardId,
        attempt: AttemptId,
    ) -> Result<CommitStep, Refusal> {
        let outcome = self.order_step(home, CommitStep::Resolve(attempt)).await?;
        Ok(match outcome {
            Outcome::Committed(_) => CommitStep::Finish(vec![attempt]),
            _ => CommitStep::Release(attempt),
        })
    }
}
