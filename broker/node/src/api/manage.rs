//! Changes of a queue that are not part of its declaration. The leader of the queue's shard applies
//! them, on whichever node it is.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_engine::catalogue::ObjectKind;
use millrace_engine::command::{Change, Command, PurgeExtras};
use millrace_engine::outcome::Outcome;
use millrace_types::{Address, LogId, Offset, Refusal, ShardId};

use super::Broker;
use crate::shards::calls::log_facts::LOGS_SLICE;

/// The things that a plain purge spares. The default asks for none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PurgeOptions {
    /// Also removes the messages that consumers hold.
    pub in_flight: bool,
    /// Also forgets the dedup ids of messages.
    pub dedup_ids: bool,
    /// Also skips the messages of bound topics that have not been copied yet.
    pub copies: bool,
}

impl Broker {
    /// Applies a change to a queue. Returns how many messages it removed, if it removes any.
    ///
    /// # Errors
    /// As `find`; `NOT_LEADER` while the leader is unknown; `ORPHANED`; `INVALID_ARGUMENT` below
    /// the feature level that the change needs; `STALE_DELIVERY` for `Change::Cancel`, if the
    /// message was delivered before.
    #[crate::boxed]
    pub async fn manage(&self, address: &Address, change: Change) -> Result<u64, Refusal> {
        let (shard, queue) = self.queue_of(address).await?;
        self.apply_change(address, (shard, queue), change).await
    }

    /// Purges a queue that is bound to `topics`, and returns how many messages it held.
    ///
    /// # Errors
    /// As `manage`. Any option needs feature level 4.
    #[crate::boxed]
    pub async fn purge(
        &self,
        address: &Address,
        options: PurgeOptions,
        topics: &[Address],
    ) -> Result<u64, Refusal> {
        if options == PurgeOptions::default() {
            return self.manage(address, Change::Purge).await;
        }
        let (shard, queue) = self.queue_of(address).await?;
        let also = Some(PurgeExtras {
            in_flight: options.in_flight,
            dedup_ids: options.dedup_ids,
            copies_below: match options.copies {
                true => self.ends_of(topics).await?,
                false => Vec::new(),
            },
        });
        self.count_of(address, shard, Command::Purge { queue, also })
            .await
    }

    /// The ends of all partitions of some topics, behind every acknowledged message.
    async fn ends_of(&self, topics: &[Address]) -> Result<Vec<(LogId, Offset)>, Refusal> {
        let view = self.core.view();
        let mut by_shard = BTreeMap::<ShardId, Vec<LogId>>::new();
        for topic in topics.iter().filter_map(|topic| view.lookup(topic)) {
            if let ObjectKind::Topic { partitions } = topic.kind {
                for (shard, log) in partitions {
                    by_shard.entry(*shard).or_default().push(*log);
                }
            }
        }
        let mut ends = Vec::new();
        for (shard, logs) in by_shard {
            for logs in logs.chunks(LOGS_SLICE) {
                let facts = self.core.log_facts(shard, logs.to_vec()).await?;
                let facts = facts.iter();
                ends.extend(
                    facts.filter_map(|(log, it)| Some((*log, it.partition()?.offsets.end))),
                );
            }
        }
        Ok(ends)
    }

    /// Moves messages of a queue to another queue, where they arrive exactly once. Returns how many
    /// messages are being moved; the others are held by consumers or do not exist any more.
    ///
    /// # Errors
    /// As `manage`.
    #[crate::boxed]
    pub async fn send_on(
        &self,
        address: &Address,
        to: &Address,
        offsets: Vec<Offset>,
    ) -> Result<u64, Refusal> {
        let place = self.queue_of(address).await?;
        let (_, to) = self.queue_of(to).await?;
        let change = Change::Send { to, offsets };
        self.apply_change(address, place, change).await
    }

    async fn apply_change(
        &self,
        address: &Address,
        (shard, queue): (ShardId, LogId),
        change: Change,
    ) -> Result<u64, Refusal> {
        let change = Some(change);
        self.count_of(address, shard, Command::Manage { queue, change })
            .await
    }

    /// Applies a command, and returns the number of messages that it concerned.
    async fn count_of(
        &self,
        address: &Address,
        shard: ShardId,
        command: Command,
    ) -> Result<u64, Refusal> {
        match self.core.order(shard, command, Bytes::new()).await {
            Ok(Outcome::Numbered(removed)) => Ok(removed),
            Ok(_) => Ok(0),
            Err(refusal) => Err(self.unconfigured(address, refusal)),
        }
    }
}
