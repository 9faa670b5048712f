//! OffsetCommit, TxnOffsetCommit and OffsetDelete: set and remove cursors.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitResponse, OffsetDeleteResponse, TopicName, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{Committer, GroupFault, MemberClaim, NewCursor, Participant};
use millrace_types::{Offset, Refusal};

use super::fetch::topic_partitions;
use super::members::claim;
use super::{code, coordinated, owned, refused};
use crate::call::Call;
use crate::reader::{Malformed, Reader};
use crate::transactions::{coordinator_error, enlisting, read_producer, ticket};

/// The name of a topic, and the offsets in its partitions.
type TopicOffsets = (StrBytes, Vec<CommittedOffset>);

/// One partition of an OffsetCommit.
struct CommittedOffset {
    index: i32,
    offset: i64,
    text: Option<StrBytes>,
}

pub(crate) async fn offset_commit(
    call: &Call,
    body: &mut Reader,
) -> Result<OffsetCommitResponse, Malformed> {
    let (id, mut by) = (body.string()?, None);
    if call.version >= 1 {
        let generation = body.i32()?;
        by = committer(claim(call, body, generation, 7)?, generation);
    }
    if (2..=4).contains(&call.version) {
        let _retention_ms = body.i64()?;
    }
    let topics = read_topics(body, |partition| match call.version {
        1 => partition.i64().map(drop),
        6.. => partition.i32().map(drop),
        _ => Ok(()),
    })?;
    let stored = commit(call, &id, by, cursors(call, &topics)).await;
    let stored = stored.map_err(|it| commit_error(call, &it));
    let partition = |(index, code)| {
        OffsetCommitResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(code)
    };
    let topics = codes(call, topics, stored).map(|(name, codes)| {
        OffsetCommitResponseTopic::default()
            .with_name(name)
            .with_partitions(codes.into_iter().map(partition).collect())
    });
    Ok(OffsetCommitResponse::default().with_topics(topics.collect()))
}

pub(crate) async fn txn_offset_commit(
    call: &Call,
    body: &mut Reader,
) -> Result<TxnOffsetCommitResponse, Malformed> {
    let (id, group, producer) = (body.string()?, body.string()?, read_producer(body)?);
    let mut by = None;
    if call.version >= 3 {
        let generation = body.i32()?;
        by = committer(claim(call, body, generation, 3)?, generation);
    }
    let topics = read_topics(body, |partition| match call.version {
        2.. => partition.i32().map(drop),
        _ => Ok(()),
    })?;
    let (cluster, caller, cursors) = (&call.cluster, &call.caller, cursors(call, &topics));
    let staged = async {
        let group = coordinated(call, &group).await?;
        (cluster.check_cursors_are_here(caller, &group, &cursors)).await?;
        let participants = vec![Participant::Group(group.clone())];
        let ticket = ticket(call, &id, producer, participants, enlisting(call, 5)).await?;
        let staged = cluster.stage_cursors(caller, &group, ticket, by, cursors);
        staged.await
    };
    let staged = staged.await.map_err(|it| staging_error(call, &it));
    let partition = |(index, code)| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(code)
    };
    let topics = codes(call, topics, staged).map(|(name, codes)| {
        TxnOffsetCommitResponseTopic::default()
            .with_name(name)
            .with_partitions(codes.into_iter().map(partition).collect())
    });
    Ok(TxnOffsetCommitResponse::default().with_topics(topics.collect()))
}

pub(crate) async fn offset_delete(
    call: &Call,
    body: &mut Reader,
) -> Result<OffsetDeleteResponse, Malformed> {
    let (id, topics) = (body.string()?, body.array(topic_partitions)?);
    let mut partitions = BTreeMap::<_, Vec<u32>>::new();
    for (name, indexes) in &topics {
        if let Ok(topic) = call.address(name) {
            let indexes = indexes.iter().map(|it| it.cast_unsigned());
            partitions.entry(topic).or_default().extend(indexes);
        }
    }
    let forgotten = async {
        let (cluster, group) = (&call.cluster, coordinated(call, &id).await?);
        cluster
            .forget_cursors(&call.caller, &group, partitions)
            .await
    };
    let response = OffsetDeleteResponse::default();
    let results = match forgotten.await {
        Ok(results) => results,
        Err(refusal) => return Ok(response.with_error_code(refused(call, &refusal))),
    };
    let topic = |(name, indexes): (StrBytes, Vec<i32>)| {
        let result = call.address(&name).and_then(|it| results[&it].clone());
        let partition =
            OffsetDeleteResponsePartition::default().with_error_code(code(call, &result));
        let partitions = indexes.into_iter();
        let partitions = partitions.map(|it| partition.clone().with_partition_index(it));
        OffsetDeleteResponseTopic::default()
            .with_name(TopicName(name))
            .with_partitions(partitions.collect())
    };
    Ok(response.with_topics(topics.into_iter().map(topic).collect()))
}

