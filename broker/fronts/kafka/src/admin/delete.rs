//! DeleteTopics and DeleteRecords.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteRecordsResponse, DeleteTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{Deletion, Layout};
use millrace_types::{Address, ErrorCode, Offset, Refusal};
use uuid::Uuid;

use super::fault::{AdminFault, verdict};
use super::for_all;
use crate::call::Call;
use crate::reader::{Malformed, Reader};
use crate::topic_id;

/// The offset in DeleteRecords that stands for the end of a partition.
const END: i64 = -1;

/// The topics of the caller's namespace by their ids.
type TopicsById = Result<BTreeMap<Uuid, Address>, Refusal>;

/// A topic by its name, or else by its id.
struct Doomed {
    name: Option<StrBytes>,
    id: Uuid,
}

/// A partition, and the offset with which it is to begin.
#[derive(Clone, Copy)]
struct Cut {
    index: i32,
    offset: i64,
}

pub(crate) async fn delete_topics(
    call: &Call,
    body: &mut Reader,
) -> Result<DeleteTopicsResponse, Malformed> {
    let topics = body.array(|topic| {
        if call.version < 6 {
            let (name, id) = (Some(topic.string()?), Uuid::nil());
            return Ok(Doomed { name, id });
        }
        let (name, id) = (topic.nullable_string()?, topic.uuid()?);
        topic.tags()?;
        Ok(Doomed { name, id })
    })?;
    let by_id = match topics.iter().any(|topic| topic.name.is_none()) {
        true => topics_by_id(call).await,
        false => Ok(BTreeMap::new()),
    };
    let responses = for_all(topics, |topic| topic.answer(call, &by_id)).await;
    Ok(DeleteTopicsResponse::default().with_responses(responses))
}

async fn topics_by_id(call: &Call) -> TopicsById {
    let cluster_id = call.directory().await?.cluster_id;
    let all = call.cluster.topic_layouts(&call.caller, call.namespace());
    let pair = |layout: Layout| (topic_id::of(&cluster_id, &layout), layout.address);
    Ok(all.await?.into_iter().map(pair).collect())
}

impl Doomed {
    async fn answer(self, call: &Call, by_id: &TopicsById) -> DeletableTopicResult {
        let deleted = self.delete(call, by_id).await;
        let (code, text) = verdict(call, &deleted);
        let found = deleted.ok().map(|address| call.name_of(&address));
        DeletableTopicResult::default()
            .with_name(self.name.map(TopicName).or(found))
            .with_topic_id(self.id)
            .with_error_code(code)
            .with_error_message(text)
    }

    async fn delete(&self, call: &Call, by_id: &TopicsById) -> Result<Address, AdminFault> {
        let address = match &self.name {
            Some(_) if !self.id.is_nil() => {
                let text = "a topic is named either by its name or by its id";
                return Err(AdminFault::new(ResponseError::InvalidRequest, text));
            }
            Some(name) => call.address(name)?,
            None => {
                let found = by_id.as_ref().map_err(Refusal::clone)?.get(&self.id);
                let text = "no topic of the client's namespace has this id";
                let unknown = || AdminFault::new(ResponseError::UnknownTopicId, text);
                found.ok_or_else(unknown)?.clone()
            }
        };
        // This also refuses what is no topic for Kafka's clients.
        call.cluster.layout(&call.caller, &address).await?;
        let addresses = [address.to_string()];
        let deletion = Deletion::WithMessages;
        let deleted = call.cluster.delete(&call.caller, &addresses, deletion);
        deleted.await?;
        Ok(address)
    }
}

pub(crate) async fn delete_records(
    call: &Call,
    body: &mut Reader,
) -> Result<DeleteRecordsResponse, Malformed> {
    let topics = body.array(|topic| {
        let name = topic.string()?;
        let cuts = topic.array(|cut| {
            let (index, offset) = (cut.i32()?, cut.i64()?);
            cut.tags().map(|()| Cut { index, offset })
        })?;
        topic.tags()?;
        Ok((name, cuts))
    })?;
    let mut response = DeleteRecordsResponse::default();
    for (name, cuts) in topics {
        let partitions = for_all(cuts, |cut| cut.answer(call, &name)).await;
        let topic = DeleteRecordsTopicResult::default().with_name(TopicName(name));
        response.topics.push(topic.with_partitions(partitions));
    }
    Ok(response)
}

impl Cut {
    async fn answer(self, call: &Call, topic: &str) -> DeleteRecordsPartitionResult {
        let first = self.trim(call, topic).await.map_err(AdminFault::from);
        DeleteRecordsPartitionResult::default()
            .with_partition_index(self.index)
            .with_error_code(verdict(call, &first).0)
            .with_low_watermark(first.map_or(-1, |first| first.get().cast_signed()))
    }

    async fn trim(self, call: &Call, topic: &str) -> Result<Offset, Refusal> {
        let address = call.address(topic)?;
        let before = match self.offset {
            END => None,
            0.. => Some(Offset::new(self.offset.cast_unsigned())),
            _ => return Err(Refusal::new(ErrorCode::OffsetOutOfRange, "it is negative")),
        };
        // A negative index becomes a number that no partition has.
        let partition = self.index.cast_unsigned();
        let trimmed = call.cluster.trim(&call.caller, &address, partition, before);
        trimmed.await
    }
}
