//! CreatePartitions.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1;

use super::fault::{AdminFault, check_unassigned, verdict};
use super::for_all;
use crate::call::Call;
use crate::reader::{Malformed, Reader};

struct Growth {
    name: StrBytes,
    /// Number of all partitions afterwards.
    count: i32,
    assignments: usize,
    is_trial: bool,
}

pub(crate) async fn create_partitions(
    call: &Call,
    body: &mut Reader,
) -> Result<CreatePartitionsResponse, Malformed> {
    let mut topics = body.array(|topic| {
        let (name, count) = (topic.string()?, topic.i32()?);
        let assignments = topic.nullable_array(|it| Ok((it.array(Reader::i32)?, it.tags()?)))?;
        topic.tags()?;
        Ok(Growth {
            name,
            count,
            assignments: assignments.map_or(0, |all| all.len()),
            is_trial: false,
        })
    })?;
    let (_timeout_ms, is_trial) = (body.i32()?, body.bool()?);
    topics.iter_mut().for_each(|it| it.is_trial = is_trial);
    let results = for_all(topics, |topic| topic.answer(call)).await;
    Ok(CreatePartitionsResponse::default().with_results(results))
}

impl Growth {
    async fn answer(self, call: &Call) -> CreatePartitionsTopicResult {
        let (code, text) = verdict(call, &self.apply(call).await);
        CreatePartitionsTopicResult::default()
            .with_name(TopicName(self.name))
            .with_error_code(code)
            .with_error_message(text)
    }

    async fn apply(&self, call: &Call) -> Result<(), AdminFault> {
        let (cluster, caller) = (&call.cluster, &call.caller);
        let address = call.address(&self.name)?;
        check_unassigned(self.assignments)?;
        // This is no part of the change, which is repeated after an unknown outcome.
        let present = cluster.layout(caller, &address).await?.partitions.len();
        let count = u32::try_from(self.count).unwrap_or(0);
        if count as usize <= present {
            let text = format!("{address} has {present} partitions already; want more than that");
            return Err(AdminFault::new(ResponseError::InvalidPartitions, text));
        }
        let change = |spec: &mut v1::TopicSpec| {
            spec.partitions = count;
            Ok(())
        };
        Ok(match self.is_trial {
            true => cluster.check_topic_change(caller, &address, &change).await,
            false => cluster.change_topic(caller, &address, &change).await,
        }?)
    }
}