/// `skip` passes what a version has behind an offset: a time, or a leader epoch.
fn read_topics(
    body: &mut Reader,
    skip: impl Fn(&mut Reader) -> Result<(), Malformed>,
) -> Result<Vec<TopicOffsets>, Malformed> {
    let partition = |body: &mut Reader| {
        let (index, offset) = (body.i32()?, body.i64()?);
        skip(body)?;
        let text = body.nullable_string()?;
        body.tags().map(|()| CommittedOffset {
            index,
            offset,
            text,
        })
    };
    body.array(|body| {
        let (name, partitions) = (body.string()?, body.array(partition)?);
        body.tags().map(|()| (name, partitions))
    })
}

fn committer(claim: MemberClaim, generation: i32) -> Option<Committer> {
    (generation >= 0).then_some(Committer {
        member: claim.member,
        instance: claim.instance,
        generation: claim.generation,
    })
}

/// The cursors in the topics whose names are valid.
fn cursors(call: &Call, topics: &[TopicOffsets]) -> Vec<NewCursor> {
    let mut cursors = Vec::new();
    for (name, partitions) in topics {
        let Ok(topic) = call.address(name) else {
            continue;
        };
        cursors.extend(partitions.iter().map(|it| NewCursor {
            topic: topic.clone(),
            // No topic has as many partitions as a negative number becomes.
            partition: it.index.cast_unsigned(),
            offset: u64::try_from(it.offset).ok().map(Offset::new),
            text: it.text.clone().map(owned).unwrap_or_default(),
        }));
    }
    cursors
}

/// Index and error code of each partition. `stored` has the results of `cursors`, or one code.
fn codes(
    call: &Call,
    topics: Vec<TopicOffsets>,
    stored: Result<Vec<Result<(), Refusal>>, i16>,
) -> impl Iterator<Item = (TopicName, Vec<(i32, i16)>)> {
    let mut results = stored.map(Vec::into_iter);
    topics.into_iter().map(move |(name, partitions)| {
        let address = call.address(&name);
        let codes = partitions.iter().map(|it| match (&mut results, &address) {
            (Err(whole), _) => (it.index, *whole),
            (Ok(_), Err(refusal)) => (it.index, refused(call, refusal)),
            (Ok(results), Ok(_)) => (it.index, code(call, &results.next().unwrap_or(Ok(())))),
        });
        (TopicName(name), codes.collect())
    })
}

async fn commit(
    call: &Call,
    id: &str,
    by: Option<Committer>,
    cursors: Vec<NewCursor>,
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let (cluster, group) = (&call.cluster, coordinated(call, id).await?);
    cluster
        .commit_cursors(&call.caller, &group, by, cursors)
        .await
}

/// The code for a commit that is refused as a whole. Clients know fewer codes here than elsewhere.
fn commit_error(call: &Call, refusal: &Refusal) -> i16 {
    let usual = refused(call, refusal);
    match GroupFault::of(refusal) {
        Some(GroupFault::HasMembers) => ResponseError::UnknownMemberId.code(),
        Some(GroupFault::Full) => ResponseError::InvalidCommitOffsetSize.code(),
        _ => usual,
    }
}

/// As `commit_error`, for TxnOffsetCommit. Producers stop at a code that they do not expect here.
fn staging_error(call: &Call, refusal: &Refusal) -> i16 {
    call.count(refusal);
    let error = match coordinator_error(refusal) {
        ResponseError::ProducerFenced => ResponseError::InvalidProducerEpoch,
        ResponseError::StaleMemberEpoch => ResponseError::IllegalGeneration,
        ResponseError::GroupMaxSizeReached => ResponseError::InvalidCommitOffsetSize,
        ResponseError::ConcurrentTransactions | ResponseError::RebalanceInProgress => {
            ResponseError::CoordinatorLoadInProgress
        }
        error => error,
    };
    error.code()
}
