//! Kafka's error codes for the refusals of administration.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use millrace_types::{Applied, ErrorCode, Refusal};

use crate::call::Call;
use crate::errors::{text, topic_error};

/// A refusal with its code for Kafka.
#[derive(Clone, Debug)]
pub(super) struct AdminFault {
    error: ResponseError,
    refusal: Refusal,
}

impl AdminFault {
    /// A mistake that the front finds in a request.
    pub(super) fn new(error: ResponseError, text: impl Into<String>) -> Self {
        let refusal = Refusal::new(ErrorCode::InvalidArgument, text);
        Self { error, refusal }
    }
}

impl From<Refusal> for AdminFault {
    fn from(refusal: Refusal) -> Self {
        let field = refusal.metadata.get("field").map_or("", String::as_str);
        let error = match (refusal.code, topic_error(&refusal)) {
            _ if refusal.applied != Applied::No => ResponseError::RequestTimedOut,
            (
                ErrorCode::LimitReached
                | ErrorCode::InUse
                | ErrorCode::Orphaned
                | ErrorCode::QuotaExceeded,
                _,
            ) => ResponseError::PolicyViolation,
            // The cluster API has waited for a leader already, and no other node would do better.
            (_, ResponseError::RequestTimedOut | ResponseError::NotLeaderOrFollower) => {
                ResponseError::RequestTimedOut
            }
            (ErrorCode::DeclaredDifferently, _) => ResponseError::TopicAlreadyExists,
            _ if refusal.metadata.contains_key("feature_level") => ResponseError::PolicyViolation,
            (_, ResponseError::InvalidRecord) => match field {
                "topic.partitions" | "partitions" => ResponseError::InvalidPartitions,
                "topic.replication" => ResponseError::InvalidReplicationFactor,
                _ => ResponseError::InvalidConfig,
            },
            (_, error) => error,
        };
        Self { error, refusal }
    }
}

/// The error code and the text for a response. A refusal is counted.
pub(super) fn verdict<T>(call: &Call, result: &Result<T, AdminFault>) -> (i16, Option<StrBytes>) {
    let Err(fault) = result else {
        return (0, None);
    };
    call.count(&fault.refusal);
    // Clients name the error by Kafka's code, so the text goes without the name of ours.
    let words = |text: StrBytes| {
        let words = text.split_once(": ").map_or("", |(_, words)| words);
        StrBytes::from_string(words.to_owned())
    };
    (fault.error.code(), text(&fault.refusal).map(words))
}

/// Refuses the item at `index` of a request that may have `max` of them.
pub(super) fn check_place(index: usize, max: usize) -> Result<(), AdminFault> {
    if index < max {
        return Ok(());
    }
    let text = format!("a request names at most {max} topics; send the others in another one");
    Err(AdminFault::new(ResponseError::PolicyViolation, text))
}

/// Refuses a client that wants to place replicas.
pub(super) fn check_unassigned(assignments: usize) -> Result<(), AdminFault> {
    if assignments == 0 {
        return Ok(());
    }
    let text = "the brokers place partitions by themselves; name only their number";
    Err(AdminFault::new(
        ResponseError::InvalidReplicaAssignment,
        text,
    ))
}
