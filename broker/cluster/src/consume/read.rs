//! Reads partitions of topics. A reader that knows its offset can read from a replica on this node;
//! all other reads go to the leader.

mod uncommitted;

use std::ops::Range;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_access::Verb;
use millrace_node::{Broker, Isolation, PackedAnswer, Position, Read, ReadAnswer, SummaryKind};
use millrace_proto::v1;
use millrace_types::{Address, Offset, Refusal, TRANSACTIONS_LEVEL, Wall};

use crate::auth::authorize::{READING, VERBS};
use crate::base::caller::Caller;
use crate::base::wire;
use crate::consume::ConsumeLayer;
use crate::consume::receive::ANSWER_BYTES_MAX;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;
pub(crate) use uncommitted::ReadUncommitted;

/// Interval at which a reader asks the leader if the replica on this node has nothing new. The
/// replica may be behind, or missing.
const LOOK_EVERY: Duration = Duration::from_millis(500);

impl ConsumeLayer {
    /// Reads a partition once, at its leader. An empty answer is not an error.
    ///
    /// # Errors
    /// The refusal.
    pub fn read<'a>(
        &'a self,
        caller: &'a Caller,
        read: Read,
    ) -> BoxFuture<'a, Result<ReadAnswer, Refusal>> {
        self.read_isolated(caller, read, Isolation::Committed)
    }

    /// As `read`, which stops before the first open transaction, or else up to the written end.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read_isolated(
        &self,
        caller: &Caller,
        read: Read,
        isolation: Isolation,
    ) -> Result<ReadAnswer, Refusal> {
        let caller = &self.admit_by(caller, &READING, &read.address).await?;
        if matches!(read.from, Position::Produced(_) | Position::LastProduced) {
            // An earlier broker would start with the oldest message.
            self.check_streams_level("a start by the producer's time")?;
        }
        let shard = self.broker().partition_shard(&read.address, read.partition);
        let shard = shard.await?;
        let reading = Reading {
            cluster: self,
            read,
            isolation,
        };
        self.at_leader(caller, shard, reading).await
    }

    /// The offset and the time of storing of a partition's last committed message, if it has one.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn last_stored(
        &self,
        caller: &Caller,
        address: &Address,
        partition: u32,
    ) -> Result<Option<(Offset, Wall)>, Refusal> {
        let read = |from| {
            let read = Read {
                address: address.clone(),
                partition,
                from,
                messages_max: 1,
                bytes_max: 1,
            };
            self.read_isolated(caller, read, Isolation::Committed)
        };
        let held = read(Position::Latest).await?.available;
        // The last offset has a message unless a transaction was aborted there. Then this bisects.
        let (mut low, mut high, mut last) = (held.start.get(), held.end.get(), None);
        let mut at = high.saturating_sub(1);
        while low < high {
            let found = read(Position::Offset(Offset::new(at))).await?;
            match found.records.first() {
                Some(it) => (low, last) = (it.offset.get() + 1, Some((it.offset, it.stored_at))),
                None => high = at,
            }
            at = low.midpoint(high);
        }
        Ok(last)
    }

    /// Continues to read a partition from an offset. If the replica on this node has applied that
    /// offset, it answers; otherwise the leader does.
    ///
    /// # Errors
    /// The refusal.
    pub fn read_on<'a>(
        &'a self,
        caller: &'a Caller,
        read: Read,
    ) -> BoxFuture<'a, Result<ReadAnswer, Refusal>> {
        self.read_on_isolated(caller, read, Isolation::Committed)
    }

    /// As `read_on`, up to the end that the isolation level allows.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read_on_isolated(
        &self,
        caller: &Caller,
        read: Read,
        isolation: Isolation,
    ) -> Result<ReadAnswer, Refusal> {
        let caller = &self.admit_by(caller, &READING, &read.address).await?;
        if let Position::Offset(place) = read.from {
            let held = self
                .broker()
                .held_isolated(&read.address, read.partition, isolation);
            if held.is_some_and(|held| held.contains(&place)) {
                return self.broker().read_isolated(read, isolation).await;
            }
        }
        self.read_isolated(caller, read, isolation).await
    }

    /// Reads packed batches from an offset on, as they are stored. The last may exceed `bytes_max`.
    /// `None` if this node cannot answer; `read_on` has the messages then.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read_packed<'a>(
        &self,
        caller: &Caller,
        (address, partition): (&'a Address, u32),
        from: Offset,
        bytes_max: u64,
        isolation: Isolation,
    ) -> Result<Option<PackedAnswer>, Refusal> {
        self.admit_by(caller, &READING, address).await?;
        let read = self
            .broker()
            .read_packed_isolated(address, partition, from, bytes_max, isolation);
        read.await
    }

    /// When a partition stored the message at an offset, for a caller that may publish there;
    /// `None` if it has no such message.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn stored_at(
        &self,
        caller: &Caller,
        address: &Address,
        partition: u32,
        offset: Offset,
    ) -> Result<Option<Wall>, Refusal> {
        let caller = &self.admit(caller, Verb::Publish, address).await?;
        let (broker, written) = (self.broker(), Isolation::Uncommitted);
        let packed = broker.read_packed_isolated(address, partition, offset, 0, written);
        if let Some(batch) = packed.await?.and_then(|mut it| it.batches.pop()) {
            return Ok(Some(batch.stored_at));
        }
        let read = Read {
            address: address.clone(),
            partition,
            from: Position::Offset(offset),
            messages_max: 1,
            bytes_max: 1,
        };
        // The admitted caller needs no right to read, so nothing but the time may leave.
        let records = self.read_on_isolated(caller, read, written).await?.records;
        let found = records.first().filter(|record| record.offset == offset);
        Ok(found.map(|record| record.stored_at))
    }

    /// The offsets of a partition that this node's replica has; `None` if it has no replica. Reads
    /// no message and asks no other node.
    ///
    /// # Errors
    /// If the caller may not read the topic.
    #[crate::boxed]
    pub async fn local_offsets(
        &self,
        caller: &Caller,
        address: &Address,
        partition: u32,
        isolation: Isolation,
    ) -> Result<Option<Range<Offset>>, Refusal> {
        self.admit_by(caller, &READING, address).await?;
        Ok(self.broker().held_isolated(address, partition, isolation))
    }

    /// The offsets from the first open transaction to the written end, as this node's replica has
    /// them; `None` if there are none. For a partition that the caller has just read.
    #[must_use]
    pub fn unstable_offsets(&self, address: &Address, partition: u32) -> Option<Range<Offset>> {
        let held = |isolation| self.broker().held_isolated(address, partition, isolation);
        // In this order, a publish in between does not look like a transaction.
        let written = held(Isolation::Uncommitted)?.end;
        let stable = held(Isolation::Committed)?.end;
        (stable < written).then_some(stable..written)
    }

    /// Waits until a partition may have messages from the offset `beyond` on.
    ///
    /// # Errors
    /// If the topic was removed or the node is stopping.
    pub fn wait_for_more<'a>(
        &'a self,
        caller: &'a Caller,
        address: &'a Address,
        partition: u32,
        beyond: Offset,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        self.wait_isolated(caller, address, partition, beyond, Isolation::Committed)
    }

    /// As `wait_for_more`, for the messages that an isolation level shows.
    ///
    /// # Errors
    /// As `wait_for_more`.
    #[crate::boxed]
    pub async fn wait_isolated(
        &self,
        caller: &Caller,
        address: &Address,
        partition: u32,
        beyond: Offset,
        isolation: Isolation,
    ) -> Result<(), Refusal> {
        self.admit_by(caller, &READING, address).await?;
        let broker = self.broker();
        let grown = broker.wait_for_isolated(address, partition, beyond, isolation);
        if broker.leads(address, partition)? {
            return grown.await;
        }
        if broker.held(address, partition).is_none() {
            tokio::time::sleep(LOOK_EVERY).await;
            return Ok(());
        }
        match tokio::time::timeout(LOOK_EVERY, grown).await {
            Ok(grown) => grown,
            Err(_) => Ok(()),
        }
    }

    /// The number of messages that a topic holds, for a caller with any right to it.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn topic_length(&self, caller: &Caller, topic: &Address) -> Result<u64, Refusal> {
        let caller = &self.admit_by(caller, &VERBS, topic).await?;
        let mut length = 0;
        for (partition, _) in (0..).zip(self.layout(caller, topic).await?.partitions) {
            let read = Read {
                address: topic.clone(),
                partition,
                from: Position::Latest,
                messages_max: 1,
                bytes_max: 1,
            };
            let held = self.read(caller, read).await?.available;
            length += held.start.until(held.end);
        }
        // The reads wait for leaders, but their offsets span the gaps of restores and compaction.
        let mut page = self.broker().page(vec![topic.clone()], 1).await;
        Ok(match page.items.pop().and_then(|it| it.kind) {
            Some(SummaryKind::Topic(facts)) => facts.messages,
            _ => length,
        })
    }

    /// The offset of the first message at a position; the partition's end if there is none.
    pub(crate) async fn offset_of(
        &self,
        caller: &Caller,
        (topic, partition): (&Address, u32),
        from: Position,
    ) -> Result<Offset, Refusal> {
        let read = Read {
            address: topic.clone(),
            partition,
            from,
            messages_max: 1,
            bytes_max: 1,
        };
        let answer = self.read(caller, read).await?;
        Ok(answer.records.first().map_or(answer.next, |it| it.offset))
    }
}

