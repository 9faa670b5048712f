//! What a client learns when the broker refuses a request. [`ErrorCode`] lists the reasons; only
//! its `match`es decide the gRPC status and whether a retry makes sense.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

/// Whether a refused operation has taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The operation has not taken effect and will not.
    No,
    /// The operation has taken effect.
    Yes,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

/// Why a request was refused. Clients depend on the names: new ones may be added, but none may be
/// renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ErrorCode {
    /// A field of the request is missing, too long or out of range.
    InvalidArgument,
    /// No queue has this address.
    NoSuchQueue,
    /// No topic has this address.
    NoSuchTopic,
    /// The topic has no partition with this number.
    NoSuchPartition,
    /// The call does not work on this kind of address, for example a topic instead of a queue.
    WrongKind,
    /// The message is larger than the queue or topic accepts.
    MessageTooLarge,
    /// The queue has reached its limit of messages or bytes.
    QueueFull,
    /// The queue or topic is an orphan: its resource was removed, and its messages are kept but
    /// frozen.
    Orphaned,
    /// This cluster has not issued the delivery tag.
    InvalidTag,
    /// The lease has ended: the message was settled, the lease has expired, or another consumer has
    /// the message.
    StaleDelivery,
    /// The session has ended, or another connection has taken it over.
    SessionExpired,
    /// A limit is reached, for example of sessions, deliveries in flight or waiting calls.
    LimitReached,
    /// The partition does not have a message at this offset.
    OffsetOutOfRange,
    /// The client's request is based on an old revision: the topology, or the placement of a shard,
    /// has changed since the client read it.
    RevisionConflict,
    /// The request is meant for another cluster.
    WrongCluster,
    /// The client's token, or the control token, is missing or proves nothing.
    Unauthenticated,
    /// The disk has no room for more messages.
    DiskFull,
    /// The node has no memory left for more requests.
    Overloaded,
    /// The shard is not available, because it is recovering or its data is damaged.
    ShardUnavailable,
    /// Another replica leads the shard, or no leader is elected at the moment.
    NotLeader,
    /// The node is shutting down.
    Draining,
    /// The request repeats a publish after so long a time that the broker cannot tell any more
    /// whether the first attempt was stored. The repeated one was not stored.
    RetryTooLate,
    /// The broker has a bug.
    Internal,
    /// The cluster has no node with this id.
    NoSuchNode,
    /// The node's replicas are still needed, or no other node can take them. Also returned if a
    /// node is to lead a shard although it is drained or cordoned.
    NodeInUse,
    /// Publishing to this queue is paused, by its declaration or by a person.
    Paused,
    /// The cluster does not let clients declare queues and topics in this namespace, or the queue
    /// or topic belongs to a resource or a topology file.
    NotAllowed,
    /// The queue or topic exists with other settings than the client declares.
    DeclaredDifferently,
    /// The queue or topic holds messages, and the client has not asked to delete them.
    NotEmpty,
    /// The client's token has ended. Its session is still there.
    CredentialExpired,
    /// The client may not do this with the queue or topic.
    Forbidden,
    /// Nobody can say at the moment whether the client has this right.
    AuthorizationUnavailable,
    /// The namespace uses as much of the cluster as its quota allows.
    QuotaExceeded,
    /// The number of an ordered producer's batch is not the next one.
    OutOfSequence,
    /// An ordered producer has a higher epoch than its batch.
    StaleProducer,
    /// No consumer group has this name.
    NoSuchGroup,
    /// A group has members, or another client has a queue for itself.
    InUse,
    /// No binding of an exchange matches a message that has to be routed.
    Unroutable,
    /// The exchange has no session with this client id.
    NoSuchSession,
    /// A later connection has the client id.
    SessionTakenOver,
}

