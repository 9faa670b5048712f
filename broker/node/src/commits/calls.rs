//! The questions of a commit to the leaders of its shards. None changes anything.

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::commit::{AttemptId, CommitReceipt, CommitStep, TargetDemand};
use millrace_engine::outcome::Outcome;
use millrace_types::{Refusal, ShardId};
use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::peers::calls::Question;
use crate::peers::leaders::Led;

/// The answer to each is `()`, or a refusal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum CommitCall {
    /// Whether targets have room.
    Targets(Vec<TargetDemand>),
    /// Whether a step would succeed.
    Check(CommitStep),
    /// Waits until the messages have arrived, or one of their targets turns out to be full.
    Arrival(CommitReceipt),
}

impl Node {
    pub(super) async fn call_for_commit(
        &self,
        shard: ShardId,
        call: CommitCall,
    ) -> Result<(), Refusal> {
        match self.led(shard) {
            Led::There(node) => {
                self.ask_of(node, shard, &Question::Commit(shard, call), &[])
                    .await
            }
            Led::Here | Led::Nobody => self.answer_for_commit(shard, call).await,
        }
    }

    pub(crate) async fn answer_for_commit(
        &self,
        shard: ShardId,
        call: CommitCall,
    ) -> Result<(), Refusal> {
        self.check_leads(shard)?;
        match call {
            CommitCall::Targets(all) => {
                self.check_room_of(shard)?;
                let check = move |it: &Shard| all.iter().try_for_each(|one| it.check_demand(one));
                self.ask(shard, check).await?
            }
            CommitCall::Check(step) => {
                if matches!(&step, CommitStep::Decide(it) if !it.sizes.is_empty()) {
                    self.check_room_of(shard)?;
                }
                let check = move |it: &Shard| it.check_commit(&step).map(drop);
                // A leader that was replaced would take the leases of its successor for stale.
                match self.ask(shard, check.clone()).await? {
                    Ok(()) => Ok(()),
                    Err(_) => self.ask_current(shard, check).await?,
                }
            }
            CommitCall::Arrival(it) => self.soon(shard, self.await_arrival(shard, it)).await,
        }
    }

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
