//! The requests of `kafka-transactions.sh`: ListTransactions, DescribeTransactions and
//! DescribeProducers.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::list_transactions_response::TransactionState as ListedState;
use kafka_protocol::messages::{
    DescribeProducersResponse, DescribeTransactionsResponse, ListTransactionsResponse, ProducerId,
    TopicName, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1::transaction_summary::State;
use millrace_proto::v1::{AssignedPartitions, TransactionSummary};
use millrace_types::{Offset, Refusal};

use super::{coordinated, refused};
use crate::call::Call;
use crate::errors::text;
use crate::groups::topic_partitions;
use crate::reader::{Malformed, Reader};

/// Kafka's names of the states. The last two do not occur here.
const STATES: [(State, &str); 8] = [
    (State::Empty, "Empty"),
    (State::Open, "Ongoing"),
    (State::Committing, "PrepareCommit"),
    (State::Aborting, "PrepareAbort"),
    (State::Committed, "CompleteCommit"),
    (State::Aborted, "CompleteAbort"),
    (State::Unspecified, "Dead"),
    (State::Unspecified, "PrepareEpochFence"),
];

/// Clients ask all brokers, so each lists the ids that it coordinates.
pub(crate) async fn list(
    call: &Call,
    body: &mut Reader,
) -> Result<ListTransactionsResponse, Malformed> {
    let states = BTreeSet::from_iter(body.array(Reader::string)?);
    let producers = BTreeSet::from_iter(body.array(Reader::i64)?);
    let age_ms_min = if call.version >= 1 { body.i64()? } else { -1 };
    let found = async {
        let (cluster, mut shards) = (&call.cluster, call.cluster.group_shards().await?);
        shards.retain(|shard| call.is_single() || cluster.leads_shard(*shard));
        let found = cluster.transactional_ids(&call.caller, call.namespace(), &shards);
        found.await
    };
    let response = ListTransactionsResponse::default();
    let mut found = match found.await {
        Ok(found) => found,
        Err(refusal) if refusal.code.is_retryable() => {
            call.count(&refusal);
            return Ok(response.with_error_code(ResponseError::CoordinatorLoadInProgress.code()));
        }
        Err(refusal) => return Ok(response.with_error_code(refused(call, &refusal))),
    };
    let now = millis(SystemTime::now()).unwrap_or(0);
    found.retain(|it| {
        (states.is_empty() || states.contains(&state(it)))
            && (producers.is_empty() || producers.contains(&it.producer_id.cast_signed()))
            && (age_ms_min < 0 || begun_ms(it).is_some_and(|begun| now - begun > age_ms_min))
    });
    let listed = |one: TransactionSummary| {
        ListedState::default()
            .with_transaction_state(state(&one))
            .with_producer_id(ProducerId(one.producer_id.cast_signed()))
            .with_transactional_id(TransactionalId(one.id.into()))
    };
    let is_unknown = |name: &StrBytes| STATES.iter().all(|it| it.1 != name.as_str());
    Ok(response
        .with_unknown_state_filters(states.into_iter().filter(is_unknown).collect())
        .with_transaction_states(found.into_iter().map(listed).collect()))
}

pub(crate) async fn describe(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeTransactionsResponse, Malformed> {
    let mut states = Vec::new();
    // A repeated id would multiply the response at no cost for the client.
    for name in BTreeSet::from_iter(body.array(Reader::string)?) {
        let found = async {
            let id = coordinated(call, &name).await?;
            call.cluster.describe_transaction(&call.caller, &id).await
        };
        let failed = |code| TransactionState::default().with_error_code(code);
        let state = match found.await {
            Ok(Some(one)) => described(call, &one),
            Ok(None) => failed(ResponseError::TransactionalIdNotFound.code()),
            Err(refusal) => failed(refused(call, &refusal)),
        };
        states.push(state.with_transactional_id(TransactionalId(name)));
    }
    Ok(DescribeTransactionsResponse::default().with_transaction_states(states))
}

/// Shows only producers with an open transaction: a partition knows the others by a hash.
pub(crate) async fn describe_producers(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeProducersResponse, Malformed> {
    let (mut topics, mut seen) = (Vec::new(), BTreeSet::new());
    for (name, mut indexes) in body.array(topic_partitions)? {
        indexes.retain(|index| seen.insert((name.clone(), *index)));
        let layout = call.readable(&name).await;
        let mut topic = TopicResponse::default().with_name(TopicName(name));
        for index in indexes {
            let found = async {
                let layout = layout.as_ref().map_err(Refusal::clone)?;
                let (cluster, number) = (&call.cluster, call.served_partition(layout, index)?);
                let found = cluster.partition_transactions(&call.caller, &layout.address, number);
                found.await
            };
            let partition = PartitionResponse::default().with_partition_index(index);
            topic.partitions.push(match found.await {
                Ok(open) => partition.with_active_producers(open.iter().map(producer).collect()),
                Err(refusal) => partition
                    .with_error_code(call.refused(&refusal))
                    .with_error_message(text(&refusal)),
            });
        }
        topics.push(topic);
    }
    Ok(DescribeProducersResponse::default().with_topics(topics))
}

fn described(call: &Call, one: &TransactionSummary) -> TransactionState {
    let topic = |it: &AssignedPartitions| {
        let topic = TopicData::default().with_topic(call.name_of(&it.topic.parse().ok()?));
        Some(topic.with_partitions(it.partitions.iter().map(|it| it.cast_signed()).collect()))
    };
    let timeout = one.timeout.and_then(|it| Duration::try_from(it).ok());
    let timeout_ms = timeout.unwrap_or_default().as_millis();
    TransactionState::default()
        .with_transaction_state(state(one))
        .with_transaction_timeout_ms(timeout_ms.try_into().unwrap_or(i32::MAX))
        .with_transaction_start_time_ms(begun_ms(one).unwrap_or(-1))
        .with_producer_id(ProducerId(one.producer_id.cast_signed()))
        .with_producer_epoch(one.producer_epoch.try_into().unwrap_or(i16::MAX))
        .with_topics(one.partitions.iter().filter_map(topic).collect())
}

fn producer((one, first): &(TransactionSummary, Offset)) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(one.producer_id.cast_signed()))
        .with_producer_epoch(one.producer_epoch.cast_signed())
        .with_last_timestamp(begun_ms(one).unwrap_or(-1))
        .with_coordinator_epoch(-1)
        .with_current_txn_start_offset(first.get().cast_signed())
}

fn state(one: &TransactionSummary) -> StrBytes {
    let found = STATES.iter().find(|it| it.0 == one.state());
    StrBytes::from_static_str(found.map_or("Unknown", |it| it.1))
}

fn begun_ms(one: &TransactionSummary) -> Option<i64> {
    millis(one.begun_at?.try_into().ok()?)
}

fn millis(time: SystemTime) -> Option<i64> {
    let since = time.duration_since(UNIX_EPOCH).ok()?;
    since.as_millis().try_into().ok()
}
