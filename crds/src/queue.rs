//! Queue: distributes messages among consumers, with leases, retries and dead letters.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::common::{name, settled_cluster, ttl_of_orphans};
use crate::rules::{between, bytes_between, bytes_from, unchangeable};
use crate::status::{conditions, not_reconciled, unknown};
use crate::topic::one_mebibyte;
use crate::{
    ClusterRef, Dedup, DeletionPolicy, Durability, QueueRef, Size, SourceRef, Span, TopicRef,
};

mod alerts;
mod backlog;
mod rules;

pub use alerts::{OptionalVerdict, QueueAlerts, QueueMetrics, QueueObservability};
pub use backlog::QueueBacklog;
pub use rules::{AmqpQueueType, Expiry, ExpiryAction, OnFailure, Ordering, Overflow, Paused};

/// Rule for a pattern: words separated by dots, where a wildcard must be a whole word. The limit of
/// 32 words bounds the cost of matching; 255 bytes is also the limit for subjects.
pub(crate) const SUBJECT_RULE: &str =
    "self.matches('^([^.*#]+|[*]|#)([.]([^.*#]+|[*]|#)){0,31}$') && size(bytes(self)) <= 255";
pub(crate) const SUBJECT_MESSAGE: &str = "must be at most 32 words separated by dots, 255 bytes \
     in all, each word being `*`, `#`, or free of both";

/// Rule for the start of a binding.
const START_RULE: &str = "self == 'Earliest' || self == 'Now' || \
     timestamp(self) >= timestamp('1970-01-01T00:00:00Z')";
const START_MESSAGE: &str = "must be Earliest, Now, or a time like 2030-01-31T09:00:00Z";

