//! Topic: an append-only stream in partitions that any number of readers can replay.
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
use crate::{ClusterRef, Dedup, DeletionPolicy, Durability, Size, Span, TopicRef};

mod binding;
mod compaction;
mod content;
mod exchange;
mod subjects;

pub use binding::TopicBinding;
pub use compaction::Compaction;
pub use content::TopicContent;
pub use exchange::{ExchangeType, TopicStorage};
pub use subjects::SubjectRule;

/// Pattern of a namespace, or of the wildcard for all of them.
const SUBSCRIBER_PATTERN: &str = "^([*]|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$";

/// The desired state of a Topic.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "millrace.dev",
    version = "v1alpha1",
    kind = "Topic",
    plural = "topics",
    namespaced,
    doc = "A stream of messages that are kept when read.",
    status = "TopicStatus",
    derive = "PartialEq",
    shortname = "brt",
    category = "millrace",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".status.cluster"),
    printcolumn(name = "Partitions", type_ = "integer", json_path = ".spec.partitions"),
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
    printcolumn(
        name = "Messages",
        type_ = "string",
        json_path = ".status.content.messages"
    ),
    printcolumn(name = "Bytes", type_ = "string", json_path = ".status.content.bytes"),
    printcolumn(name = "Lag", type_ = "string", json_path = ".status.content.lag"),
    printcolumn(name = "Verdict", type_ = "string", json_path = ".status.verdict.name"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    validation = settled_cluster()
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = unchangeable("name"))]
#[x_kube(validation = unchangeable("replication"))]
#[x_kube(validation = ttl_of_orphans())]
#[x_kube(validation = unchangeable("storage"))]
#[x_kube(validation = exchange::only_for_exchanges())]
#[x_kube(validation = exchange::only_for_logs())]
#[x_kube(validation = exchange::without_subscribers())]
#[x_kube(validation = exchange::not_compacted())]
#[x_kube(validation = exchange::no_stream())]
#[x_kube(validation = subjects::only_for_topic_exchanges())]
pub struct TopicSpec {
    /// The BrokerCluster that holds the topic. Default: the only one in the namespace. Cannot be
    /// changed, added or removed once that cluster exists; a wrong name can be corrected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ref: Option<ClusterRef>,
    /// Name of the topic for clients, if it cannot be the name of the resource: 1 to 255
    /// bytes, such as `Shop.Orders:OrderPlaced`. Unique among the topics of the namespace.
    /// Cannot be changed, added or removed. Default: the name of the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = name())]
    pub name: Option<String>,
    /// `Log`: the topic keeps its messages. `None`: it is an exchange, which keeps nothing and
    /// passes each message on when it is published. Cannot be changed. Default: Log.
    #[serde(default)]
    pub storage: TopicStorage,
    /// With `storage: None`: how the subject of a binding is compared with that of a message.
    /// `Topic`: as a pattern. `Direct`: both have to be equal. `Fanout` and `Headers`: not at all.
    /// `ConsistentHash`: it is a weight of 1 to 1000, and all messages with the same subject go to
    /// one queue. Default: Topic.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub type_: Option<ExchangeType>,
    /// With `storage: None`: another topic, which gets the messages that no binding matches. It may
    /// be created later. Default: such messages are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate_ref: Option<TopicRef>,
    /// With `storage: None`: whether clients are refused, so that only other exchanges and dead
    /// letters send messages here. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
    /// With `storage: None`: whether the header `x-delay` of a published message, in milliseconds,
    /// delays its delivery. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delayed: Option<bool>,
    /// With `storage: None` and `type: Topic`: narrows the permissions `publish` and `consume`, in
    /// every protocol. If there are rules, a caller may use only the subjects that they grant to
    /// it. At most 64. Default: a permission covers all subjects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub subjects: Vec<SubjectRule>,
    /// Exchanges of this namespace that pass messages on to this topic, which may be an exchange
    /// itself. At most 32. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub bindings: Vec<TopicBinding>,
    /// Other namespaces whose queues may be bound to the topic, and so get its messages; `*` stands
    /// for all that use the BrokerCluster. A namespace that is taken off the list gets no newer
    /// messages. At most 256, and only with `storage: Log`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 63), regex(pattern = SUBSCRIBER_PATTERN))
    )]
    pub subscriber_namespaces: Vec<String>,
    /// Number of partitions. Messages are ordered within a partition, and all messages with the
    /// same key are in the same one. 1 to 1024, default 1; can only be raised.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 1024))]
    #[x_kube(validation = Rule::new("self >= oldSelf").message("partitions can only grow"))]
    pub partitions: u32,
    /// The hash by which brokers choose the partition of a key. Kafka's producers choose it
    /// themselves: those for Java with `Murmur2`, those on librdkafka with `Crc32`. With theirs, a
    /// key has one partition in all protocols. A change moves keys. Default: Fnv.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitioner: Option<Partitioner>,
    /// Whether clients of RabbitMQ see this stored topic as a queue of type `stream`. Default:
    /// false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amqp_stream: Option<bool>,
    /// Whether policies with `amqpTypes` govern this stream or exchange like one of a client. A
    /// stream then leaves its name to an exchange. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_policies: Option<bool>,
    /// Whether JMS clients reach this topic by its name. Otherwise that name is only a routing key
    /// of `amq.topic` to them. Default: true, but false for a topic from before feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jms_topic: Option<bool>,
    /// How long each partition keeps messages. When a limit is exceeded, the oldest messages are
    /// deleted. Default: messages are kept for ever.
    #[serde(default)]
    pub retention: Retention,
    /// Makes each partition keep only the newest message of each key; `{}` has the defaults.
    /// Messages without a key are refused. `retention` applies beside it. Default: no compaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction: Option<Compaction>,
    /// Limits of the topic.
    #[serde(default)]
    pub limits: TopicLimits,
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
    /// What happens to the messages when the Topic is deleted. Default: Orphan.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    /// With `deletionPolicy: Orphan`: how long the messages are kept after the Topic was deleted,
    /// as a duration. 1s to 10 years. Default: until the Topic is created again.
    #[serde(default, rename = "orphanTTL", skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub orphan_ttl: Option<Span>,
}