impl ErrorCode {
    /// All codes, in the order of the documentation.
    pub const ALL: [Self; 40] = [
        Self::InvalidArgument,
        Self::NoSuchQueue,
        Self::NoSuchTopic,
        Self::NoSuchPartition,
        Self::WrongKind,
        Self::MessageTooLarge,
        Self::QueueFull,
        Self::Orphaned,
        Self::InvalidTag,
        Self::StaleDelivery,
        Self::SessionExpired,
        Self::LimitReached,
        Self::OffsetOutOfRange,
        Self::RevisionConflict,
        Self::WrongCluster,
        Self::Unauthenticated,
        Self::DiskFull,
        Self::Overloaded,
        Self::ShardUnavailable,
        Self::NotLeader,
        Self::Draining,
        Self::RetryTooLate,
        Self::Internal,
        Self::NoSuchNode,
        Self::NodeInUse,
        Self::Paused,
        Self::NotAllowed,
        Self::DeclaredDifferently,
        Self::NotEmpty,
        Self::CredentialExpired,
        Self::Forbidden,
        Self::AuthorizationUnavailable,
        Self::QuotaExceeded,
        Self::OutOfSequence,
        Self::StaleProducer,
        Self::NoSuchGroup,
        Self::InUse,
        Self::Unroutable,
        Self::NoSuchSession,
        Self::SessionTakenOver,
    ];

    /// The stable name of the reason, as clients receive it.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::InvalidArgument => "INVALID_ARGUMENT",
            Self::NoSuchQueue => "NO_SUCH_QUEUE",
            Self::NoSuchTopic => "NO_SUCH_TOPIC",
            Self::NoSuchPartition => "NO_SUCH_PARTITION",
            Self::WrongKind => "WRONG_KIND",
            Self::MessageTooLarge => "MESSAGE_TOO_LARGE",
            Self::QueueFull => "QUEUE_FULL",
            Self::Orphaned => "ORPHANED",
            Self::InvalidTag => "INVALID_TAG",
            Self::StaleDelivery => "STALE_DELIVERY",
            Self::SessionExpired => "SESSION_EXPIRED",
            Self::LimitReached => "LIMIT_REACHED",
            Self::OffsetOutOfRange => "OFFSET_OUT_OF_RANGE",
            Self::RevisionConflict => "REVISION_CONFLICT",
            Self::WrongCluster => "WRONG_CLUSTER",
            Self::Unauthenticated => "UNAUTHENTICATED",
            Self::DiskFull => "DISK_FULL",
            Self::Overloaded => "OVERLOADED",
            Self::ShardUnavailable => "SHARD_UNAVAILABLE",
            Self::NotLeader => "NOT_LEADER",
            Self::Draining => "DRAINING",
            Self::RetryTooLate => "RETRY_TOO_LATE",
            Self::Internal => "INTERNAL",
            Self::NoSuchNode => "NO_SUCH_NODE",
            Self::NodeInUse => "NODE_IN_USE",
            Self::Paused => "PAUSED",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::DeclaredDifferently => "DECLARED_DIFFERENTLY",
            Self::NotEmpty => "NOT_EMPTY",
            Self::CredentialExpired => "CREDENTIAL_EXPIRED",
            Self::Forbidden => "FORBIDDEN",
            Self::AuthorizationUnavailable => "AUTHORIZATION_UNAVAILABLE",
            Self::QuotaExceeded => "QUOTA_EXCEEDED",
            Self::OutOfSequence => "OUT_OF_SEQUENCE",
            Self::StaleProducer => "STALE_PRODUCER",
            Self::NoSuchGroup => "NO_SUCH_GROUP",
            Self::InUse => "IN_USE",
            Self::Unroutable => "UNROUTABLE",
            Self::NoSuchSession => "NO_SUCH_SESSION",
            Self::SessionTakenOver => "SESSION_TAKEN_OVER",
        }
    }

    /// The number of the gRPC status code.
    #[must_use]
    pub const fn grpc_code(self) -> i32 {
        match self {
            Self::InvalidArgument | Self::WrongKind | Self::MessageTooLarge | Self::InvalidTag => 3,
            Self::NoSuchQueue
            | Self::NoSuchTopic
            | Self::NoSuchPartition
            | Self::NoSuchNode
            | Self::NoSuchSession
            | Self::NoSuchGroup => 5,
            Self::DeclaredDifferently => 6,
            Self::NotAllowed => 7,
            Self::QueueFull
            | Self::LimitReached
            | Self::DiskFull
            | Self::Overloaded
            | Self::Paused
            | Self::QuotaExceeded => 8,
            Self::Orphaned
            | Self::StaleDelivery
            | Self::SessionExpired
            | Self::WrongCluster
            | Self::NodeInUse
            | Self::NotEmpty
            | Self::OutOfSequence
            | Self::StaleProducer
            | Self::InUse
            | Self::Unroutable
            | Self::SessionTakenOver
            | Self::RetryTooLate => 9,
            Self::RevisionConflict => 10,
            Self::OffsetOutOfRange => 11,
            Self::Internal => 13,
            Self::ShardUnavailable
            | Self::NotLeader
            | Self::Draining
            | Self::AuthorizationUnavailable => 14,
            Self::Forbidden => 7,
            Self::Unauthenticated | Self::CredentialExpired => 16,
        }
    }

    /// Whether the same request may succeed later without a change by the client or an operator.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        match self {
            Self::QueueFull
            | Self::LimitReached
            | Self::DiskFull
            | Self::Overloaded
            | Self::ShardUnavailable
            | Self::NotLeader
            | Self::Draining
            | Self::Paused
            | Self::QuotaExceeded
            | Self::AuthorizationUnavailable => true,
            Self::InvalidArgument
            | Self::NoSuchQueue
            | Self::NoSuchTopic
            | Self::NoSuchPartition
            | Self::WrongKind
            | Self::MessageTooLarge
            | Self::Orphaned
            | Self::InvalidTag
            | Self::StaleDelivery
            | Self::SessionExpired
            | Self::OffsetOutOfRange
            | Self::RevisionConflict
            | Self::WrongCluster
            | Self::Unauthenticated
            | Self::RetryTooLate
            | Self::Internal
            | Self::NoSuchNode
            | Self::NodeInUse
            | Self::NotAllowed
            | Self::DeclaredDifferently
            | Self::NotEmpty
            | Self::CredentialExpired
            | Self::OutOfSequence
            | Self::StaleProducer
            | Self::InUse
            | Self::Unroutable
            | Self::NoSuchGroup
            | Self::NoSuchSession
            | Self::SessionTakenOver
            | Self::Forbidden => false,
        }
    }
}

