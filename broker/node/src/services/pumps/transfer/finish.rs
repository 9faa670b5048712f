//! Ends a period whose bindings are all removed, once the queue has the messages that they select.
//! No clock decides this. The removal was committed before the queue learned of it, so a current
//! view of the partition has every message that was stored while a binding was declared.

use millrace_engine::command::Command;
use millrace_engine::spec::BoundTopic;
use millrace_storage::StoredRecord;
use millrace_types::{ErrorCode, LogId, ShardId};

use super::{Lane, Source, Stepped};
use crate::services::pumps::PumpEnd;
use crate::shards::core::Core;
use crate::view::catalogue_view::CatalogueView;

impl Lane<'_> {
    /// Whether the first of these messages was stored after the end of the period.
    pub(super) fn is_past_end(&self, messages: &[StoredRecord]) -> bool {
        let first = messages.first().zip(self.bound.end());
        first.is_some_and(|(first, end)| first.stored_at > end)
    }

    /// Handles a read that has found no more messages. The replica that was read may be behind.
    pub(super) async fn at_end(&self) -> Stepped {
        if self.bound.end().is_none() {
            return Stepped::AtEnd;
        }
        let shard = match &self.source {
            Source::Here(bodies) => bodies.shard(),
            Source::There(shard) => *shard,
        };
        let facts = match self.pumps.log_facts(shard, vec![self.partition]).await {
            Ok(facts) => facts.first().and_then(|(_, facts)| facts.partition()),
            Err(refusal) => return Stepped::Ended(PumpEnd::refused(&refusal)),
        };
        match facts {
            Some(facts) if facts.offsets.end.plus(facts.unstable) <= self.cursor => {
                self.finish().await
            }
            // The messages that are missing or undecided wake the pump again.
            Some(_) | None => Stepped::AtEnd,
        }
    }

    pub(super) async fn finish(&self) -> Stepped {
        match propose(
            self.pumps,
            self.shard,
            self.queue,
            self.bound,
            self.partition,
        )
        .await
        {
            Ok(()) => Stepped::AtEnd,
            Err(ended) => Stepped::Ended(ended),
        }
    }
}

/// Whether the bindings of a period are removed, and so is their partition. The catalogue does not
/// tell the queue, which is at `revision`, because the queue no longer refers to the topic.
pub(super) fn is_deleted(
    view: &CatalogueView,
    revision: u64,
    bound: &BoundTopic,
    partition: LogId,
) -> bool {
    let exists = || {
        view.lookup(&bound.topic)
            .is_some_and(|it| it.has(partition))
    };
    bound.end().is_some() && view.revision() >= revision && !exists()
}

/// Ends a period in one partition. The queue then wakes its pump, which begins the next period.
pub(super) async fn propose(
    core: &Core,
    shard: ShardId,
    queue: LogId,
    bound: &BoundTopic,
    partition: LogId,
) -> Result<(), PumpEnd> {
    let command = Command::FinishPeriod {
        queue,
        partition,
        period: Some(bound.period),
    };
    match core.propose_all(shard, vec![command]).await {
        Err(refusal) if refusal.code != ErrorCode::NoSuchQueue => Err(PumpEnd::refused(&refusal)),
        Ok(()) | Err(_) => Ok(()),
    }
}
