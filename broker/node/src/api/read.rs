//! Reads topics. Reads do not pass through the shard's thread, except to find its current end or
//! the offset of a time.

use std::ops::Range;

use millrace_engine::Shard;
use millrace_storage::{Limits, ReadError, StoredRecord};
use millrace_types::{
    Address, BATCH_MESSAGES_MAX, ErrorCode, LogId, Offset, Refusal, ShardId, Wall,
};
use tokio::sync::watch;

use super::Broker;
use crate::base::refusals::{draining, not_yet};
use crate::disk::bodies::is_dense;
use crate::model::requests::{Isolation, Position, Read, ReadAnswer, Record};
use crate::shards::placement::load::work_of_read;
use crate::view::logs::Extent;

/// Upper bound of messages that one read by time skips because they are older.
const SKIPPED_MAX: usize = 100_000;
/// After skipping this many, the read asks the store's index, because the span was joined.
const SKIPPED_BEFORE_SEARCH: usize = 4_096;

impl Broker {
    /// Reads a partition once, up to its last stable offset. The answer may be empty.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `OFFSET_OUT_OF_RANGE`; as `find_partition`; when the messages cannot be
    /// read.
    pub async fn read(&self, read: Read) -> Result<ReadAnswer, Refusal> {
        self.read_isolated(read, Isolation::Committed).await
    }