/// The broker's refusal of a request, with everything that a client needs to react.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The reason, for programs.
    pub code: ErrorCode,
    /// The reason, for people. Names the object and the limit.
    pub message: String,
    /// Whether the operation has taken effect despite the refusal.
    pub applied: Applied,
    /// Milliseconds after which a retry makes sense; `None` if the broker cannot say.
    pub retry_after_ms: Option<u64>,
    /// Details for programs, under keys such as `address`, `limit`, `actual` and `field`.
    pub metadata: BTreeMap<String, String>,
}

impl Refusal {
    /// A refusal of an operation that has not taken effect.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            applied: Applied::No,
            retry_after_ms: None,
            metadata: BTreeMap::new(),
        }
    }

    /// Adds an entry to `metadata`.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// States that the operation may have taken effect.
    #[must_use]
    pub fn unknown(mut self) -> Self {
        self.applied = Applied::Unknown;
        self
    }

    /// States after how many milliseconds a retry makes sense.
    #[must_use]
    pub const fn retry_after_millis(mut self, millis: u64) -> Self {
        self.retry_after_ms = Some(millis);
        self
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.reason(), self.message)
    }
}

impl core::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_in_the_list_once_and_in_order() {
        for (place, code) in ErrorCode::ALL.into_iter().enumerate() {
            assert_eq!(code as usize, place);
        }
        // A code added after the last one must be added to the list.
        let last = ErrorCode::SessionTakenOver;
        assert_eq!(last as usize + 1, ErrorCode::ALL.len());
    }
}
