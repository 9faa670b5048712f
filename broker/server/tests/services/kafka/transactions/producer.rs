//! A transactional producer whose requests return their error codes.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    ProducerId, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::records::Record;

use crate::kafka::groups::id as group;
use crate::kafka::wire::{Wire, batch_of, name, produce, produced, record};

pub(super) const COMMIT: bool = true;
pub(super) const ABORT: bool = false;
pub(super) const HOUR_MS: i32 = 3_600_000;

/// The producer with the transactional id `worker`. It writes to partition 0 and to the group `g`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Worker {
    pub(super) id: ProducerId,
    epoch: i16,
    sequence: i32,
}

pub(super) fn worker_id() -> TransactionalId {
    TransactionalId("worker".into())
}

impl Worker {
    pub(super) async fn init(wire: &mut Wire, timeout_ms: i32) -> Result<Self, i16> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(worker_id()))
            .with_transaction_timeout_ms(timeout_ms);
        let given = wire.call(4, &request).await;
        let worker = Self {
            id: given.producer_id,
            epoch: given.producer_epoch,
            sequence: 0,
        };
        (given.error_code == 0)
            .then_some(worker)
            .ok_or(given.error_code)
    }

    pub(super) async fn add(self, wire: &mut Wire, version: i16, topics: &[&str]) -> Vec<i16> {
        let first = AddPartitionsToTxnTopic::default().with_partitions(vec![0]);
        let topics = topics.iter().map(|it| first.clone().with_name(name(it)));
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(worker_id())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(topics.collect());
        let response = wire.call(version, &request).await;
        let topics = response.results_by_topic_v3_and_below.iter();
        topics
            .map(|it| it.results_by_partition[0].partition_error_code)
            .collect()
    }

    pub(super) async fn add_group(self, wire: &mut Wire, version: i16) -> i16 {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(worker_id())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group("g"));
        wire.call(version, &request).await.error_code
    }

    pub(super) async fn write(&mut self, wire: &mut Wire, version: i16, topic: &str) -> i16 {
        let record = Record {
            transactional: true,
            producer_id: self.id.0,
            producer_epoch: self.epoch,
            sequence: self.sequence,
            ..record("inside")
        };
        let request = produce(topic, 0, batch_of(vec![record]));
        let request = request.with_transactional_id(Some(worker_id()));
        let (code, _) = produced(&wire.call(version, &request).await);
        self.sequence += i32::from(code == 0);
        code
    }

    pub(super) async fn stage(self, wire: &mut Wire, version: i16, offset: i64) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(name("events"));
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(worker_id())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group("g"))
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        wire.call(version, &request).await.topics[0].partitions[0].error_code
    }

    pub(super) fn ending(self, commits: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(worker_id())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(commits)
    }

    pub(super) async fn end(&mut self, wire: &mut Wire, version: i16, commits: bool) -> i16 {
        let ended = wire.call(version, &self.ending(commits)).await;
        if version >= 5 && ended.error_code == 0 {
            (self.id, self.epoch, self.sequence) = (ended.producer_id, ended.producer_epoch, 0);
        }
        ended.error_code
    }
}
