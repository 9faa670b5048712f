//! Kafka's error codes for refusals. A refusal that may pass gets a code after which clients try
//! again, and an unknown outcome is never reported as a refusal.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use millrace_types::{Applied, ErrorCode, Refusal};

/// The `field` of a refusal that is about the name of a topic.
pub(crate) const TOPIC_FIELD: &str = "topic";
/// Upper bound for the text of an error, which can quote the request.
const TEXT_BYTES_MAX: usize = 2048;

/// The code for a refusal that is about a topic or partition.
pub(crate) fn topic_error(refusal: &Refusal) -> ResponseError {
    if refusal.applied != Applied::No {
        return ResponseError::RequestTimedOut;
    }
    let field = refusal.metadata.get("field");
    match refusal.code {
        ErrorCode::NotLeader | ErrorCode::Draining | ErrorCode::ShardUnavailable => {
            ResponseError::NotLeaderOrFollower
        }
        ErrorCode::NoSuchTopic
        | ErrorCode::NoSuchQueue
        | ErrorCode::NoSuchPartition
        | ErrorCode::Orphaned => ResponseError::UnknownTopicOrPartition,
        ErrorCode::MessageTooLarge => ResponseError::MessageTooLarge,
        ErrorCode::DiskFull | ErrorCode::QueueFull | ErrorCode::Paused => {
            ResponseError::KafkaStorageError
        }
        // Kafka's quotas show as throttling and timeouts, too. After THROTTLING_QUOTA_EXCEEDED,
        // librdkafka and sarama would drop the batch.
        ErrorCode::QuotaExceeded => ResponseError::RequestTimedOut,
        ErrorCode::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
        ErrorCode::InvalidArgument if field.is_some_and(|it| it == TOPIC_FIELD) => {
            ResponseError::InvalidTopicException
        }
        ErrorCode::InvalidArgument => ResponseError::InvalidRecord,
        ErrorCode::WrongKind => ResponseError::InvalidTopicException,
        ErrorCode::Forbidden => ResponseError::TopicAuthorizationFailed,
        ErrorCode::NotAllowed => ResponseError::PolicyViolation,
        ErrorCode::OutOfSequence => ResponseError::OutOfOrderSequenceNumber,
        ErrorCode::StaleProducer => ResponseError::InvalidProducerEpoch,
        // The connection is about to be closed, and the client may have a new token for the next.
        ErrorCode::Unauthenticated | ErrorCode::CredentialExpired => ResponseError::RequestTimedOut,
        code if code.is_retryable() => ResponseError::RequestTimedOut,
        _ => ResponseError::UnknownServerError,
    }
}

/// The code for Fetch and ListOffsets. Java's consumer throws on all but a few codes there.
pub(crate) fn read_error(refusal: &Refusal) -> ResponseError {
    match topic_error(refusal) {
        // Of the codes that consumers know, only this one makes them stop and name the topic.
        _ if refusal.code == ErrorCode::WrongKind => ResponseError::TopicAuthorizationFailed,
        ResponseError::RequestTimedOut => ResponseError::NotLeaderOrFollower,
        ResponseError::InvalidTopicException => ResponseError::UnknownTopicOrPartition,
        ResponseError::InvalidRecord => ResponseError::UnknownServerError,
        error => error,
    }
}

/// The words of a refusal, for the responses that have a field for them.
pub(crate) fn text(refusal: &Refusal) -> Option<StrBytes> {
    let mut text = refusal.to_string();
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    Some(StrBytes::from_string(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_try_again_after_a_refusal_that_may_pass_and_after_an_unknown_outcome() {
        for code in ErrorCode::ALL {
            let refusal = Refusal::new(code, "");
            if code.is_retryable() {
                assert!(topic_error(&refusal).is_retriable(), "{code:?}");
                assert!([6, 56].contains(&read_error(&refusal).code()), "{code:?}");
            }
            assert_eq!(topic_error(&refusal.unknown()).code(), 7);
        }
    }
}
