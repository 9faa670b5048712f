//! Counts the use of a queue, and ends the use by one consumer. Where that leaves the queue
//! abandoned, a call returns only when the queue is gone.

use bytes::Bytes;
use millrace_engine::abandoned;
use millrace_engine::command::{Command, Usage};
use millrace_types::{Address, ErrorCode, LogId, Refusal, SessionId, ShardId};

use super::Broker;
use crate::model::requests::QueueCounts;

impl Broker {
    /// Counts the ready messages and the consumers of a queue. The call is a use of the queue.
    ///
    /// # Errors
    /// As `find`; `NO_SUCH_QUEUE` also if the queue was abandoned; when the shard cannot answer.
    pub async fn use_queue(&self, address: &Address) -> Result<QueueCounts, Refusal> {
        let (shard, queue) = self.queue_of(address).await?;
        let view = self.core.view();
        let rules = view.topology()?.rules(address);
        if rules.is_some_and(|rules| rules.unused_ttl_ms.is_some()) {
            let usage = Some(Usage::Declared);
            let noted = self.apply(shard, Command::NoteUse { queue, usage }).await;
            if let Err(refusal) = noted
                && refusal.code != ErrorCode::NoSuchQueue
            {
                return Err(refusal);
            }
        }
        self.count_or_delete(address, shard, queue).await
    }

    /// Number of ready messages of a queue, as far as this node has applied its commands; 0 if the
    /// node cannot tell.
    pub async fn ready(&self, address: &Address) -> u64 {
        let Ok((shard, log)) = self.queue_of(address).await else {
            return 0;
        };
        let ready = self
            .core
            .ask(shard, move |shard| Some(shard.queue(log)?.stats().ready));
        ready.await.ok().flatten().unwrap_or(0)
    }

    /// Stops deliveries to a session for good. The session stays, and can settle its messages.
    ///
    /// # Errors
    /// `SESSION_EXPIRED`; otherwise as `use_queue`.
    pub async fn cancel_session(
        &self,
        address: &Address,
        session: SessionId,
    ) -> Result<(), Refusal> {
        let usage = Some(Usage::Cancelled(session));
        self.leave_queue(address, |queue| Command::NoteUse { queue, usage })
            .await
    }

    /// Ends a session, whether or not it has a connection. Its messages are released.
    ///
    /// # Errors
    /// As `cancel_session`.
    pub async fn close_session(
        &self,
        address: &Address,
        session: SessionId,
    ) -> Result<(), Refusal> {
        self.leave_queue(address, |_| Command::CloseSession { session })
            .await
    }

    async fn leave_queue(
        &self,
        address: &Address,
        command: impl FnOnce(LogId) -> Command + Send,
    ) -> Result<(), Refusal> {
        let (shard, queue) = self.queue_of(address).await?;
        let left = self.apply(shard, command(queue)).await;
        let view = self.core.view();
        let rules = view.topology()?.rules(address);
        if rules.is_some_and(|rules| rules.auto_delete) {
            // If this fails, the leader's pump deletes the queue.
            drop(self.count_or_delete(address, shard, queue).await);
        }
        left
    }

    async fn apply(&self, shard: ShardId, command: Command) -> Result<(), Refusal> {
        self.core.order(shard, command, Bytes::new()).await?;
        Ok(())
    }

    async fn count_or_delete(
        &self,
        address: &Address,
        shard: ShardId,
        log: LogId,
    ) -> Result<QueueCounts, Refusal> {
        let found = self.core.ask_current(shard, move |shard| {
            let queue = shard.queue(log)?;
            Some((queue.stats(), queue.is_abandoned()))
        });
        match found.await? {
            Some((stats, false)) => Ok(QueueCounts {
                ready: stats.ready,
                consumers: stats.consumers,
            }),
            Some((_, true)) => {
                self.delete_seen(&[(address.clone(), log)]).await?;
                Err(abandoned(address))
            }
            // The shard has either not created the queue yet, or removed it.
            None => {
                let view = self.core.current_view().await?;
                view.require(address).map(|_| QueueCounts::default())
            }
        }
    }
}
