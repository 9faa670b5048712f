//! What makes a queue more than a plain one.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use millrace_proto::v1::{AmqpType, queue_rules};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Span;
use crate::rules::between;

/// What is stopped in a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Paused {
    /// The queue accepts and delivers messages.
    #[default]
    Nothing,
    /// Publishes are refused, and bindings wait.
    Publishing,
    /// Consumers get no messages.
    Delivery,
    /// Both.
    Everything,
}

/// Which messages of a queue have to wait for each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Ordering {
    /// Messages do not wait for each other.
    #[default]
    None,
    /// Messages with the same key: the next one is delivered once the one before is settled.
    Key,
}

/// What happens to a message that its consumers cannot handle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OnFailure {
    /// It becomes a dead letter, and its key goes on.
    #[default]
    Continue,
    /// It stays in the queue and holds back its key until a person retries or cancels it.
    Park,
}

/// What happens to a publish when the queue is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Overflow {
    /// It is refused.
    #[default]
    Reject,
    /// It is accepted, and the oldest messages are dropped.
    DropOldest,
    /// It is accepted, and the oldest messages become dead letters.
    DeadLetter,
    /// It is accepted, and what does not fit becomes a dead letter.
    DeadLetterNewest,
}

/// The type of a queue for RabbitMQ's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AmqpQueueType {
    /// A classic queue.
    Classic,
    /// A quorum queue.
    Quorum,
}

impl AmqpQueueType {
    pub(crate) fn wire(kind: Option<Self>) -> i32 {
        i32::from(match kind {
            None => AmqpType::Unspecified,
            Some(Self::Classic) => AmqpType::Classic,
            Some(Self::Quorum) => AmqpType::Quorum,
        })
    }
}

impl From<Overflow> for queue_rules::Overflow {
    fn from(overflow: Overflow) -> Self {
        match overflow {
            Overflow::Reject => Self::Reject,
            Overflow::DropOldest => Self::DropOldest,
            Overflow::DeadLetter => Self::DeadLetter,
            Overflow::DeadLetterNewest => Self::DeadLetterNewest,
        }
    }
}

/// What happens to a message whose time is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ExpiryAction {
    /// It is dropped.
    #[default]
    Drop,
    /// It becomes a dead letter.
    DeadLetter,
}

/// How long messages are of use.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Expiry {
    /// A message ends this long after its arrival, as a duration, unless it has been accepted. With
    /// `delivery.delay`, the time begins after the delay. 0s to 10 years; with 0s, a message only
    /// goes to a waiting RabbitMQ consumer. Default: never, unless the message has a time to
    /// live of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("0s", "87600h"))]
    pub after: Option<Span>,
    /// Whether a longer `after`, or its removal, also holds for the messages in the queue, as in
    /// SQS. Each then lives longer by the difference, also one with a time to live of its own.
    /// Has no effect on earlier changes. Needs feature level 6. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prolong: Option<bool>,
    /// What happens to a message whose time is over: `Drop` or `DeadLetter`. Default: Drop.
    #[serde(default)]
    pub action: ExpiryAction,
}
