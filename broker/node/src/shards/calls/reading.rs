//! Calls that read from a shard of which this node has no replica: the room in its queues, the
//! extents and messages of its partitions, and the cursors of its bindings.

use millrace_engine::Way;
use millrace_engine::outcome::Room;
use millrace_storage::{Limits, ReadError};
use millrace_types::{LogId, Offset, PATTERNS_LEVEL, RULES_LEVEL, Refusal, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::rpc;
use crate::base::options::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::base::refusals::not_yet;
use crate::shards::core::Core;
use crate::view::logs::Extent;

rpc! {
    /// How much room a queue has; `None` if it is not configured.
    3: RoomRpc { shard: ShardId, queue: LogId } -> Option<Room>
        => |core: Core| core.room_here(shard, queue, Way::DeadLetter).await;
    /// As `RoomRpc`, for messages that a person sends, which displace none. From `RULES_LEVEL` on.
    18: RoomForRedriveRpc { shard: ShardId, queue: LogId } -> Option<Room>
        => |core: Core| core.room_here(shard, queue, Way::Redrive).await;
    /// The queue to which a queue sends its dead letters.
    4: SendsRpc { shard: ShardId, queue: LogId } -> Sends
        => |core: Core| core.ask(shard, move |it| sends(it, queue)).await;
    /// Messages of a partition, from an offset on.
    5: ReadRpc { shard: ShardId, partition: LogId, from: Offset } -> Records
        => |core: Core| core.read_for(shard, partition, from).await.map(untimed);
    /// As `ReadRpc`, with the times at which they were stored. From `PATTERNS_LEVEL` on.
    15: ReadTimedRpc { shard: ShardId, partition: LogId, from: Offset } -> TimedRecords
        => |core: Core| core.read_for(shard, partition, from).await;
    /// How far each of these partitions reaches; `None` if it is not configured.
    6: ExtentsRpc { shard: ShardId, partitions: Vec<LogId> } -> Vec<Option<Extent>>
        => |core: Core| core.extents_for(shard, &partitions);
    /// How far the queues of a shard have read these partitions.
    7: CursorsRpc { shard: ShardId, partitions: Vec<LogId> } -> Cursors
        => |core: Core| core.cursors_for(shard, partitions).await;
}

/// Answer to `SendsRpc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sends {
    /// The shard has applied at least this topology revision.
    pub(crate) revision: u64,
    /// The queue to which the dead letters go.
    pub(crate) to: Option<LogId>,
}

/// Answer to `ReadRpc`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Records {
    /// The first offset that the partition still has.
    pub(crate) first: Offset,
    /// The offset after the last message of the partition.
    pub(crate) end: Offset,
    /// Messages from the requested offset on, with their offsets.
    pub(crate) messages: Vec<(Offset, Vec<u8>)>,
}

/// Answer to `ReadTimedRpc`: messages of a partition with the times at which they were stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimedRecords {
    /// The first offset that the partition still has.
    pub(crate) first: Offset,
    /// The offset after the last message of the partition.
    pub(crate) end: Offset,
    /// Messages from the requested offset on, with their offsets and the times at which they were
    /// stored. From `TRANSACTIONS_LEVEL` on, it is empty only if there are none up to `end`.
    pub(crate) messages: Vec<(Offset, Wall, Vec<u8>)>,
}

/// Answer to `CursorsRpc`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursors {
    /// The shard has applied at least this topology revision.
    pub(crate) revision: u64,
    /// For each partition the lowest cursor of the queues that are bound to it.
    pub(crate) lowest: Vec<Option<Offset>>,
}

impl Core {
    /// How much room a queue has. This is an estimate, because the replica that answers may be
    /// behind.
    ///
    /// # Errors
    /// If no replica can be asked.
    pub(crate) async fn room(
        &self,
        shard: ShardId,
        queue: LogId,
        way: Way,
    ) -> Result<Option<Room>, Refusal> {
        if self.hosts(shard) {
            return self.room_here(shard, queue, way).await;
        }
        let node = self.leader_of(shard)?;
        match way == Way::Redrive && self.has_level(RULES_LEVEL) {
            true => {
                let call = RoomForRedriveRpc { shard, queue };
                self.call(node, shard, &call, &[]).await
            }
            false => self.call(node, shard, &RoomRpc { shard, queue }, &[]).await,
        }
    }

    /// How much room a queue has according to this node's replica.
    async fn room_here(
        &self,
        shard: ShardId,
        queue: LogId,
        way: Way,
    ) -> Result<Option<Room>, Refusal> {
        let room = move |shard: &millrace_engine::Shard| Some(shard.queue(queue)?.room(way));
        self.ask(shard, room).await
    }

    /// The queue to which a queue sends its dead letters, according to a replica of the queue's
    /// shard.
    ///
    /// # Errors
    /// If no replica can be asked.
    pub(crate) async fn sends(&self, shard: ShardId, queue: LogId) -> Result<Sends, Refusal> {
        if self.hosts(shard) {
            return self.ask(shard, move |shard| sends(shard, queue)).await;
        }
        let node = self.leader_of(shard)?;
        let call = SendsRpc { shard, queue };
        self.call(node, shard, &call, &[]).await
    }