/// The hash of a key that chooses its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Partitioner {
    /// 64-bit FNV-1a.
    Fnv,
    /// The default of Kafka's client for Java.
    Murmur2,
    /// The default of librdkafka.
    Crc32,
}

/// Limits for the messages that a partition keeps.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// Messages older than this are deleted; a duration (`168h`). 1s to 10 years. Default: no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub age: Option<Span>,
    /// Upper bound for the bytes of a partition, as a quantity (`10Gi`). At least 1. Default: no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("1"))]
    pub bytes: Option<Size>,
    /// Upper bound for the messages of a partition. At least 1. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub messages: Option<i64>,
    /// Whether retention also removes the messages of open transactions, and those behind them, as
    /// in Kafka. It never does while a queue is bound or a link reads. Default: true, but false for
    /// a topic from before feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pass_open_transactions: Option<bool>,
}

/// Limits of a topic.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicLimits {
    /// Upper bound for the size of a message, as a quantity. 1 to 16Mi, default 1Mi.
    #[serde(default = "one_mebibyte")]
    #[x_kube(validation = bytes_between("1", "16Mi"))]
    pub max_message_bytes: Size,
}

/// The observed state of a Topic.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicStatus {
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
    /// Address of the topic for clients: `topic/NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub address: Option<String>,
    /// Name of the BrokerCluster that holds the topic, or NAMESPACE/NAME if it is in another
    /// namespace.
    #[serde(default = "unknown")]
    #[schemars(length(max = 128))]
    pub cluster: String,
    /// Number and size of the topic's messages.
    #[serde(default)]
    pub content: TopicContent,
    /// The brokers' health status, with its evidence.
    #[serde(default)]
    pub verdict: crate::VerdictStatus,
}

fn one() -> u32 {
    1
}

pub(crate) fn one_mebibyte() -> Size {
    Size::new("1Mi")
}

impl Default for TopicLimits {
    fn default() -> Self {
        Self {
            max_message_bytes: one_mebibyte(),
        }
    }
}

impl Default for TopicStatus {
    fn default() -> Self {
        Self {
            observed_generation: None,
            conditions: not_reconciled(),
            applied_generation: None,
            address: None,
            cluster: unknown(),
            content: TopicContent::default(),
            verdict: crate::VerdictStatus::default(),
        }
    }
}
