//! The task of a lane. It has one batch under way, and repeats it until the target answers. A node
//! that stays silent is removed from the catalogue, and skipped only after that.

use std::sync::Arc;
use std::time::Duration;

use millrace_types::{ErrorCode, LiveSource, NodeId, Refusal, ShardId};
use tokio::sync::Semaphore;

use super::hub::{ExchangeHub, LiveOutcome};
use super::lanes::{LaneId, LaneTarget, NumberedBatch};
use crate::base::pipeline::Pipeline;
use crate::base::refusals::{draining, unanswered};
use crate::view::catalogue_view::CatalogueView;

/// Upper bound of the calls to one node or shard that all exchanges have under way, so that the
/// other calls between nodes keep their places.
const CALLS_MAX: usize = 4;
/// Pause before a batch is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time without an answer after which a node is probed.
const SILENCE: Duration = Duration::from_millis(1_200);
/// Time for the answer to a probe. Together with `SILENCE`, it is the lease on the view.
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// Failed probes after which a node is removed although only QoS 0 waits for it. That ends its
/// watchers with QoS 1 too, so it must not follow from a short interruption.
const IDLE_PROBES: u32 = 8;
/// The messages of a lane are refused when a batch has had no answer for this long.
const PATIENCE: Duration = Duration::from_secs(60);

impl ExchangeHub {
    pub(super) async fn run_lane(self: Arc<Self>, id: LaneId) {
        let ended = tokio::select! {
            biased;
            () = self.live.stopped.cancelled() => Err(draining()),
            ended = self.empty_lane(id) => ended,
        };
        if let Err(refusal) = ended {
            self.close_lane(id, &refusal);
        }
    }

    async fn empty_lane(&self, id: LaneId) -> Result<(), Refusal> {
        while let Some(batch) = self.next_batch(id) {
            let answers = self.live.host.within(PATIENCE, self.send_batch(id, &batch));
            let answers = answers.await;
            let is_full = matches!(&answers, Some(Err(it)) if it.code == ErrorCode::DiskFull);
            if is_full && batch.len() > 1 && matches!(id.source, LiveSource::Node { .. }) {
                Box::pin(self.send_singly(id, batch)).await?;
                continue;
            }
            drop(batch);
            match (answers, id.source) {
                (Some(answers), _) => self.settle(id, &answers?),
                (None, LiveSource::Node { .. }) => self.refuse_publishes(id, &unanswered()),
                (None, LiveSource::Outbox(_)) => return Err(unanswered()),
                (None, LiveSource::DeadLetters(_)) => {}
            }
        }
        Ok(())
    }

    /// Settles the messages that a shard has stored before it refused the rest of their batch. They
    /// would otherwise come again under new numbers.
    async fn send_singly(&self, id: LaneId, batch: NumberedBatch) -> Result<(), Refusal> {
        for message in batch {
            let one = vec![message];
            let answers = self.live.host.within(PATIENCE, self.send_batch(id, &one));
            let answers = answers.await.ok_or_else(unanswered)??;
            self.settle(id, &answers);
        }
        Ok(())
    }

    /// Returns one answer for each message.
    async fn send_batch(
        &self,
        id: LaneId,
        batch: &NumberedBatch,
    ) -> Result<Vec<LiveOutcome>, Refusal> {
        let node = match id.target {
            LaneTarget::Shard(shard) => return self.send_to_shard(id, shard, batch).await,
            LaneTarget::Node(node) => node,
        };
        while self.is_listener(node) {
            tokio::select! {
                biased;
                Some(answers) = self.send_to_node(id, node, batch) => return Ok(answers),
                () = self.remove_if_silent(id, node) => {}
            }
        }
        Ok(vec![LiveOutcome::default(); batch.len()])
    }

    async fn send_to_shard(
        &self,
        id: LaneId,
        shard: ShardId,
        batch: &NumberedBatch,
    ) -> Result<Vec<LiveOutcome>, Refusal> {
        let calls = self.calls(id.target);
        loop {
            // The semaphore is never closed.
            let turn = calls.acquire().await;
            let offered =
                (self.live).offer_to_inboxes(shard, id.source, &self.exchange, batch.clone());
            match offered.await {
                Ok(hits) if hits.len() == batch.len() => {
                    let reach = |is_hit| LiveOutcome {
                        is_hit,
                        pause_ms: 0,
                    };
                    return Ok(hits.into_iter().map(reach).collect());
                }
                Ok(_) => return Err(unanswered()),
                Err(refusal) if Pipeline::is_broken_by(&refusal) => drop(turn),
                Err(refusal) => return Err(refusal),
            }
            self.live.host.sleep(RETRY_PAUSE).await;
        }
    }

    /// Repeats a batch until the node answers; `None` if it is no listener any more.
    async fn send_to_node(
        &self,
        id: LaneId,
        node: NodeId,
        batch: &NumberedBatch,
    ) -> Option<Vec<LiveOutcome>> {
        let calls = self.calls(id.target);
        while self.is_listener(node) {
            let turn = calls.acquire().await;
            if let Some(answers) = self.call_watchers(node, id.source, batch).await {
                return Some(answers);
            }
            drop(turn);
            self.live.host.sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Returns when a node is no listener, or after an attempt to remove it because it is silent.
    async fn remove_if_silent(&self, id: LaneId, node: NodeId) {
        let mut failed_probes = 0;
        loop {
            let mut views = self.live.catalogue.view.subscribe();
            let is_gone = |view: &Arc<CatalogueView>| !self.lists(view, node);
            let gone = self.live.host.within(SILENCE, views.wait_for(is_gone));
            if gone.await.is_some() {
                return;
            }
            // A node that is cut off itself must not remove the others when it returns.
            let Ok(view) = self.live.current_view().await else {
                continue;
            };
            let probe = self.call_watchers(node, id.source, &[]);
            let is_answered = matches!(
                self.live.host.within(PROBE_WAIT, probe).await,
                Some(Some(_))
            );
            failed_probes = if is_answered { 0 } else { failed_probes + 1 };
            if !is_answered && (failed_probes >= IDLE_PROBES || self.is_awaited(id)) {
                tracing::warn!(%node, "a node with watchers does not answer, and is skipped");
                // After a failure, the caller begins again.
                self.live.unwatch(None, node, view.revision()).await.ok();
                return;
            }
        }
    }

    fn is_listener(&self, node: NodeId) -> bool {
        self.lists(&self.live.catalogue.view.borrow(), node)
    }

    /// False only if the view shows that the node is no listener.
    fn lists(&self, view: &CatalogueView, node: NodeId) -> bool {
        let topology = view.topology().ok();
        topology.is_none_or(|it| it.watched_since(&self.exchange, node).is_some())
    }

    fn calls(&self, target: LaneTarget) -> Arc<Semaphore> {
        let mut calls = self.live.calls.lock();
        let new = || Arc::new(Semaphore::new(CALLS_MAX));
        Arc::clone(calls.entry(target).or_insert_with(new))
    }
}