/// The desired state of a Queue.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "millrace.dev",
    version = "v1alpha1",
    kind = "Queue",
    plural = "queues",
    namespaced,
    doc = "A backlog of messages, each of which one consumer handles.",
    status = "QueueStatus",
    derive = "PartialEq",
    shortname = "brq",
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
    printcolumn(name = "Messages", type_ = "string", json_path = ".status.backlog.ready"),
    printcolumn(name = "In-Flight", type_ = "string", json_path = ".status.backlog.inFlight"),
    printcolumn(name = "Dead", type_ = "string", json_path = ".status.backlog.deadLettered"),
    printcolumn(name = "Oldest", type_ = "string", json_path = ".status.backlog.oldest"),
    printcolumn(name = "Consumers", type_ = "string", json_path = ".status.backlog.consumers"),
    printcolumn(name = "Verdict", type_ = "string", json_path = ".status.verdict.name"),
    printcolumn(
        name = "Delayed",
        type_ = "string",
        json_path = ".status.backlog.delayed",
        priority = "1"
    ),
    printcolumn(
        name = "Parked",
        type_ = "string",
        json_path = ".status.backlog.parked",
        priority = "1"
    ),
    printcolumn(
        name = "Bytes",
        type_ = "string",
        json_path = ".status.backlog.bytes",
        priority = "1"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    validation = Rule::new(
        "!has(self.spec.deadLetter.queueRef) || self.spec.deadLetter.queueRef.name != \
         (has(self.spec.name) ? self.spec.name : self.metadata.name)"
    )
    .message("a queue cannot be its own dead-letter queue")
    .field_path(".spec.deadLetter.queueRef.name"),
    validation = settled_cluster()
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = unchangeable("name"))]
#[x_kube(validation = unchangeable("replication"))]
#[x_kube(validation = ttl_of_orphans())]
#[x_kube(
    validation = Rule::new(
        "!has(self.ordering) || self.ordering != 'Key' || self.limits.overflow == 'Reject'"
    )
        .message("must be Reject with ordering: Key, which leaves out no message")
        .field_path(".limits.overflow")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.ordering) || self.ordering != 'Key' || self.delivery.oldestPercent == 0"
    )
        .message("must be 0 with ordering: Key, which excludes priorities")
        .field_path(".delivery.oldestPercent")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.delivery) || !has(self.delivery.onFailure) || \
         self.delivery.onFailure != 'Park' || (has(self.ordering) && self.ordering == 'Key')"
    )
        .message("Park needs ordering: Key, because a parked message holds back its key")
        .field_path(".delivery.onFailure")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.limits) || self.limits.overflow == 'Reject' || has(self.limits.maxMessages) || \
         has(self.limits.maxBytes) || (has(self.takesPolicies) && self.takesPolicies)"
    )
    .message("needs a limit: maxMessages or maxBytes")
    .field_path(".limits.overflow")
)]
pub struct QueueSpec {
    /// The BrokerCluster that holds the queue. Default: the only one in the namespace. Cannot be
    /// changed, added or removed once that cluster exists; a wrong name can be corrected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ref: Option<ClusterRef>,
    /// Name of the queue for clients, if it cannot be the name of the resource: 1 to 255
    /// bytes, such as `Shop.Orders:OrderPlaced`. Unique among the queues of the namespace.
    /// Cannot be changed, added or removed. Default: the name of the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = name())]
    pub name: Option<String>,
    /// Topics whose messages are copied into the queue. At most 32. A message that matches several
    /// bindings to the same topic is copied once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub bindings: Vec<Binding>,
    /// How messages are delivered, and delivered again after a failure.
    #[serde(default)]
    pub delivery: Delivery,
    /// Where messages go that were rejected or failed too often.
    #[serde(default)]
    pub dead_letter: DeadLetter,
    /// Limits of the queue. When one is reached, publishes are refused and bindings wait.
    #[serde(default)]
    pub limits: QueueLimits,
    /// Which messages wait for each other. With `Key`, a message is delivered once all earlier ones
    /// with its key are accepted or dead, while messages with other keys go on. Excludes priorities
    /// of messages. A delayed message joins its key when it is due. Default: None.
    #[serde(default)]
    pub ordering: Ordering,
    /// How long messages are of use.
    #[serde(default)]
    pub expiry: Expiry,
    /// What is stopped for now: `Publishing`, `Delivery` or `Everything`. `millrace pause` does the
    /// same without the resource. Default: Nothing.
    #[serde(default)]
    pub paused: Paused,
    /// How repeated publishes are recognised.
    #[serde(default)]
    pub dedup: Dedup,
    /// Number of brokers that keep each message. With fewer brokers, all of them do. 1 to 5.
    /// Default: the setting of the cluster. Cannot be changed, added or removed later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub replication: Option<u32>,
    /// When a publish is acknowledged, unless the publisher asks for something else. `Synced`: when
    /// a majority of the brokers that keep the message has it on disk. `Replicated`: as soon as a
    /// majority has it in memory, which is faster, because nobody waits for a disk; the message is
    /// lost if most of these brokers fail before they have written it. With a single broker both
    /// are the same. Can be changed at any time. Default: Synced.
    #[serde(default)]
    pub durability: Durability,
    /// What happens to the messages when the Queue is deleted. Default: Orphan.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    /// With `deletionPolicy: Orphan`: how long the messages are kept after the Queue was deleted,
    /// as a duration. 1s to 10 years. Default: until the Queue is created again.
    #[serde(default, rename = "orphanTTL", skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub orphan_ttl: Option<Span>,
    /// Limits for the health statuses of the queue, and health statuses that it never gets. Alerts
    /// follow them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alerts: Option<QueueAlerts>,
    /// Whether the queue has time series of its own in the metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observability: Option<QueueObservability>,
    /// Gives the queue the habits of this type in RabbitMQ: `maxBytes` counts bodies, consumers of
    /// AMQP 0-9-1 have 30m for a message, and `Quorum` without a delivery limit requeues to the
    /// back. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amqp_type: Option<AmqpQueueType>,
    /// Whether policies govern the queue like one of a client. None deletes it. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_policies: Option<bool>,
}