    /// As `read`, with a choice of how far the reader sees. A start by time is never beyond the
    /// last stable offset.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_isolated(
        &self,
        read: Read,
        isolation: Isolation,
    ) -> Result<ReadAnswer, Refusal> {
        check_count(read.messages_max)?;
        self.find_partition(&read.address, read.partition).await?;
        let (shard, log) = self.partition(&read.address, read.partition)?;
        let extents = self.extent(&read.address, shard, log)?;
        let visible = || visible(isolation, &extents.borrow());
        let extent = visible();
        let since = match read.from {
            Position::Time(wall) => wall,
            _ => Wall::default(),
        };
        let mut from = self.first(&read, (shard, log), &extent, isolation).await?;
        let limits = Limits {
            messages_max: read.messages_max as usize,
            bytes_max: read.bytes_max,
        };
        let mut skipped = 0;
        let untrimmed = self.untrimmed(&read, (shard, log), &extent).await?;
        loop {
            let mut extent = visible();
            // An older store may have aborted messages within this extent.
            let bodies = self.bodies(shard)?;
            from = from.max(extent.start);
            let reading = bodies.range_with_batches(log, from, extent.end, limits);
            let (mut found, batches) = match reading.await {
                Ok(found) => found,
                Err(ReadError::Discarded { .. }) => Default::default(),
                Err(error) => return Err(bodies.unreadable(&error)),
            };
            if !is_dense(from, &found) {
                let start = self.explain_gaps((shard, log), from, &mut found).await?;
                extent.start = extent.start.max(start.unwrap_or_default());
            } else if found.is_empty() && from < extent.end {
                from = self.pass_gap((shard, log), from, &mut extent).await?;
            }
            let looked = found.len();
            let last = found.last().map(|record| record.offset.plus(1));
            let records = stored_since(found, since);
            skipped += looked;
            let next = last.unwrap_or(from);
            // Retention has overtaken the read, or newer messages have superseded all it asked for.
            let is_overtaken = |now: &Extent| now.start > from || now.end > extent.end;
            let trimmed = looked == 0 && from < extent.end && is_overtaken(&visible());
            let too_old = looked > 0 && records.is_empty() && skipped < SKIPPED_MAX;
            if trimmed || too_old {
                from = next;
                if too_old && skipped > SKIPPED_BEFORE_SEARCH {
                    let found = Box::pin(bodies.offset_at(log, since)).await;
                    let found = found.map_err(|error| bodies.unreadable(&error))?;
                    from = found.unwrap_or(from).min(extent.end).max(from);
                }
                continue;
            }
            let sizes = records.iter().map(|record| record.message.len());
            self.core.add_work(shard, work_of_read(sizes));
            return Ok(ReadAnswer {
                records,
                batches,
                next,
                available: untrimmed.unwrap_or(extent.start)..extent.end,
            });
        }
    }

    /// As `held`, with a choice of how far the reader sees.
    #[must_use]
    pub fn held_isolated(
        &self,
        address: &Address,
        partition: u32,
        isolation: Isolation,
    ) -> Option<Range<Offset>> {
        let (shard, log) = self.partition(address, partition).ok()?;
        let extent = visible(isolation, &self.core.catalogue.logs.extent(log)?.borrow());
        self.core.hosts(shard).then(|| extent.range())
    }

    /// A reader asks for the end to learn whether its own offset was trimmed. Offsets that a
    /// restore has skipped were not.
    async fn untrimmed(
        &self,
        read: &Read,
        (shard, log): (ShardId, LogId),
        extent: &Extent,
    ) -> Result<Option<Offset>, Refusal> {
        if read.from != Position::Latest || extent.start == Offset::default() {
            return Ok(None);
        }
        let find = move |it: &Shard| Some(it.partition(log)?.untrimmed_from());
        self.core.ask(shard, find).await
    }

    /// Where a reader goes on after an empty read: at the end, if aborts have left no message
    /// before it. The extent then begins behind any offsets on the way that a restore has lost.
    async fn pass_gap(
        &self,
        (shard, log): (ShardId, LogId),
        from: Offset,
        extent: &mut Extent,
    ) -> Result<Offset, Refusal> {
        let passed = from..extent.end;
        let complete = self.core.ask(shard, move |shard| {
            let partition = shard.partition(log).filter(|it| it.is_gap(&passed))?;
            Some(partition.complete_from(passed))
        });
        let Some(complete) = complete.await? else {
            return Ok(from);
        };
        if complete > from {
            extent.start = complete;
        }
        Ok(extent.end)
    }

    /// Finds out why a read from `from` on has passed offsets. The gaps of compaction mean nothing
    /// to a reader, but it has to learn of messages that were trimmed during the read or lost by a
    /// restore. Ends the records at the next such loss, and returns the end of one before them.
    async fn explain_gaps(
        &self,
        (shard, log): (ShardId, LogId),
        from: Offset,
        found: &mut Vec<StoredRecord>,
    ) -> Result<Option<Offset>, Refusal> {
        let first = found.first().map_or(from, |record| record.offset);
        let known = self.core.ask(shard, move |shard| {
            let partition = shard.partition(log).filter(|it| it.first() <= first)?;
            let start = partition.complete_from(from..first);
            Some((start, partition.next_loss(first)))
        });
        let (start, length) = match known.await? {
            Some((start, loss)) => {
                let is_before = |record: &StoredRecord| loss.is_none_or(|it| record.offset < it);
                (start.min(first), found.partition_point(is_before))
            }
            None => (first, unbroken(found)),
        };
        found.truncate(length);
        Ok(Some(start).filter(|start| *start > from))
    }

    async fn first(
        &self,
        read: &Read,
        (shard, log): (ShardId, LogId),
        extent: &Extent,
        isolation: Isolation,
    ) -> Result<Offset, Refusal> {
        // This node's replica may not have applied the newest messages, so ask for the current end.
        // After a restore, the next offset lies beyond the last message.
        let end = |isolation| {
            self.core.ask_current(shard, move |shard| {
                shard.partition(log).map(|partition| match isolation {
                    Isolation::Committed => partition.stable_next(),
                    Isolation::Uncommitted => partition.next(),
                })
            })
        };
        // A reader can be ahead of a copy, and must not be reset: if it comes from Kafka, or has
        // read the partition that this copy replaces.
        let will_come = |offset| {
            let view = self.core.view();
            let replaced = view.lookup(&read.address).map_or(&[][..], |it| it.replaced);
            let replaced = replaced.get(read.partition as usize);
            let role = view.topology().ok().and_then(|it| it.role(&read.address));
            let refills = role.is_some_and(|it| it.mirror().is_some())
                && replaced.is_some_and(|it| offset <= it.shared_end);
            move |it: &Shard| refills || it.partition(log).is_some_and(|it| it.copies_kafka())
        };
        match read.from {
            Position::Earliest => Ok(extent.start),
            Position::Latest => Ok(end(isolation).await?.unwrap_or(extent.end)),
            Position::Offset(offset) if offset <= extent.end => Ok(offset.max(extent.start)),
            Position::Offset(offset) if Some(offset) <= end(Isolation::Uncommitted).await? => {
                Ok(offset)
            }
            Position::Offset(offset) if self.core.ask(shard, will_come(offset)).await? => {
                Ok(offset)
            }
            Position::Offset(offset) => Err(Refusal::new(
                ErrorCode::OffsetOutOfRange,
                format!(
                    "partition {} of {} holds {}..{}, offset {offset} is beyond",
                    read.partition, read.address, extent.start, extent.end
                ),
            )
            .with("address", read.address.to_string())
            .with("limit", extent.end.to_string())
            .with("actual", offset.to_string())),
            Position::Time(wall) => {
                let found = self.core.ask_current(shard, move |shard| {
                    shard
                        .partition(log)
                        .map(|partition| partition.offset_at(wall))
                });
                Ok(found.await?.unwrap_or(extent.end))
            }
            Position::Produced(time) => Box::pin(self.seek_produced(shard, log, time)).await,
            Position::LastProduced => Box::pin(self.seek_last_produced(shard, log)).await,
        }
    }

    /// Waits until the partition has a message at the offset `beyond` or later.
    ///
    /// # Errors
    /// As `find_partition`; also if the partition is removed meanwhile or the node drains.
    pub async fn wait_for(
        &self,
        address: &Address,
        partition: u32,
        beyond: Offset,
    ) -> Result<(), Refusal> {
        self.wait_for_isolated(address, partition, beyond, Isolation::Committed)
            .await
    }

    /// As `wait_for`, with a choice of how far the reader sees.
    ///
    /// # Errors
    /// As `wait_for`.
    pub async fn wait_for_isolated(
        &self,
        address: &Address,
        partition: u32,
        beyond: Offset,
        isolation: Isolation,
    ) -> Result<(), Refusal> {
        let (shard, log) = self.partition(address, partition)?;
        let mut extent = self.extent(address, shard, log)?;
        tokio::select! {
            biased;
            () = self.draining() => Err(draining()),
            grown = extent.wait_for(|extent| visible(isolation, extent).end > beyond) => {
                grown.map(|_| ()).map_err(|_| self.partition_gone(address, shard))
            }
        }
    }

    /// Explains why this node has lost the partition: the topic was removed, or the replica has
    /// moved.
    fn partition_gone(&self, address: &Address, shard: ShardId) -> Refusal {
        if !self.core.hosts(shard) {
            return self.not_leader(shard);
        }
        Refusal::new(ErrorCode::NoSuchTopic, format!("{address} was removed"))
    }

    pub(super) fn partition(
        &self,
        address: &Address,
        partition: u32,
    ) -> Result<(ShardId, LogId), Refusal> {
        let view = self.core.view();
        view.require_partition(address, partition)
    }

    fn extent(
        &self,
        address: &Address,
        shard: ShardId,
        log: LogId,
    ) -> Result<watch::Receiver<Extent>, Refusal> {
        self.core.slots.serving(shard)?;
        self.core.catalogue.logs.extent(log).ok_or_else(|| {
            not_yet(format!(
                "{address} was declared just now, or its shard does not serve"
            ))
        })
    }
}

/// Number of records before the first gap in their offsets.
fn unbroken(records: &[StoredRecord]) -> usize {
    let breaks = |pair: &[StoredRecord]| pair[0].offset.plus(1) != pair[1].offset;
    let before = records.windows(2).position(breaks);
    before.map_or(records.len(), |last| last + 1)
}

fn check_count(messages_max: u32) -> Result<(), Refusal> {
    if (1..=BATCH_MESSAGES_MAX).contains(&messages_max) {
        return Ok(());
    }
    let text = format!("messages_max must be 1..={BATCH_MESSAGES_MAX}, not {messages_max}");
    Err(Refusal::new(ErrorCode::InvalidArgument, text).with("field", "messages_max"))
}

fn visible(isolation: Isolation, extent: &Extent) -> Extent {
    match isolation {
        Isolation::Committed => *extent,
        Isolation::Uncommitted => extent.written(),
    }
}

fn stored_since(found: Vec<StoredRecord>, since: Wall) -> Vec<Record> {
    let recent = found.into_iter().filter(|it| it.stored_at >= since);
    let records = recent.map(|it| Record {
        offset: it.offset,
        stored_at: it.stored_at,
        message: it.message,
    });
    records.collect()
}
