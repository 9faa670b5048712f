//! Errors as SQS reports them. SDKs choose the type of an exception by the name of the shape. They
//! also show the code of the older protocol, which some programs compare.

use millrace_types::{Applied, ErrorCode, Refusal};

/// The error shapes of SQS, and those that all services of AWS have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    EmptyBatchRequest,
    ExpiredToken,
    IdentityProviderUnreachable,
    InternalFailure,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidIdentityToken,
    InvalidMessageContents,
    InvalidParameterValue,
    MessageNotInflight,
    MissingParameter,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    RequestTimeTooSkewed,
    RequestTimeout,
    ResourceNotFound,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    /// An error of SNS, with its code and HTTP status.
    Sns(&'static str, u16),
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

/// The parts of a shape whose code in the Query protocol has a prefix.
macro_rules! long {
    ($name:literal) => {
        ($name, concat!("AWS.SimpleQueueService.", $name), 400)
    };
}

impl Shape {
    /// The name of the shape, its code in the Query protocol, and the HTTP status.
    pub(crate) const fn parts(self) -> (&'static str, &'static str, u16) {
        match self {
            Self::AccessDenied => ("AccessDeniedException", "AccessDenied", 403),
            Self::BatchEntryIdsNotDistinct => long!("BatchEntryIdsNotDistinct"),
            Self::EmptyBatchRequest => long!("EmptyBatchRequest"),
            // After `ExpiredToken` SDKs read the token again, and after `IDPCommunicationError`
            // they repeat the request.
            Self::ExpiredToken => ("ExpiredTokenException", "ExpiredTokenException", 400),
            Self::IdentityProviderUnreachable => (
                "IDPCommunicationErrorException",
                "IDPCommunicationError",
                400,
            ),
            Self::InternalFailure => ("InternalFailure", "InternalFailure", 500),
            Self::InvalidAction => ("InvalidAction", "InvalidAction", 400),
            Self::InvalidAttributeName => ("InvalidAttributeName", "InvalidAttributeName", 400),
            Self::InvalidAttributeValue => ("InvalidAttributeValue", "InvalidAttributeValue", 400),
            Self::InvalidBatchEntryId => long!("InvalidBatchEntryId"),
            Self::InvalidClientTokenId => ("InvalidClientTokenId", "InvalidClientTokenId", 403),
            Self::InvalidIdentityToken => {
                ("InvalidIdentityTokenException", "InvalidIdentityToken", 400)
            }
            Self::InvalidMessageContents => {
                ("InvalidMessageContents", "InvalidMessageContents", 400)
            }
            Self::InvalidParameterValue => (
                "InvalidParameterValueException",
                "InvalidParameterValue",
                400,
            ),
            Self::MessageNotInflight => long!("MessageNotInflight"),
            Self::MissingParameter => {
                ("MissingRequiredParameterException", "MissingParameter", 400)
            }
            Self::QueueDoesNotExist => (
                "QueueDoesNotExist",
                "AWS.SimpleQueueService.NonExistentQueue",
                400,
            ),
            Self::QueueNameExists => ("QueueNameExists", "QueueAlreadyExists", 400),
            Self::ReceiptHandleIsInvalid => {
                ("ReceiptHandleIsInvalid", "ReceiptHandleIsInvalid", 400)
            }
            Self::RequestThrottled => ("RequestThrottled", "RequestThrottled", 403),
            // Of the codes for a wrong clock, this is the only one after which the SDKs for Go,
            // Java and JavaScript all correct their clock and try again.
            Self::RequestTimeTooSkewed => ("RequestTimeTooSkewed", "RequestTimeTooSkewed", 403),
            Self::RequestTimeout => ("RequestTimeout", "RequestTimeout", 408),
            Self::ResourceNotFound => (
                "ResourceNotFoundException",
                "ResourceNotFoundException",
                404,
            ),
            Self::ServiceUnavailable => ("ServiceUnavailable", "ServiceUnavailable", 503),
            Self::SignatureDoesNotMatch => ("SignatureDoesNotMatch", "SignatureDoesNotMatch", 403),
            Self::Sns(code, status) => (code, code, status),
            Self::TooManyEntriesInBatchRequest => long!("TooManyEntriesInBatchRequest"),
            Self::UnsupportedOperation => long!("UnsupportedOperation"),
        }
    }

    /// The reason in metrics, for a fault that the front finds itself.
    const fn reason(self) -> ErrorCode {
        match self {
            Self::AccessDenied
            | Self::IdentityProviderUnreachable
            | Self::InvalidClientTokenId
            | Self::InvalidIdentityToken
            | Self::RequestTimeTooSkewed
            | Self::SignatureDoesNotMatch => ErrorCode::Unauthenticated,
            Self::ExpiredToken => ErrorCode::CredentialExpired,
            Self::InternalFailure => ErrorCode::Internal,
            Self::MessageNotInflight => ErrorCode::StaleDelivery,
            Self::QueueDoesNotExist | Self::ResourceNotFound => ErrorCode::NoSuchQueue,
            Self::QueueNameExists => ErrorCode::DeclaredDifferently,
            Self::ReceiptHandleIsInvalid => ErrorCode::InvalidTag,
            Self::RequestThrottled | Self::RequestTimeout => ErrorCode::Overloaded,
            Self::ServiceUnavailable => ErrorCode::AuthorizationUnavailable,
            _ => ErrorCode::InvalidArgument,
        }
    }

    /// Whether the client has to change its request before it tries again. Programs that send
    /// batches repeat the entries for which this is false.
    pub(crate) const fn is_of_sender(self) -> bool {
        !matches!(self, Self::RequestThrottled) && self.parts().2 < 500
    }
}

/// Upper bound for the text of an error, which may quote the request.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Why a request, or one entry of a batch, fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) shape: Shape,
    pub(crate) message: String,
    /// The reason under which metrics count the fault.
    pub(crate) reason: ErrorCode,
    /// Whether the queue has no leader, and the request can be repeated. It will have one soon.
    pub(crate) lacks_leader: bool,
}

