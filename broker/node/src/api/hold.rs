//! Shows and ends the hold of a restored cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_engine::{CatalogueCommand, Partition, RENUMBER_LEVEL, Restored};
use millrace_types::{Address, LogId, Refusal, ShardId};

use super::Broker;
use crate::model::facts::Warning;

/// How long `resume_all` waits for the data shards. One without a leader follows when it has one.
const RESUMED_WITHIN: Duration = Duration::from_secs(5);

impl Broker {
    /// True while the cluster delivers nothing, and removes nothing because of time, as far as this
    /// node knows. False on a node without a catalogue.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.core.catalogue.view.borrow().is_held()
    }

    /// The backup from which the cluster began, if it did.
    #[must_use]
    pub fn restored_from(&self) -> Option<Restored> {
        self.core.catalogue.view.borrow().restored_from().cloned()
    }

    /// Returns as soon as `is_held` is false. Cancel-safe.
    pub async fn hold_ended(&self) {
        self.core.hold_ended().await;
    }

    /// Ends the hold, and removes the expired messages that a restore has kept, from any node.
    /// Returns false if nothing has waited for that. Pauses of single queues stay.
    ///
    /// # Errors
    /// A retryable refusal while a shard has no leader; the call can be repeated.
    pub async fn resume_all(&self) -> Result<bool, Refusal> {
        let core = &self.core;
        core.check_serving()?;
        let view = core.current_view().await?;
        let expired = self.expire_restored().await;
        if !view.topology()?.keeps_orphans() {
            return expired;
        }
        let revision = core.change_catalogue(CatalogueCommand::Resume).await?;
        tracing::info!("the hold of the restored cluster has ended");
        let applied = core.await_view(|view| view.applied_revision() >= revision);
        let ended = join(applied, core.await_others(revision));
        if core.host.within(RESUMED_WITHIN, ended).await.is_none() {
            tracing::warn!(revision, "not every shard has ended its hold yet");
        }
        // A shard without a leader learns of the end of a hold later.
        if !view.is_held() {
            expired?;
        }
        Ok(true)
    }

    /// Tells all data shards to remove what a restore has kept. True if there was any.
    async fn expire_restored(&self) -> Result<bool, Refusal> {
        let core = &self.core;
        if !core.has_level(RENUMBER_LEVEL) {
            return Ok(false);
        }
        let each = (1..=core.data_shards()).map(ShardId::new).map(|shard| {
            let order = move || core.order(shard, Command::ExpireRestored, Bytes::new());
            core.soon(shard, core.awaiting_leader(order))
        });
        let mut outcomes = join_all(each).await.into_iter();
        outcomes.try_fold(false, |any, it| Ok(any | (it? != Outcome::Numbered(0))))
    }

    /// The warning for an object with expired messages that a restore has kept, as far as this node
    /// has replicas of its logs.
    pub(super) async fn kept_warning(
        &self,
        address: &Address,
        logs: Vec<(ShardId, LogId)>,
    ) -> Option<Warning> {
        let shards: BTreeSet<ShardId> = logs.iter().map(|(shard, _)| *shard).collect();
        let each = shards.into_iter().map(|shard| {
            let here = Vec::from_iter(logs.iter().filter(|it| it.0 == shard).map(|it| it.1));
            self.core.ask(shard, move |state| {
                let kept = |log: LogId| match state.queue(log) {
                    Some(queue) => queue.kept_expired(),
                    None => state.partition(log).map_or(0, Partition::kept_expired),
                };
                here.into_iter().map(kept).sum::<u64>()
            })
        });
        let kept: u64 = join_all(each).await.into_iter().flatten().sum();
        let meanwhile = match address.is_queue() {
            true => "they are not delivered, and keep their space and their order keys",
            false => "they can be read, and retention by age removes nothing",
        };
        (kept > 0).then(|| Warning {
            address: address.clone(),
            reason: "KeepsExpired".into(),
            message: format!(
                "at least {kept} messages had expired when they were restored; until `millrace \
                 resume --all` removes them, {meanwhile}"
            ),
        })
    }
}