/// Copies the messages of a topic whose subject and headers match.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Binding {
    /// The topic whose messages are copied. It may be created later.
    pub topic: SourceRef,
    /// Pattern for the subject: words separated by dots; `*` matches one word, `#` any number of
    /// words, also none. At most 255 characters, default `#`: every message.
    #[serde(default = "every_subject")]
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new(SUBJECT_RULE).message(SUBJECT_MESSAGE))]
    pub subject: String,
    /// Conditions on the message's headers. At most 16. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub headers: Vec<HeaderMatch>,
    /// Whether all of `headers` must hold, or any one of them. Default: All.
    #[serde(default, rename = "match")]
    pub match_: Match,
    /// A condition in the SQL of JMS that a message also has to fulfil, such as
    /// `region = 'eu' AND total > 100`. At most 4096 bytes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 4096))]
    pub selector: Option<String>,
    /// The first message that a new binding copies. `Earliest`: the first one that the topic still
    /// has. `Now`: the next one after the declaration. A time such as `2030-01-31T09:00:00Z`: the
    /// first one that was published then or later. A further binding to a topic heeds only `Now`; a
    /// later change has no effect. Default: Earliest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40))]
    #[x_kube(validation = Rule::new(START_RULE).message(START_MESSAGE))]
    pub start: Option<String>,
}

/// A condition on a header.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeaderMatch {
    /// Name of the header, 1 to 128 characters.
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("size(bytes(self)) <= 128").message("at most 128 bytes"))]
    pub name: String,
    /// The value as text, at most 255 characters. Default: the header may have any value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255))]
    pub value: Option<String>,
}

/// Whether all header conditions must hold, or one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Match {
    /// All conditions must hold.
    #[default]
    All,
    /// At least one condition must hold.
    Any,
}

/// How messages are delivered.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Delivery {
    /// Time that a consumer has for a message before it is delivered again, as a duration. 1s to
    /// 12h, default 30s.
    #[serde(default = "ack_deadline")]
    #[x_kube(validation = between("1s", "12h"))]
    pub ack_deadline: Span,
    /// Upper bound for messages that all consumers together have received and not yet acknowledged.
    /// 1 to 100000, default 1000.
    #[serde(default = "max_in_flight")]
    #[schemars(range(min = 1, max = 100_000))]
    pub max_in_flight: u32,
    /// Number of failed deliveries after which a message becomes a dead letter. 1 to 1000, default
    /// 20: with the default backoff, messages survive an outage of their consumers of one hour.
    /// With 0, there is no limit.
    #[serde(default = "max_deliveries")]
    #[schemars(range(min = 0, max = 1000))]
    pub max_deliveries: u32,
    /// How long a failed message waits before it is delivered again.
    #[serde(default)]
    pub backoff: Backoff,
    /// How long each message waits before its first delivery, as a duration. 1ms to 10 years.
    /// Default: not at all, unless the message has a due time of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1ms", "87600h"))]
    pub delay: Option<Span>,
    /// How long a client that takes messages by single calls waits for the first one, if its call
    /// does not say so. A duration, 1ms to 60s. Default: not at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1ms", "60s"))]
    pub receive_wait: Option<Span>,
    /// Whether only one consumer at a time gets messages. When it goes, the next one takes over at
    /// once, with the messages that it held. Default: false.
    #[serde(default)]
    pub single_consumer: bool,
    /// Percentage of deliveries for which the oldest message is chosen, whatever its priority, so
    /// that messages with a low priority are not forgotten. 0 to 50. Default 0: strictly by
    /// priority.
    #[serde(default)]
    #[schemars(range(min = 0, max = 50))]
    pub oldest_percent: u32,
    /// The highest priority that the queue tells apart; higher ones count as this one. With 0,
    /// priorities are ignored. A change holds for new messages. 0 to 31, default 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 31))]
    pub priorities: Option<u32>,
    /// The priority of messages without one. JMS and AMQP 1.0 expect 4. A change holds for new
    /// messages. 0 to 31, default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 31))]
    pub default_priority: Option<u32>,
    /// What happens to a message that was rejected or that failed `maxDeliveries` times.
    /// `Continue`: it becomes a dead letter, and later messages go on. `Park`, only with `ordering:
    /// Key`: it stays in the queue and holds back its key until `millrace retry` or `millrace
    /// cancel`. Default: Continue.
    #[serde(default)]
    pub on_failure: OnFailure,
    /// Time in which a consumer of AMQP 0-9-1 has to settle each message, or its channel is closed.
    /// A duration, 1ms to 10 years. Default: 30m with `amqpType`, otherwise no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1ms", "87600h"))]
    pub consumer_timeout: Option<Span>,
}

