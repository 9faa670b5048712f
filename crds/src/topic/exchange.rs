//! The settings that make a topic an exchange.

use kube::core::Rule;
use millrace_proto::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a topic keeps its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TopicStorage {
    /// Messages are kept in partitions, and can be read again.
    #[default]
    Log,
    /// The topic is an exchange: it passes each message on to the queues that are bound to it.
    None,
}

/// How an exchange compares the subject of a binding with that of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ExchangeType {
    /// As a pattern with wildcards.
    #[default]
    Topic,
    /// Both have to be equal.
    Direct,
    /// Not at all.
    Fanout,
    /// Not at all; bindings select messages by their headers.
    Headers,
    /// The subject of a binding is a weight, and each message goes to one queue.
    ConsistentHash,
}

impl From<ExchangeType> for v1::exchange::Type {
    fn from(kind: ExchangeType) -> Self {
        match kind {
            ExchangeType::Topic => Self::Topic,
            ExchangeType::Direct => Self::Direct,
            ExchangeType::Fanout => Self::Fanout,
            ExchangeType::Headers => Self::Headers,
            ExchangeType::ConsistentHash => Self::ConsistentHash,
        }
    }
}

impl From<v1::exchange::Type> for ExchangeType {
    fn from(kind: v1::exchange::Type) -> Self {
        match kind {
            v1::exchange::Type::Topic => Self::Topic,
            v1::exchange::Type::Direct => Self::Direct,
            v1::exchange::Type::Fanout => Self::Fanout,
            v1::exchange::Type::Headers => Self::Headers,
            v1::exchange::Type::ConsistentHash => Self::ConsistentHash,
        }
    }
}

/// Rule: a stored topic has none of the settings of an exchange.
pub(super) fn only_for_exchanges() -> Rule {
    Rule::new(
        "(has(self.storage) && self.storage == 'None') || !(has(self.type) || \
         has(self.alternateRef) || has(self.internal) || has(self.delayed))",
    )
    .message("must be None with type, alternateRef, internal or delayed")
    .field_path(".storage")
}

/// Rule: an exchange has no messages to read again.
pub(super) fn no_stream() -> Rule {
    Rule::new("!has(self.storage) || self.storage == 'Log' || !has(self.amqpStream)")
        .message("must be Log with amqpStream")
        .field_path(".storage")
}

/// Rule: an exchange has no messages to compact.
pub(super) fn not_compacted() -> Rule {
    Rule::new("!has(self.storage) || self.storage == 'Log' || !has(self.compaction)")
        .message("must be Log with compaction")
        .field_path(".storage")
}

/// Rule: an exchange leaves the settings of stored messages at their defaults.
pub(super) fn only_for_logs() -> Rule {
    Rule::new(
        "!has(self.storage) || self.storage == 'Log' || (self.partitions == 1 && \
         !has(self.retention.age) && !has(self.retention.bytes) && \
         !has(self.retention.messages) && !has(self.replication) && !has(self.partitioner) && \
         self.durability == 'Synced' && self.dedup.window == '2m')",
    )
    .message(
        "must be Log with partitions, partitioner, retention, replication, durability or dedup",
    )
    .field_path(".storage")
}

/// Rule: an exchange has no subscribers in other namespaces, whose full queues would make it refuse
/// the publishes of its owner.
pub(super) fn without_subscribers() -> Rule {
    Rule::new("!has(self.storage) || self.storage == 'Log' || !has(self.subscriberNamespaces)")
        .message("must be Log with subscriberNamespaces")
        .field_path(".storage")
}
