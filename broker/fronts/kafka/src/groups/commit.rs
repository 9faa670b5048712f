//! OffsetCommit and OffsetDelete: set and remove cursors.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitResponse, OffsetDeleteResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{Committer, GroupFault, NewCursor};
use millrace_types::{Offset, Refusal};

use super::fetch::topic_partitions;
use super::members::claim;
use super::{code, coordinated, owned, refused};
use crate::call::Call;
use crate::reader::{Malformed, Reader};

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
    let (id, generation) = (body.string()?, body.i32()?);
    let claim = claim(call, body, generation, 7)?;
    if call.version <= 4 {
        let _retention_ms = body.i64()?;
    }
    let topics = body.array(|body| {
        let (name, partitions) = (body.string()?, body.array(|it| partition(call, it))?);
        body.tags().map(|()| (name, partitions))
    })?;
    let by = (generation >= 0).then_some(Committer {
        member: claim.member,
        instance: claim.instance,
        generation: claim.generation,
    });
    let mut cursors = Vec::new();
    for (name, partitions) in &topics {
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
    let stored = commit(call, &id, by, cursors).await;
    let whole = stored.as_ref().err().map(|it| commit_error(call, it));
    let mut results = stored.unwrap_or_default().into_iter();
    let topic = |(name, partitions): (StrBytes, Vec<CommittedOffset>)| {
        let address = call.address(&name).map(drop);
        let partitions = partitions.into_iter().map(|partition| {
            let own = || {
                address
                    .clone()
                    .and_then(|()| results.next().unwrap_or(Ok(())))
            };
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.index)
                .with_error_code(whole.ok_or_else(own).unwrap_or_else(|it| code(call, &it)))
        });
        OffsetCommitResponseTopic::default()
            .with_name(TopicName(name))
            .with_partitions(partitions.collect())
    };
    Ok(OffsetCommitResponse::default().with_topics(topics.into_iter().map(topic).collect()))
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

fn partition(call: &Call, body: &mut Reader) -> Result<CommittedOffset, Malformed> {
    let (index, offset) = (body.i32()?, body.i64()?);
    if call.version >= 6 {
        let _leader_epoch = body.i32()?;
    }
    let text = body.nullable_string()?;
    body.tags()?;
    Ok(CommittedOffset {
        index,
        offset,
        text,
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