    /// Reads a partition of which this node has no replica. If the cluster has brokers of an
    /// earlier version, the answer has no storage times: only features that such a cluster lacks
    /// need these times.
    ///
    /// # Errors
    /// If the leader cannot be asked.
    pub(crate) async fn read_there(
        &self,
        shard: ShardId,
        partition: LogId,
        from: Offset,
    ) -> Result<TimedRecords, Refusal> {
        let node = self.leader_of(shard)?;
        if self.has_level(PATTERNS_LEVEL) {
            let call = ReadTimedRpc {
                shard,
                partition,
                from,
            };
            return self.call(node, shard, &call, &[]).await;
        }
        let call = ReadRpc {
            shard,
            partition,
            from,
        };
        let found = self.call(node, shard, &call, &[]).await?;
        let messages = found.messages.into_iter();
        let messages = messages.map(|(offset, message)| (offset, Wall::default(), message));
        Ok(TimedRecords {
            first: found.first,
            end: found.end,
            messages: messages.collect(),
        })
    }

    /// The extents of partitions of which this node has no replica.
    ///
    /// # Errors
    /// If the leader cannot be asked.
    pub(crate) async fn extents_there(
        &self,
        shard: ShardId,
        partitions: Vec<LogId>,
    ) -> Result<Vec<Option<Extent>>, Refusal> {
        let node = self.leader_of(shard)?;
        let call = ExtentsRpc { shard, partitions };
        self.call(node, shard, &call, &[]).await
    }

    /// How far queues have read partitions, in a shard of which this node has no replica.
    ///
    /// # Errors
    /// If the leader cannot be asked.
    pub(crate) async fn cursors_there(
        &self,
        shard: ShardId,
        partitions: Vec<LogId>,
    ) -> Result<Cursors, Refusal> {
        let node = self.leader_of(shard)?;
        let call = CursorsRpc { shard, partitions };
        self.call(node, shard, &call, &[]).await
    }

    async fn read_for(
        &self,
        shard: ShardId,
        partition: LogId,
        from: Offset,
    ) -> Result<TimedRecords, Refusal> {
        self.check_leads(shard)?;
        let extent = self.catalogue.logs.extent(partition);
        let Some(extent) = extent.filter(|_| self.catalogue.logs.shard(partition) == Some(shard))
        else {
            let text = format!("partition {partition} is not configured yet");
            return Err(not_yet(text));
        };
        let extent = *extent.borrow();
        // An older store may have aborted messages within this extent.
        let bodies = self.bodies(shard)?;
        let from = from.max(extent.start);
        let limits = Limits {
            messages_max: STEP_MESSAGES_MAX,
            bytes_max: STEP_BYTES_MAX,
        };
        let found = match bodies.range(partition, from, extent.end, limits).await {
            Ok(found) => found,
            // The messages were trimmed meanwhile. The next answer says where the rest begins.
            Err(ReadError::Discarded { .. }) => Vec::new(),
            Err(error) => return Err(bodies.unreadable(&error)),
        };
        if found.is_empty()
            && from < extent.end
            && !self.is_gap(shard, partition, from..extent.end).await?
        {
            let text = format!("partition {partition} has changed during the read");
            return Err(not_yet(text));
        }
        let trimmed = self.trimmed_below((shard, partition), from, &found).await?;
        let messages = found.into_iter();
        let messages =
            messages.map(|record| (record.offset, record.stored_at, record.message.to_vec()));
        Ok(TimedRecords {
            first: extent.start.max(trimmed),
            end: extent.end,
            messages: messages.collect(),
        })
    }

    fn extents_for(
        &self,
        shard: ShardId,
        partitions: &[LogId],
    ) -> Result<Vec<Option<Extent>>, Refusal> {
        self.check_leads(shard)?;
        let extent = |log: &LogId| {
            let extent = self.catalogue.logs.extent(*log)?;
            (self.catalogue.logs.shard(*log) == Some(shard)).then(|| *extent.borrow())
        };
        Ok(partitions.iter().map(extent).collect())
    }

    async fn cursors_for(
        &self,
        shard: ShardId,
        partitions: Vec<LogId>,
    ) -> Result<Cursors, Refusal> {
        self.check_leads(shard)?;
        // Read the revision before the cursors, so that the cursors include all queues that were
        // configured at that revision.
        let configured = self.ask(shard, millrace_engine::Shard::configured_revision);
        let revision = configured.await?;
        let lowest = partitions.into_iter();
        let lowest = lowest.map(|log| self.catalogue.logs.lowest_cursor_of(log, shard));
        Ok(Cursors {
            revision,
            lowest: lowest.collect(),
        })
    }
}

/// The queue to which a queue, or a lane of the outbox, sends its dead letters.
fn sends(shard: &millrace_engine::Shard, queue: LogId) -> Sends {
    let own = shard.queue(queue).and_then(|q| q.dead_letter_target());
    Sends {
        revision: shard.configured_revision(),
        to: own.or_else(|| shard.outbox().lane(queue, 0).map(|(target, _)| target.log)),
    }
}

/// The answer without the times of messages, for brokers of an earlier version.
fn untimed(records: TimedRecords) -> Records {
    let messages = records.messages.into_iter();
    Records {
        first: records.first,
        end: records.end,
        messages: messages
            .map(|(offset, _, message)| (offset, message))
            .collect(),
    }
}
