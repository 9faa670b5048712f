//! The APIs that move replicas. The brokers do that by themselves, so no client's move is ever
//! under way. Terraform deletes a topic to change its replication factor unless both are served.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsResponse, ListPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use crate::call::Call;
use crate::reader::{Malformed, Reader};

const REASON: &str = "the brokers place replicas by themselves; nothing was changed";

pub(crate) async fn list_reassignments(
    _: &Call,
    _: &mut Reader,
) -> Result<ListPartitionReassignmentsResponse, Malformed> {
    Ok(ListPartitionReassignmentsResponse::default().with_error_message(None))
}

pub(crate) async fn reassign(
    call: &Call,
    body: &mut Reader,
) -> Result<AlterPartitionReassignmentsResponse, Malformed> {
    let code = ResponseError::InvalidReplicaAssignment.code();
    let reason = || Some(StrBytes::from_static_str(REASON));
    let _timeout_ms = body.i32()?;
    let topics = body.array(|topic| {
        let named = ReassignableTopicResponse::default().with_name(TopicName(topic.string()?));
        let partitions = topic.array(|it| {
            let (index, _replicas) = (it.i32()?, it.nullable_array(Reader::i32)?);
            it.tags()?;
            Ok(ReassignablePartitionResponse::default()
                .with_partition_index(index)
                .with_error_code(code)
                .with_error_message(reason()))
        })?;
        topic.tags().map(|()| named.with_partitions(partitions))
    })?;
    call.count_unsupported(REASON);
    Ok(AlterPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_responses(topics))
}
