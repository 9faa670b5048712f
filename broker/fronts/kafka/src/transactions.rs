//! The requests of producers to their coordinator, and the error codes of transactions.
//!
//! In the old protocol, a producer adds each partition and group before it writes there. In that of
//! KIP-890, the write adds them, and each transaction has an epoch of its own. The version of each
//! request decides which rule holds, so a connection has no state.

mod tools;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnResponse, AddPartitionsToTxnResponse, EndTxnResponse, InitProducerIdResponse,
    ProducerId, TopicName,
};
use millrace_cluster::{
    Enlisting, EpochRule, GroupName, Layout, Participant, ProducerEpoch, Ticket, TransactionClaim,
    TransactionDecision, TransactionFault, transactional_id,
};
use millrace_types::{Applied, ErrorCode, Refusal};

use crate::call::{Call, partition};
use crate::groups::{group_error, served_here, topic_partitions};
use crate::reader::{Malformed, Reader};
pub(crate) use tools::{describe, describe_producers, list};

/// A producer without a transactional id gets a random id, so no node has to remember it.
pub(crate) async fn init_producer_id(
    call: &Call,
    body: &mut Reader,
) -> Result<InitProducerIdResponse, Malformed> {
    let (id, timeout_ms) = (body.nullable_string()?, body.i32()?.try_into().unwrap_or(0));
    let known = (call.version >= 3)
        .then(|| read_producer(body))
        .transpose()?;
    let known = known.filter(|it| it.id.cast_signed() >= 0);
    let given = async {
        let Some(id) = id else {
            let failed =
                |error: getrandom::Error| Refusal::new(ErrorCode::Overloaded, error.to_string());
            let id = getrandom::u64().map_err(failed)? >> 1;
            return Ok(ProducerEpoch { id, epoch: 0 });
        };
        let (cluster, id) = (&call.cluster, coordinated(call, &id).await?);
        // The cluster that has taken over would not know this epoch.
        cluster.check_home(&call.caller, call.namespace())?;
        let given = cluster.init_producer(&call.caller, &id, timeout_ms, known);
        given.await
    };
    let response = InitProducerIdResponse::default();
    Ok(match given.await {
        Ok(producer) => response
            .with_producer_id(ProducerId(producer.id.cast_signed()))
            .with_producer_epoch(producer.epoch.cast_signed()),
        Err(refusal) => response
            .with_error_code(refused_producer(call, &refusal, 4))
            .with_producer_epoch(-1),
    })
}

/// Adds all partitions or none.
pub(crate) async fn add_partitions(
    call: &Call,
    body: &mut Reader,
) -> Result<AddPartitionsToTxnResponse, Malformed> {
    let (id, producer) = (body.string()?, read_producer(body)?);
    let (mut topics, mut participants, mut whole) = (Vec::new(), Vec::new(), 0);
    for (name, indexes) in body.array(topic_partitions)? {
        let layout = call.topic_or_queue(&name).await;
        let mut topic = AddPartitionsToTxnTopicResult::default().with_name(TopicName(name));
        for index in indexes {
            let mut one = AddPartitionsToTxnPartitionResult::default().with_partition_index(index);
            let layout = layout.as_ref().map_err(Refusal::clone);
            match layout.and_then(|layout| participant(layout, index)) {
                Ok(found) => participants.push(found),
                Err(refusal) => {
                    one.partition_error_code = refused(call, &refusal);
                    whole = ResponseError::OperationNotAttempted.code();
                }
            }
            topic.results_by_partition.push(one);
        }
        topics.push(topic);
    }
    if whole == 0 {
        whole = add(call, &id, producer, participants).await;
    }
    let results = topics
        .iter_mut()
        .flat_map(|it| &mut it.results_by_partition);
    for one in results.filter(|it| it.partition_error_code == 0) {
        one.partition_error_code = whole;
    }
    Ok(AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics))
}

pub(crate) async fn add_offsets(
    call: &Call,
    body: &mut Reader,
) -> Result<AddOffsetsToTxnResponse, Malformed> {
    let (id, producer, group) = (body.string()?, read_producer(body)?, body.string()?);
    let group = async {
        let (cluster, group) = (&call.cluster, GroupName::new(call.namespace(), &group)?);
        let checked = cluster.check_cursors_are_here(&call.caller, &group, &[]);
        checked.await.map(|()| group)
    };
    let code = match group.await {
        Ok(group) => add(call, &id, producer, vec![Participant::Group(group)]).await,
        Err(refusal) => refused(call, &refusal),
    };
    Ok(AddOffsetsToTxnResponse::default().with_error_code(code))
}

pub(crate) async fn end_txn(call: &Call, body: &mut Reader) -> Result<EndTxnResponse, Malformed> {
    let (id, producer) = (body.string()?, read_producer(body)?);
    let decision = match body.bool()? {
        true => TransactionDecision::Commit,
        false => TransactionDecision::Abort,
    };
    let rule = match call.version {
        5.. => EpochRule::Raise,
        _ => EpochRule::Keep,
    };
    let ended = async {
        let (cluster, id) = (&call.cluster, coordinated(call, &id).await?);
        let claim = TransactionClaim { id, producer };
        let ended = cluster.end_transaction(&call.caller, &claim, decision, rule);
        ended.await
    };
    let response = EndTxnResponse::default();
    Ok(match ended.await {
        Ok(_) if rule == EpochRule::Keep => response,
        Ok(next) => response
            .with_producer_id(ProducerId(next.id.cast_signed()))
            .with_producer_epoch(next.epoch.cast_signed()),
        Err(refusal) => response.with_error_code(refused_producer(call, &refusal, 2)),
    })
}

