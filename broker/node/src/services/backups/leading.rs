//! Passes the calls of a cut to the replicas of this node, and gathers their answers. All replicas
//! are told before the first answer is awaited.

use std::time::Duration;

use millrace_types::{ErrorCode, Refusal, ShardId, Term};

use super::Backups;
use crate::base::reply::{Pending, Reply};
use crate::model::cuts::LogEnd;
use crate::shards::shard_replica::cutting::CutStep;
use crate::shards::worker::input::Input;

/// How long replicas may take for a step, of which the longest is a commit. A disk that takes
/// longer counts as hanging.
const STEP_WITHIN: Duration = Duration::from_secs(6);

impl Backups {
    /// Answers `CutCall::Pause`.
    pub(crate) async fn pause(
        &self,
        cut: u64,
        shards: Vec<(ShardId, Term)>,
    ) -> Result<Vec<LogEnd>, Refusal> {
        let pause = |(shard, term)| self.step_of_cut(shard, cut, |it| CutStep::Pause(term, it));
        let pending = shards.into_iter().map(pause).collect();
        self.answers_of_cut(pending, "paused").await
    }

    /// Answers `CutCall::Append`.
    pub(crate) async fn append_cut(
        &self,
        cut: u64,
        ends: Vec<LogEnd>,
    ) -> Result<Duration, Refusal> {
        let append = |end: LogEnd| self.step_of_cut(end.shard, cut, |it| CutStep::Append(end, it));
        let pending = ends.into_iter().map(append).collect();
        let pauses = self.answers_of_cut(pending, "committed the cut").await?;
        Ok(pauses.into_iter().max().unwrap_or_default())
    }

    /// Carries out `CutCall::Resume`.
    pub(crate) fn resume(&self, cut: u64, shards: Vec<ShardId>) {
        for shard in shards {
            self.tell_of_cut(shard, cut, CutStep::Resume);
        }
    }

    pub(super) fn step_of_cut<T: Send + 'static>(
        &self,
        shard: ShardId,
        cut: u64,
        step: impl FnOnce(Reply<T>) -> CutStep,
    ) -> (ShardId, Pending<T>) {
        let (reply, pending) = Reply::channel();
        self.tell_of_cut(shard, cut, step(reply));
        (shard, pending)
    }

    pub(super) async fn answers_of_cut<T>(
        &self,
        pending: Vec<(ShardId, Pending<T>)>,
        done: &str,
    ) -> Result<Vec<T>, Refusal> {
        let (mut late, mut answers) = (self.host.sleep(STEP_WITHIN), Vec::new());
        for (shard, pending) in pending {
            answers.push(tokio::select! {
                biased;
                answer = pending.answer() => answer?,
                () = &mut late => {
                    let text = format!("shard {shard} has not {done} within {STEP_WITHIN:?}");
                    return Err(Refusal::new(ErrorCode::ShardUnavailable, text));
                }
            });
        }
        Ok(answers)
    }

    fn tell_of_cut(&self, shard: ShardId, cut: u64, step: CutStep) {
        match self.slots.serving(shard) {
            Ok(slot) => slot.inbox.send(Input::Cut(shard, cut, step)),
            Err(refusal) => step.refuse(refusal),
        }
    }
}
