//! CreateTopics, with Kafka's defaults.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{CreateTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, PARTITIONS_MAX, Refusal};

use crate::call::Call;
use crate::errors::{text, topic_error};
use crate::reader::{Malformed, Reader};

/// Kafka's default for `retention.ms`: a week.
const RETENTION_SECONDS: i64 = 7 * 24 * 3600;

struct NewTopic {
    name: StrBytes,
    partitions: i32,
    has_settings: bool,
}

/// The declaration of a topic with Kafka's defaults.
pub(crate) fn topic_object(address: &Address, partitions: Option<u32>) -> v1::TopologyObject {
    let age = prost_types::Duration {
        seconds: RETENTION_SECONDS,
        nanos: 0,
    };
    let spec = v1::TopicSpec {
        partitions: partitions.unwrap_or(1),
        partitioner: v1::Partitioner::Murmur2.into(),
        retention: Some(v1::topic_spec::Retention {
            age: Some(age),
            ..Default::default()
        }),
        ..Default::default()
    };
    v1::TopologyObject {
        address: address.to_string(),
        spec: Some(Spec::Topic(spec)),
        ..Default::default()
    }
}

pub(crate) async fn create_topics(
    call: &Call,
    body: &mut Reader,
) -> Result<CreateTopicsResponse, Malformed> {
    let topics = body.array(|topic| {
        let (name, partitions, _replicas) = (topic.string()?, topic.i32()?, topic.i16()?);
        let assignments = topic.array(|it| Ok((it.i32()?, it.array(Reader::i32)?, it.tags()?)))?;
        let settings = topic.array(|it| Ok((it.string()?, it.nullable_string()?, it.tags()?)))?;
        topic.tags()?;
        Ok(NewTopic {
            name,
            partitions,
            has_settings: !assignments.is_empty() || !settings.is_empty(),
        })
    })?;
    let (_timeout_ms, is_trial) = (body.i32()?, body.bool()?);
    let mut response = CreateTopicsResponse::default();
    for topic in topics {
        let created = match check(call, &topic).await {
            Ok(object) if !is_trial => {
                let declared = call.cluster.declare(&call.caller, vec![object]).await;
                declared.map(drop).map_err(|it| (topic_error(&it), it))
            }
            checked => checked.map(drop),
        };
        let result = CreatableTopicResult::default().with_name(TopicName(topic.name));
        response.topics.push(match created {
            Ok(()) => result.with_error_message(None),
            Err((error, refusal)) => {
                call.count(&refusal);
                let result = result.with_error_code(error.code());
                result.with_error_message(text(&refusal))
            }
        });
    }
    Ok(response)
}

async fn check(
    call: &Call,
    topic: &NewTopic,
) -> Result<v1::TopologyObject, (ResponseError, Refusal)> {
    let invalid =
        |error, text: String| Err((error, Refusal::new(ErrorCode::InvalidArgument, text)));
    let address = call.address(&topic.name);
    let address = address.map_err(|it| (topic_error(&it), it))?;
    let partitions = u32::try_from(topic.partitions).ok();
    if topic.partitions != -1 && !partitions.is_some_and(|it| (1..=PARTITIONS_MAX).contains(&it)) {
        let text = format!("a topic has 1 to {PARTITIONS_MAX} partitions");
        return invalid(ResponseError::InvalidPartitions, text);
    }
    if topic.has_settings {
        let text = "CreateTopics takes no settings and no assignments".to_owned();
        return invalid(ResponseError::InvalidConfig, text);
    }
    match call.cluster.layout(&call.caller, &address).await {
        Ok(_) => invalid(
            ResponseError::TopicAlreadyExists,
            format!("{address} exists"),
        ),
        Err(it) if it.code == ErrorCode::NoSuchTopic => Ok(topic_object(&address, partitions)),
        Err(it) => Err((topic_error(&it), it)),
    }
}
