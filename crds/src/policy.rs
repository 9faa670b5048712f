//! QueuePolicy: settings for the queues that clients declare, by a pattern of names.

#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]
#![expect(
    clippy::duplicated_attributes,
    reason = "several printer columns have the same type"
)]

pub(crate) mod compile;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rules::{between, bytes_from};
use crate::status::{conditions, not_reconciled, unknown};
use crate::{ClusterRef, DeadLetter, ExpiryAction, Overflow, QueueAlerts, Size, Span, TopicRef};

/// The desired state of a QueuePolicy.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "millrace.dev",
    version = "v1alpha1",
    kind = "QueuePolicy",
    plural = "queuepolicies",
    namespaced,
    doc = "Defaults, ceilings and alerts for the queues that clients declare.",
    status = "QueuePolicyStatus",
    derive = "PartialEq",
    shortname = "brqp",
    category = "millrace",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".status.cluster"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(name = "Pattern", type_ = "string", json_path = ".spec.pattern"),
    printcolumn(name = "Priority", type_ = "integer", json_path = ".spec.priority"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(
        "!(self.applyTo in ['Groups', 'Exchanges']) || !(has(self.defaults) || has(self.ceilings))"
    )
    .message("Groups and Exchanges take only alerts")
    .field_path(".applyTo")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.ceilings) || !(has(self.ceilings.deadLetter) || \
         (has(self.ceilings.expiry) && has(self.ceilings.expiry.action)) || \
         (has(self.ceilings.limits) && has(self.ceilings.limits.overflow)))"
    )
    .message("are limits only: deadLetter, expiry.action and limits.overflow belong in defaults")
    .field_path(".ceilings")
)]
pub struct QueuePolicySpec {
    /// The BrokerCluster whose queues in this namespace get the policy. Default: the only one in
    /// the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ref: Option<ClusterRef>,

    /// A regular expression that is searched for in each name, such as `^orders-`. At most 1024
    /// bytes. A Queue or Topic resource matches only with `takesPolicies`.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new("size(bytes(self)) <= 1024").message("at most 1024 bytes"))]
    pub pattern: String,

    /// Of the matching policies that have `defaults`, the one with the highest priority gives them,
    /// and likewise for `alerts`. Among equals, the first name wins. Default: 0.
    #[serde(default)]
    #[schemars(range(min = -1_000_000_000, max = 1_000_000_000))]
    pub priority: i32,

    /// `Queues` of any protocol, only the `ClassicQueues` or `QuorumQueues` of RabbitMQ's clients,
    /// consumer `Groups`, or `Exchanges`. Default: Queues.
    #[serde(default)]
    pub apply_to: PolicyTarget,

    /// Settings for what the client has not set. If both set a limit, the lower one counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defaults: Option<PolicySettings>,

    /// Limits that hold whatever the client or another policy says. Without `deadLetter`,
    /// `expiry.action` and `limits.overflow`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceilings: Option<PolicySettings>,

    /// Alerts for groups and exchanges, and for queues that have none of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alerts: Option<QueueAlerts>,

    /// Makes this a policy of RabbitMQ, in place of `applyTo`. It governs the objects of these
    /// types that RabbitMQ's clients declare, and resources with `takesPolicies`: `Classic`,
    /// `Quorum`, `Stream`, `Exchange`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    pub amqp_types: Vec<AmqpObjectType>,

    /// The type of new durable queues that RabbitMQ's clients declare without one.
    /// Default: Classic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_queue_type: Option<DefaultQueueType>,
}

/// The type of a queue or stream for RabbitMQ's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DefaultQueueType {
    /// A classic queue.
    Classic,
    /// A quorum queue.
    Quorum,
    /// A log that each consumer reads from its own offset.
    Stream,
}

/// The type of an object for RabbitMQ's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AmqpObjectType {
    /// A classic queue.
    Classic,
    /// A quorum queue.
    Quorum,
    /// A queue that is declared with the type `stream`.
    Stream,
    /// A topic that only routes.
    Exchange,
}

/// What a policy applies to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PolicyTarget {
    /// The queues that clients declare over any protocol.
    #[default]
    Queues,
    /// Queues that were declared over AMQP, without the type `quorum`.
    ClassicQueues,
    /// Queues that were declared over AMQP with the type `quorum`.
    QuorumQueues,
    /// Consumer groups of topics.
    Groups,
    /// Exchanges, also those of resources. They take only `alerts.disabled: [Dropping]`.
    Exchanges,
}

/// The fields of a Queue that a policy can set. None has a default.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicySettings {
    /// How long messages are of use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<PolicyExpiry>,

    /// How much each queue holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<PolicyLimits>,

    /// How often a message is delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<PolicyDelivery>,

    /// Where the dead letters of queues go that name no target. `{}` stands for each queue's own
    /// dead-letter queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetter>,

    /// A queue is deleted with its messages when it has had no consumer and no declaration for this
    /// duration. 1ms to 10 years.
    #[serde(default, rename = "unusedTTL", skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1ms", "87600h"))]
    pub unused_ttl: Option<Span>,

    /// With `amqpTypes`: how long a stream keeps messages, as a duration. 1s to 10 years. In
    /// `defaults`, this and `limits.maxBytes` replace the stream's own retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub max_age: Option<Span>,

    /// With `amqpTypes`, in `defaults`: the alternate of exchanges that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate_ref: Option<TopicRef>,
}

/// How long messages are of use.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyExpiry {
    /// A new message ends this long after its arrival, as a duration. 0s to 10 years.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("0s", "87600h"))]
    pub after: Option<Span>,

    /// With `DeadLetter`, expired messages become dead letters. `Drop` leaves the queue as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<ExpiryAction>,
}

/// How much each queue holds.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyLimits {
    /// Upper bound for the number of messages. At least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_messages: Option<i64>,

    /// Upper bound for the bytes of all messages, as a quantity. At least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("1"))]
    pub max_bytes: Option<Size>,

    /// What happens to a publish when the queue is full: `Reject`, `DropOldest`, `DeadLetter` or
    /// `DeadLetterNewest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overflow: Option<Overflow>,
}

/// How often a message is delivered.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyDelivery {
    /// Number of failed deliveries after which a message becomes a dead letter. 1 to 1000; with 0,
    /// there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1000))]
    pub max_deliveries: Option<u32>,

    /// Time in which a consumer of AMQP 0-9-1 has to settle each message, as a duration. 1ms to 10
    /// years.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1ms", "87600h"))]
    pub consumer_timeout: Option<Span>,
}

/// The observed state of a QueuePolicy.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueuePolicyStatus {
    /// `metadata.generation` of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// `Ready` and others, with reason and message.
    #[serde(default = "not_reconciled")]
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,

    /// Name of the BrokerCluster that has the policy, or NAMESPACE/NAME if it is in another
    /// namespace.
    #[serde(default = "unknown")]
    #[schemars(length(max = 128))]
    pub cluster: String,
}
