//! Ways to propose commands to shards, and to ask them questions, on whichever worker they are.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_engine::{Partition, Shard};
use millrace_storage::StoredRecord;
use millrace_types::{LogId, Offset, Refusal, ShardId};

use super::Core;
use crate::base::options::{ANSWER_WAIT_MAX, ASK_WAIT_MAX};
use crate::base::refusals::unanswered;
use crate::base::reply::{Pending, Reply};
use crate::disk::bodies::is_dense;
use crate::shards::calls::current;
use crate::shards::worker::input::{Caller, Input, Proposal};

impl Core {
    /// Sends a command to its shard. The caller that the proposal names gets an answer in any case.
    pub(crate) fn propose(&self, proposal: Proposal) {
        #[cfg(test)]
        if matches!(proposal.command, Command::ConfigureQueue { .. })
            && *self.refused_configurations.lock() > 0
        {
            *self.refused_configurations.lock() -= 1;
            let refusal = crate::base::refusals::not_leader(proposal.shard, None);
            return proposal.caller.refuse(refusal);
        }
        match self.slots.serving(proposal.shard) {
            Ok(slot) => slot.inbox.send(Input::Propose(proposal)),
            Err(refusal) => proposal.caller.refuse(refusal),
        }
    }

    /// Sends a command to its shard, and returns a handle for the outcome.
    pub(crate) fn start(&self, shard: ShardId, command: Command, body: Bytes) -> Pending<Outcome> {
        let (reply, pending) = Reply::channel();
        self.propose(Proposal {
            shard,
            command,
            body,
            caller: Caller::Reply(reply),
        });
        pending
    }

    /// Proposes commands at once, in their order, and waits until all are applied.
    ///
    /// # Errors
    /// The first refusal. Later commands may be applied nevertheless, because a replica can begin
    /// to lead between two of them.
    pub(crate) async fn propose_all(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
    ) -> Result<(), Refusal> {
        let start = |command| self.start(shard, command, Bytes::new());
        let started: Vec<Pending<Outcome>> = commands.into_iter().map(start).collect();
        for pending in started {
            pending.answer().await?;
        }
        Ok(())
    }

    /// Waits for an answer for `wait` and the time that any call may take. Without an answer, it is
    /// unknown whether the command was applied.
    ///
    /// # Errors
    /// The refusal in the answer; `SHARD_UNAVAILABLE` if there is no answer in time.
    pub(crate) async fn in_time<T>(
        &self,
        wait: Duration,
        answer: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let limit = wait.saturating_add(ANSWER_WAIT_MAX);
        let answer = self.host.within(limit, answer).await;
        answer.unwrap_or_else(|| Err(unanswered()))
    }

    /// Asks a data shard a question. The question runs on the shard's worker, so it must be short.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`; `NOT_LEADER` if this node has no replica of the shard.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        shard: ShardId,
        question: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let slot = self.slots.serving(shard)?;
        let (reply, pending) = Reply::channel();
        let ask = move |shard: Result<&Shard, Refusal>| reply.answer(shard.map(question));
        slot.inbox.send(Input::Ask(shard, Box::new(ask)));
        self.soon(shard, pending.answer()).await
    }

    /// True if a partition has no message at these offsets, and has not trimmed them. An empty read
    /// does not tell: it may have met a trim, or a store that was replaced.
    pub(crate) async fn is_gap(
        &self,
        shard: ShardId,
        log: LogId,
        offsets: Range<Offset>,
    ) -> Result<bool, Refusal> {
        let is_gap = move |it: &Shard| it.partition(log).is_some_and(|it| it.is_gap(&offsets));
        self.ask(shard, is_gap).await
    }

    /// The offset below which a partition was trimmed when a read from `from` on found these
    /// records; 0 if they have no gap. A read passes over trimmed messages as it does over those
    /// that compaction has removed, and the published extent can be older than the trim.
    pub(crate) async fn trimmed_below(
        &self,
        (shard, log): (ShardId, LogId),
        from: Offset,
        found: &[StoredRecord],
    ) -> Result<Offset, Refusal> {
        if is_dense(from, found) {
            return Ok(Offset::default());
        }
        let first = move |it: &Shard| it.partition(log).map(Partition::first);
        Ok(self.ask(shard, first).await?.unwrap_or_default())
    }

    /// Waits for the answer of a worker, but not for a worker that hangs.
    ///
    /// # Errors
    /// The refusal in the answer; `SHARD_UNAVAILABLE` if there is no answer in time.
    pub(crate) async fn soon<T>(
        &self,
        shard: ShardId,
        answer: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let answer = self.host.within(ASK_WAIT_MAX, answer).await;
        answer.unwrap_or_else(|| Err(current::unsure(shard, ASK_WAIT_MAX)))
    }
}