/// Negative numbers become ones that no producer has.
pub(crate) fn read_producer(body: &mut Reader) -> Result<ProducerEpoch, Malformed> {
    let (id, epoch) = (body.i64()?.cast_unsigned(), body.i16()?.cast_unsigned());
    Ok(ProducerEpoch { id, epoch })
}

/// The rule for a write whose API follows KIP-890 from the version `adds_since` on.
pub(crate) const fn enlisting(call: &Call, adds_since: i16) -> Enlisting {
    match call.version >= adds_since {
        true => Enlisting::Add,
        false => Enlisting::Verify,
    }
}

/// Asks the coordinator, which may be another node, whether a producer may write.
pub(crate) async fn ticket(
    call: &Call,
    id: &str,
    producer: ProducerEpoch,
    participants: Vec<Participant>,
    how: Enlisting,
) -> Result<Ticket, Refusal> {
    let id = transactional_id(call.namespace(), id)?;
    let claim = TransactionClaim { id, producer };
    let enlisted = call.cluster.enlist(&call.caller, &claim, participants, how);
    enlisted.await
}

pub(crate) fn participant(layout: &Layout, index: i32) -> Result<Participant, Refusal> {
    let (address, (number, _)) = (&layout.address, partition(layout, index)?);
    if address.is_queue() {
        let text = format!("{address} takes no transactions of Kafka; bind it to a topic");
        return Err(Refusal::new(ErrorCode::WrongKind, text));
    }
    Ok(Participant::Partition(address.clone(), number))
}

/// The code for a refusal that only transactions have.
pub(crate) fn transaction_error(refusal: &Refusal) -> Option<ResponseError> {
    if refusal.applied != Applied::No {
        return None;
    }
    if refusal.code == ErrorCode::Forbidden && refusal.metadata.contains_key("transactional_id") {
        return Some(ResponseError::TransactionalIdAuthorizationFailed);
    }
    Some(match TransactionFault::of(refusal)? {
        TransactionFault::Fenced => ResponseError::ProducerFenced,
        TransactionFault::Ended => ResponseError::InvalidProducerEpoch,
        TransactionFault::UnknownProducer => ResponseError::InvalidProducerIdMapping,
        TransactionFault::WrongStage => ResponseError::InvalidTxnState,
        TransactionFault::Timeout => ResponseError::InvalidTransactionTimeout,
        TransactionFault::Finishing => ResponseError::ConcurrentTransactions,
        TransactionFault::Full => ResponseError::CoordinatorLoadInProgress,
    })
}

/// The code for any refusal of a coordinator. After an unknown outcome, clients repeat the request.
pub(crate) fn coordinator_error(refusal: &Refusal) -> ResponseError {
    let is_of_id = refusal
        .metadata
        .get("field")
        .is_some_and(|it| it == "transactional_id");
    match refusal.code {
        _ if refusal.applied != Applied::No => ResponseError::CoordinatorNotAvailable,
        // After this code, and no other, clients stop at once instead of trying for ever.
        ErrorCode::InvalidArgument
            if is_of_id || refusal.metadata.contains_key("feature_level") =>
        {
            ResponseError::TransactionalIdAuthorizationFailed
        }
        ErrorCode::WrongKind => ResponseError::InvalidTopicException,
        _ => transaction_error(refusal).unwrap_or_else(|| group_error(refusal)),
    }
}

/// Counts a refusal of a coordinator, and returns its code.
pub(crate) fn refused(call: &Call, refusal: &Refusal) -> i16 {
    refused_producer(call, refusal, 0)
}

/// As `refused`, for an API that knows `PRODUCER_FENCED` from the version `fenced_since` on.
fn refused_producer(call: &Call, refusal: &Refusal, fenced_since: i16) -> i16 {
    call.count(refusal);
    match coordinator_error(refusal) {
        ResponseError::ProducerFenced if call.version < fenced_since => {
            ResponseError::InvalidProducerEpoch.code()
        }
        error => error.code(),
    }
}

async fn coordinated(call: &Call, id: &str) -> Result<GroupName, Refusal> {
    served_here(call, transactional_id(call.namespace(), id)?).await
}

/// Adds participants in the old protocol, and returns the error code.
async fn add(call: &Call, id: &str, producer: ProducerEpoch, new: Vec<Participant>) -> i16 {
    let added = ticket(call, id, producer, new, Enlisting::Add).await;
    added.err().map_or(0, |it| refused_producer(call, &it, 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_repeats_a_request_whose_outcome_is_unknown() {
        for code in ErrorCode::ALL {
            let error = coordinator_error(&Refusal::new(code, "").unknown());
            assert_eq!(error.code(), 15, "{code:?}");
        }
    }
}
