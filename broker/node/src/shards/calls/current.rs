//! Reads of a shard's state or of the catalogue that must include everything acknowledged before.
//! They work on leaders and on followers. Every wait has an upper bound.

use std::sync::Arc;
use std::time::Duration;

use millrace_engine::Shard;
use millrace_engine::catalogue::Topology;
use millrace_types::{ErrorCode, LogIndex, NodeId, Refusal, ShardId};

use super::{at_leader, rpc};
use crate::base::options::{NAMES_SOUGHT_MAX, READ_WAIT_MAX, RETRY_AFTER_MS};
use crate::base::refusals::{not_leader, not_yet};
use crate::base::reply::{Pending, Reply};
use crate::shards::core::Core;
use crate::shards::worker::input::{Input, Question};
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

rpc! {
    /// The index up to which a replica must have applied the log to know a shard's present state.
    11: ReadIndexRpc { shard: ShardId } -> u64 => |core: Core| core.read_index(shard).await;
    /// The present revision of the topology.
    13: RevisionRpc {} -> u64 => |core: Core| core.revision_here().await;
}

impl Core {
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
            .call(node, shard, &ReadIndexRpc { shard }, &[])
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
        let asked = self.call(node, ShardId::METADATA, &RevisionRpc {}, &[]);
        asked.await.map_err(harmless)
    }

    /// The index up to which a replica must have applied the log to answer questions about the
    /// present state.
    ///
    /// # Errors
    /// If this node does not lead the shard, or cannot confirm that it does.
    async fn read_index(&self, shard: ShardId) -> Result<u64, Refusal> {
        self.check_leads(shard)?;
        self.ask_current(shard, |shard| shard.applied().get()).await
    }

    /// This node's view of the catalogue, as soon as it has one. After about the time of an
    /// election, returns the view without a catalogue, which says why there is none.
    pub(crate) async fn first_view(&self) -> Arc<CatalogueView> {
        let known = self.await_view(|view| {
            let refusal = view.topology().err();
            refusal.is_none_or(|refusal| refusal.code != ErrorCode::NotLeader)
        });
        let known = self.host.within(READ_WAIT_MAX, known).await;
        known.unwrap_or_else(|| self.view())
    }

    /// The catalogue with everything that was declared before this call.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`, `OVERLOADED`: the current catalogue is not available now.
    pub(crate) async fn current_view(&self) -> Result<Arc<CatalogueView>, Refusal> {
        let Ok(_seat) = self.catalogue.lookups.try_acquire() else {
            let text = format!("{NAMES_SOUGHT_MAX} calls look for unknown names already");
            return Err(Refusal::new(ErrorCode::Overloaded, text)
                .with("limit", NAMES_SOUGHT_MAX.to_string())
                .retry_after_millis(RETRY_AFTER_MS));
        };
        let seek = async {
            let revision = self.current_revision().await?;
            Ok(self.await_topology(revision).await)
        };
        let view = self.host.within(READ_WAIT_MAX, seek).await;
        view.unwrap_or_else(|| Err(unsure(ShardId::METADATA, READ_WAIT_MAX)))
    }

    /// The current revision of the topology. Retries until a leader of the catalogue answers.
    async fn current_revision(&self) -> Result<u64, Refusal> {
        loop {
            let mut leaders = self.peers.leaders.watch();
            let asked = at_leader(RevisionRpc {}, self, ShardId::METADATA).await;
            match asked.map_err(harmless) {
                Err(refusal) if refusal.code == ErrorCode::NotLeader => {}
                asked => return asked,
            }
            let pause = Duration::from_millis(RETRY_AFTER_MS);
            tokio::select! {
                biased;
                // Without a replica, each failed question changes the guess of the leader.
                Ok(()) = leaders.changed(), if self.hosts(ShardId::METADATA) => {}
                () = self.host.sleep(pause) => {}
            }
        }
    }

    /// Waits without a limit until this node has a revision of the topology, or a later one.
    pub(super) async fn await_topology(&self, revision: u64) -> Arc<CatalogueView> {
        let has_come = |it: &Topology| it.revision() >= revision;
        self.await_view(|it| it.topology().is_ok_and(has_come))
            .await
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
    not_yet(text).with("shard", shard.to_string())
}
