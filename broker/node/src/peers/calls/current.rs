//! Questions about the state of a shard that must include everything acknowledged before. They work
//! on leaders and on followers. Every wait has an upper bound.

use std::time::Duration;

use millrace_engine::Shard;
use millrace_types::{ErrorCode, LogIndex, NodeId, Refusal, ShardId};

use super::Question as Asked;
use crate::node::options::{READ_WAIT_MAX, RETRY_AFTER_MS};
use crate::node::{Node, not_leader};
use crate::peers::leaders::Led;
use crate::worker::input::{Input, Question};
use crate::worker::reply::{Pending, Reply};

impl Node {
    /// Asks a data shard about its state, with everything that is committed now. The question must
    /// be short.
    ///
    /// # Errors
    /// `NOT_LEADER` or `SHARD_UNAVAILABLE`, both retryable, if the present state cannot be
    /// determined in about the time of an election.
    pub(crate) async fn ask_current<T: Send + 'static>(
        &self,
        shard: ShardId,
        question: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let answer = async {
            match self.led(shard) {
                Led::There(node) => self.ask_behind(node, shard, question).await,
                Led::Here | Led::Nobody => {
                    let (asked, answer) = pair(question);
                    self.slots
                        .serving(shard)?
                        .inbox
                        .send(Input::AskCurrent(shard, asked));
                    answer.answer().await
                }
            }
        };
        let answer = self.host.within(READ_WAIT_MAX, answer).await;
        answer.unwrap_or_else(|| Err(unsure(shard, READ_WAIT_MAX)))
    }

    /// Asks this node's replica, which follows another node's. It answers once it has applied
    /// everything that the leader had committed.
    async fn ask_behind<T: Send + 'static>(
        &self,
        node: NodeId,
        shard: ShardId,
        question: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        if !self.hosts(shard) {
            return Err(not_leader(shard, Some(node)));
        }
        let index: u64 = self
            .ask_of(node, shard, &Asked::ReadIndex { shard }, &[])
            .await
            .map_err(harmless)?;
        let (asked, answer) = pair(question);
        let index = LogIndex::new(index);
        self.slots
            .serving(shard)?
            .inbox
            .send(Input::AskApplied(shard, index, asked));
        answer.answer().await
    }

    /// The topology revision, including everything that is committed now, if this node leads the
    /// metadata shard.
    ///
    /// # Errors
    /// If this node does not lead the shard, or cannot confirm that it does.
    pub(crate) async fn revision_here(&self) -> Result<u64, Refusal> {
        self.check_leads(ShardId::METADATA)?;
        let (reply, revision) = Reply::channel();
        self.slots
            .serving(ShardId::METADATA)?
            .inbox
            .send(Input::AskRevision(reply));
        let revision = self.host.within(READ_WAIT_MAX, revision.answer()).await;
        revision.unwrap_or_else(|| Err(unsure(ShardId::METADATA, READ_WAIT_MAX)))
    }

    /// The topology revision, including everything that is committed now, from the node that leads
    /// the metadata shard.
    ///
    /// # Errors
    /// If that node does not lead the shard, or cannot be asked.
    pub(crate) async fn revision_of(&self, node: NodeId) -> Result<u64, Refusal> {
        let asked = self.ask_of(node, ShardId::METADATA, &Asked::Revision, &[]);
        asked.await.map_err(harmless)
    }

    /// The index up to which a replica must have applied the log to answer questions about the
    /// present state.
    ///
    /// # Errors
    /// If this node does not lead the shard, or cannot confirm that it does.
    pub(super) async fn read_index(&self, shard: ShardId) -> Result<u64, Refusal> {
        self.check_leads(shard)?;
        self.ask_current(shard, |shard| shard.applied().get()).await
    }
}

/// Wraps a question so that its result can be awaited. Returns the question for the shard, and the
/// handle for the result.
fn pair<T: Send + 'static>(
    question: impl FnOnce(&Shard) -> T + Send + 'static,
) -> (Question, Pending<T>) {
    let (reply, pending) = Reply::channel();
    let asked = move |shard: Result<&Shard, Refusal>| reply.answer(shard.map(question));
    (Box::new(asked), pending)
}

/// Marks a refusal as without effect: a question changes nothing, whether or not it was answered.
fn harmless(refusal: Refusal) -> Refusal {
    Refusal {
        applied: millrace_types::Applied::No,
        ..refusal
    }
}

/// The refusal for a question that was not answered in time.
pub(crate) fn unsure(shard: ShardId, waited: Duration) -> Refusal {
    let text = format!("no leader of shard {shard} has answered within {waited:?}");
    Refusal::new(ErrorCode::ShardUnavailable, text)
        .with("shard", shard.to_string())
        .retry_after_millis(RETRY_AFTER_MS)
}
