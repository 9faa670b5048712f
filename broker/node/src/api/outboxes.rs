//! Shows and discards the dead letters that deleted queues still have to pass on.

use bytes::Bytes;
use millrace_engine::outbox::OutboxChange;
use millrace_engine::outcome::Outcome;
use millrace_types::{LogId, Refusal, ShardId};

use super::Broker;
use crate::services::pumps::deleted::{DeletedOutbox, LetterWait};
use crate::shards::hooks::Job;

impl Broker {
    /// The outboxes of a shard's deleted queues, as its leader has them; none below feature level
    /// 6.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn deleted_outboxes(&self, shard: ShardId) -> Result<Vec<DeletedOutbox>, Refusal> {
        self.services().pumps.deleted_outboxes(shard).await
    }

    /// The same for all shards.
    ///
    /// # Errors
    /// If one of them does not answer.
    #[crate::boxed]
    pub async fn all_deleted_outboxes(&self) -> Result<Vec<DeletedOutbox>, Refusal> {
        self.services().pumps.all_deleted_outboxes().await
    }

    /// Drops the letters of an outbox, and returns how many it still had.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn discard_outbox(&self, outbox: &DeletedOutbox) -> Result<u64, Refusal> {
        let (core, shard) = (&self.core, outbox.shard);
        let order = || {
            core.order(
                shard,
                OutboxChange::DiscardDeleted(outbox.log).into(),
                Bytes::new(),
            )
        };
        let Outcome::Numbered(letters) = core.soon(shard, core.awaiting_leader(order)).await?
        else {
            return Ok(0);
        };
        let address = &outbox.address;
        tracing::warn!(%address, letters, "the dead letters of a deleted queue are discarded");
        Ok(letters)
    }

    /// What the dead letters of a queue wait for, if this node leads its shard. It does not know
    /// whether their target is missing.
    #[must_use]
    pub fn letter_wait(&self, shard: ShardId, queue: LogId) -> LetterWait {
        self.services().pumps.wait_of(Job::Dead { shard, queue })
    }
}