struct Reading<'a> {
    cluster: &'a ConsumeLayer,
    read: Read,
    isolation: Isolation,
}

impl AtLeader for Reading<'_> {
    type Answer = ReadAnswer;

    async fn here(&mut self, broker: &Broker) -> Result<ReadAnswer, Refusal> {
        broker
            .read_isolated(self.read.clone(), self.isolation)
            .await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<ReadAnswer, Refusal> {
        // Both levels see the same below that feature level, and in a search by time.
        if self.isolation == Isolation::Uncommitted
            && self.cluster.broker().feature_level() >= TRANSACTIONS_LEVEL
            && matches!(self.read.from, Position::Offset(_) | Position::Latest)
        {
            drop(remote);
            return Box::pin(uncommitted::read(self.cluster, caller, &self.read)).await;
        }
        let mut reader = remote.reader();
        let call = reader.read(remote.request(caller, request(&self.read)));
        Ok(wire::read(remote.look(call).await?))
    }
}

fn request(read: &Read) -> v1::ReadRequest {
    v1::ReadRequest {
        address: read.address.to_string(),
        partition: read.partition,
        from: Some(wire::position(read.from)),
        messages_max: read.messages_max,
        bytes_max: read.bytes_max.clamp(1, ANSWER_BYTES_MAX),
    }
}