impl Fault {
    pub(crate) fn new(shape: Shape, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push('…');
        }
        Self {
            shape,
            reason: shape.reason(),
            message,
            lacks_leader: false,
        }
    }

    /// Sets a more exact reason than that of the shape.
    pub(crate) fn because(self, reason: ErrorCode) -> Self {
        Self { reason, ..self }
    }

    /// The request names no queue that exists.
    pub(crate) fn no_queue() -> Self {
        Self::new(
            Shape::QueueDoesNotExist,
            "The specified queue does not exist.",
        )
    }

    /// A value is not allowed.
    pub(crate) fn value(parameter: &str, value: impl std::fmt::Display, reason: &str) -> Self {
        let text = format!("Value {value} for parameter {parameter} is invalid. Reason: {reason}");
        Self::new(Shape::InvalidParameterValue, text)
    }

    /// A parameter is missing.
    pub(crate) fn missing(parameter: &str) -> Self {
        let text = format!("The request must contain the parameter {parameter}.");
        Self::new(Shape::MissingParameter, text)
    }

    /// The request needs a feature that Millrace does not have.
    pub(crate) fn unsupported(text: impl Into<String>) -> Self {
        Self::new(Shape::UnsupportedOperation, text)
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        let shape = match refusal.code {
            ErrorCode::NoSuchQueue | ErrorCode::Orphaned => Shape::QueueDoesNotExist,
            ErrorCode::InvalidTag => Shape::ReceiptHandleIsInvalid,
            ErrorCode::StaleDelivery => Shape::MessageNotInflight,
            ErrorCode::InvalidArgument
            | ErrorCode::MessageTooLarge
            | ErrorCode::NotEmpty
            | ErrorCode::RetryTooLate
            | ErrorCode::OffsetOutOfRange
            | ErrorCode::RevisionConflict => Shape::InvalidParameterValue,
            // With this shape, SDKs wait and repeat the request.
            ErrorCode::QueueFull
            | ErrorCode::Overloaded
            | ErrorCode::DiskFull
            | ErrorCode::LimitReached
            | ErrorCode::QuotaExceeded
            | ErrorCode::Paused => Shape::RequestThrottled,
            ErrorCode::NotLeader
            | ErrorCode::ShardUnavailable
            | ErrorCode::AuthorizationUnavailable
            | ErrorCode::Draining => Shape::ServiceUnavailable,
            ErrorCode::CredentialExpired => Shape::ExpiredToken,
            ErrorCode::Unauthenticated
            | ErrorCode::Forbidden
            | ErrorCode::NotAllowed
            | ErrorCode::InUse => Shape::AccessDenied,
            ErrorCode::DeclaredDifferently => Shape::QueueNameExists,
            ErrorCode::WrongKind | ErrorCode::NoSuchTopic | ErrorCode::NoSuchPartition => {
                Shape::UnsupportedOperation
            }
            ErrorCode::Internal
            | ErrorCode::SessionExpired
            | ErrorCode::WrongCluster
            | ErrorCode::NoSuchNode
            | ErrorCode::OutOfSequence
            | ErrorCode::StaleProducer
            | ErrorCode::NoSuchGroup
            | ErrorCode::Unroutable
            | ErrorCode::NoSuchSession
            | ErrorCode::SessionTakenOver
            | ErrorCode::NodeInUse => Shape::InternalFailure,
        };
        let is_without_leader = refusal.code == ErrorCode::NotLeader
            || (refusal.code == ErrorCode::ShardUnavailable && refusal.applied == Applied::No);
        match shape {
            Shape::QueueDoesNotExist => Self::no_queue(),
            _ => Self {
                lacks_leader: is_without_leader,
                ..Self::new(shape, refusal.to_string()).because(refusal.code)
            },
        }
    }
}