/// How long a failed message waits before it is delivered again.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("duration(self.initial) <= duration(self.max)")
        .message("must not be below initial")
        .field_path(".max")
)]
pub struct Backoff {
    /// Wait after the first failure, as a duration. 0s to 12h, default 1s.
    #[serde(default = "backoff_initial")]
    #[x_kube(validation = between("0s", "12h"))]
    pub initial: Span,
    /// Longest wait, as a duration. Not below `initial`, up to 12h, default 5m.
    #[serde(default = "backoff_max")]
    #[x_kube(validation = between("0s", "12h"))]
    pub max: Span,
    /// Factor by which the wait grows with each further failure, in percent: 200 doubles it. 100 to
    /// 1000, default 200.
    #[serde(default = "factor_percent")]
    #[schemars(range(min = 100, max = 1000))]
    pub factor_percent: u32,
}

/// Where dead letters go.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.queueRef) || !has(self.limits)")
        .message("are those of the queue's own dead-letter queue; not with queueRef")
        .field_path(".limits")
)]
#[x_kube(
    validation = Rule::new("!has(self.topicRef) || !(has(self.queueRef) || has(self.limits))")
        .message("goes without queueRef and limits")
        .field_path(".topicRef")
)]
#[x_kube(
    validation = Rule::new("!has(self.subject) || has(self.topicRef) || has(self.bySubject)")
        .message("needs topicRef or bySubject")
        .field_path(".subject")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.bySubject) || \
         (self.bySubject && !(has(self.queueRef) || has(self.topicRef) || has(self.limits)))"
    )
        .message("can only be true, and goes without queueRef, topicRef and limits")
        .field_path(".bySubject")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.drop) || !self.drop || \
         !(has(self.queueRef) || has(self.topicRef) || has(self.bySubject) || has(self.limits))"
    )
        .message("goes without queueRef, topicRef, bySubject and limits")
        .field_path(".drop")
)]
pub struct DeadLetter {
    /// Whether messages that would become dead letters are dropped instead. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drop: Option<bool>,
    /// Another queue of the same cluster, which may be created later. Default: the queue's own
    /// dead-letter queue, `queue/NAMESPACE/NAME/dead`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_ref: Option<QueueRef>,
    /// An exchange that routes each dead letter, or a stored topic. It may be created later, and
    /// dead letters wait until then. A message that no binding matches is dropped, and so is one
    /// that would return to a queue without a rejection on its way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_ref: Option<TopicRef>,
    /// In place of `topicRef`: each dead letter goes to the queue whose name is its subject, as
    /// with the default exchange of RabbitMQ. Messages are dropped as with `topicRef`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_subject: Option<bool>,
    /// With `topicRef` or `bySubject`: the new subject of dead letters, at most 255 bytes. Default:
    /// each keeps its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255))]
    #[x_kube(validation = Rule::new("size(bytes(self)) <= 255").message("at most 255 bytes"))]
    pub subject: Option<String>,
    /// For a queue with `maxMessages` or `maxBytes`, while `topicRef` does not exist: whether the
    /// oldest dead letters are dropped once 20000 or 64Mi wait, so that they never make the queue
    /// refuse publishes. Default: true, but false for a queue from before feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drop_if_missing: Option<bool>,
    /// Limits of the queue's own dead-letter queue; not allowed with `queueRef`. While that queue
    /// is full, dead letters stay in the queue in which they failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<DeadLetterLimits>,
}

