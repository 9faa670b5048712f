//! Reads partitions of topics. A reader that knows its offset can read from a replica on this node;
//! all other reads go to the leader.

use std::ops::Range;
use std::time::Duration;

use millrace_access::Verb;
use millrace_node::{Broker, PackedAnswer, Position, Read, ReadAnswer};
use millrace_proto::v1;
use millrace_types::{Address, Offset, Refusal, Wall};

use crate::auth::authorize::READING;
use crate::base::caller::Caller;
use crate::base::wire;
use crate::consume::ConsumeLayer;
use crate::consume::receive::ANSWER_BYTES_MAX;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

/// Interval at which a reader asks the leader if the replica on this node has nothing new. The
/// replica may be behind, or missing.
const LOOK_EVERY: Duration = Duration::from_millis(500);

impl ConsumeLayer {
    /// Reads a partition once, at its leader. An empty answer is not an error.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read(&self, caller: &Caller, read: Read) -> Result<ReadAnswer, Refusal> {
        let caller = &self.admit_by(caller, &READING, &read.address).await?;
        if matches!(read.from, Position::Produced(_) | Position::LastProduced) {
            // An earlier broker would start with the oldest message.
            self.check_streams_level("a start by the producer's time")?;
        }
        let shard = self.broker().partition_shard(&read.address, read.partition);
        self.at_leader(caller, shard.await?, Reading(read)).await
    }

    /// Continues to read a partition from an offset. If the replica on this node has applied that
    /// offset, it answers; otherwise the leader does.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read_on(&self, caller: &Caller, read: Read) -> Result<ReadAnswer, Refusal> {
        let caller = &self.admit_by(caller, &READING, &read.address).await?;
        if let Position::Offset(place) = read.from {
            let held = self.broker().held(&read.address, read.partition);
            if held.is_some_and(|held| held.contains(&place)) {
                return self.broker().read(read).await;
            }
        }
        self.read(caller, read).await
    }

    /// Reads packed batches from an offset on, as they are stored. The last may exceed `bytes_max`.
    /// `None` if this node cannot answer; `read_on` has the messages then.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read_packed(
        &self,
        caller: &Caller,
        (address, partition): (&Address, u32),
        from: Offset,
        bytes_max: u64,
    ) -> Result<Option<PackedAnswer>, Refusal> {
        self.admit_by(caller, &READING, address).await?;
        let read = self
            .broker()
            .read_packed(address, partition, from, bytes_max);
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
        let packed = self.broker().read_packed(address, partition, offset, 0);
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
        let records = self.read_on(caller, read).await?.records;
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
    ) -> Result<Option<Range<Offset>>, Refusal> {
        self.admit_by(caller, &READING, address).await?;
        Ok(self.broker().held(address, partition))
    }

    /// Waits until a partition may have messages from the offset `beyond` on.
    ///
    /// # Errors
    /// If the topic was removed or the node is stopping.
    #[crate::boxed]
    pub async fn wait_for_more(
        &self,
        caller: &Caller,
        address: &Address,
        partition: u32,
        beyond: Offset,
    ) -> Result<(), Refusal> {
        self.admit_by(caller, &READING, address).await?;
        let broker = self.broker();
        if broker.leads(address, partition)? {
            return broker.wait_for(address, partition, beyond).await;
        }
        if broker.held(address, partition).is_none() {
            tokio::time::sleep(LOOK_EVERY).await;
            return Ok(());
        }
        let grown = broker.wait_for(address, partition, beyond);
        match tokio::time::timeout(LOOK_EVERY, grown).await {
            Ok(grown) => grown,
            Err(_) => Ok(()),
        }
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

struct Reading(Read);

impl AtLeader for Reading {
    type Answer = ReadAnswer;

    async fn here(&mut self, broker: &Broker) -> Result<ReadAnswer, Refusal> {
        broker.read(self.0.clone()).await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<ReadAnswer, Refusal> {
        let request = v1::ReadRequest {
            address: self.0.address.to_string(),
            partition: self.0.partition,
            from: Some(wire::position(self.0.from)),
            messages_max: self.0.messages_max,
            bytes_max: self.0.bytes_max.clamp(1, ANSWER_BYTES_MAX),
        };
        let mut reader = remote.reader();
        let call = reader.read(remote.request(caller, request));
        Ok(wire::read(remote.look(call).await?))
    }
}