/// Limits of a queue's own dead-letter queue.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterLimits {
    /// Upper bound for the number of messages. At least 1. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_messages: Option<i64>,
    /// Upper bound for the bytes of all messages, as a quantity. At least 1. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("1"))]
    pub max_bytes: Option<Size>,
}

/// Limits of a queue.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueLimits {
    /// Upper bound for the number of messages that are not acknowledged. At least 1. Default: no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_messages: Option<i64>,
    /// Upper bound for the bytes of unsettled messages. A quantity, at least 1. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("1"))]
    pub max_bytes: Option<Size>,
    /// Upper bound for the size of a message, as a quantity. 1 to 16Mi, default 1Mi.
    #[serde(default = "one_mebibyte")]
    #[x_kube(validation = bytes_between("1", "16Mi"))]
    pub max_message_bytes: Size,
    /// What happens to a publish when `maxMessages` or `maxBytes` is reached. `Reject`: it is
    /// refused. `DropOldest` and `DeadLetter`: it is accepted, and the oldest messages that no
    /// consumer holds are dropped or become dead letters. `DeadLetterNewest`: it is accepted, and
    /// becomes a dead letter itself. Default: Reject.
    #[serde(default)]
    pub overflow: Overflow,
    /// Whether `maxMessages` and `maxBytes` leave out the messages that consumers hold, as in
    /// RabbitMQ. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclude_in_flight: Option<bool>,
}

/// The observed state of a Queue.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueStatus {
    /// `metadata.generation` of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// `Ready` and others, with reason and message.
    #[serde(default = "not_reconciled")]
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,
    /// `metadata.generation` of the newest spec that every broker has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// Address of the queue for clients: `queue/NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub address: Option<String>,
    /// Name of the BrokerCluster that holds the queue, or NAMESPACE/NAME if it is in another
    /// namespace.
    #[serde(default = "unknown")]
    #[schemars(length(max = 128))]
    pub cluster: String,
    /// Number, size and age of the queue's messages.
    #[serde(default)]
    pub backlog: QueueBacklog,
    /// The brokers' health status, with its evidence.
    #[serde(default)]
    pub verdict: crate::VerdictStatus,
}

pub(crate) fn every_subject() -> String {
    "#".to_owned()
}

fn ack_deadline() -> Span {
    Span::new("30s")
}

fn max_in_flight() -> u32 {
    1000
}

fn max_deliveries() -> u32 {
    20
}

fn backoff_initial() -> Span {
    Span::new("1s")
}

fn backoff_max() -> Span {
    Span::new("5m")
}

fn factor_percent() -> u32 {
    200
}

impl Default for Delivery {
    fn default() -> Self {
        Self {
            ack_deadline: ack_deadline(),
            max_in_flight: max_in_flight(),
            max_deliveries: max_deliveries(),
            backoff: Backoff::default(),
            delay: None,
            receive_wait: None,
            single_consumer: false,
            oldest_percent: 0,
            priorities: None,
            default_priority: None,
            on_failure: OnFailure::default(),
            consumer_timeout: None,
        }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            initial: backoff_initial(),
            max: backoff_max(),
            factor_percent: factor_percent(),
        }
    }
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            max_messages: None,
            max_bytes: None,
            max_message_bytes: one_mebibyte(),
            overflow: Overflow::default(),
            exclude_in_flight: None,
        }
    }
}

impl Default for QueueStatus {
    fn default() -> Self {
        Self {
            observed_generation: None,
            conditions: not_reconciled(),
            applied_generation: None,
            address: None,
            cluster: unknown(),
            backlog: QueueBacklog::default(),
            verdict: crate::VerdictStatus::default(),
        }
    }
}
