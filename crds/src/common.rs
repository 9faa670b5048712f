//! Types that the resources Queue and Topic share.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use kube::core::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Span;
use crate::rules::between;

/// Pattern of a DNS label, so that other names can be derived from the name.
pub(crate) const LABEL_PATTERN: &str = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$";

/// Pattern for the name of a BrokerCluster: the Service for clients has the same name, and names of
/// Services begin with a letter.
pub(crate) const CLUSTER_PATTERN: &str = "^[a-z]([-a-z0-9]*[a-z0-9])?$";

/// Rule for the name of a queue or topic, as clients know it.
const NAME_RULE: &str = "size(bytes(self)) <= 255 && !self.matches('\\\\p{Cc}')";
const NAME_MESSAGE: &str = "must have at most 255 bytes and no control characters";

/// Rule: a text is the name of a queue or topic.
pub(crate) fn name() -> Rule {
    Rule::new(NAME_RULE).message(NAME_MESSAGE)
}

/// The BrokerCluster that holds a queue or topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRef {
    /// Name of a BrokerCluster.
    #[schemars(length(min = 1, max = 52), regex(pattern = CLUSTER_PATTERN))]
    pub name: String,
    /// Namespace of the BrokerCluster, whose `spec.tenancy` must allow this namespace. Default:
    /// this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = LABEL_PATTERN))]
    pub namespace: Option<String>,
}

/// A topic that gives or gets messages.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicRef {
    /// Name of a topic in the same namespace: the `spec.name` of the Topic, or the name of the
    /// resource if it has none. 1 to 255 bytes.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = name())]
    pub name: String,
}

/// A topic whose messages a queue gets.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SourceRef {
    /// Name of a topic: the `spec.name` of the Topic, or the name of the resource if it has none. 1
    /// to 255 bytes.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = name())]
    pub name: String,
    /// Namespace of the Topic, which must use the same BrokerCluster and have this namespace in
    /// `spec.subscriberNamespaces`. Default: this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = LABEL_PATTERN))]
    pub namespace: Option<String>,
}

/// A queue that receives dead letters.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueRef {
    /// Name of another queue in the same namespace: the `spec.name` of the Queue, or the name of
    /// the resource if it has none. 1 to 255 bytes.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = name())]
    pub name: String,
}

/// How repeated publishes are recognised.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dedup {
    /// How long a queue or topic remembers the dedup ids of published messages, as a duration. A
    /// message that is published again with the same id within this time is stored only once.
    /// Retries of client libraries are recognised for half of the time. A queue, or a partition of
    /// a topic, remembers at most 500 000 ids of messages: 4 166 a second for 2m, 0.8 a second for
    /// 168h. Beyond that, messages with new ids are refused until older ids are forgotten. 1s to
    /// 168h, default 2m.
    #[serde(default = "window")]
    #[x_kube(validation = between("1s", "168h"))]
    pub window: Span,
    /// Whether the ids of SQS and SNS clients count only within their message group, as with
    /// `DeduplicationScope: messageGroup`. For FIFO queues and FIFO topics. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_message_group: Option<bool>,
}

fn window() -> Span {
    Span::new("2m")
}

impl Default for Dedup {
    fn default() -> Self {
        Self {
            window: window(),
            per_message_group: None,
        }
    }
}

/// What an acknowledgement guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Durability {
    /// A majority of the brokers that keep the message has it on disk.
    #[default]
    Synced,
    /// A majority of the brokers that keep the message has it in memory, and is writing it to disk.
    Replicated,
}

/// Rule: once `status` names the BrokerCluster, `clusterRef` cannot lead to another one, because
/// messages do not move between clusters. Before that, a wrong name can be corrected. It is a rule
/// of the whole object, because it compares the spec with the status.
pub(crate) fn settled_cluster() -> Rule {
    Rule::new(
        "(has(self.spec.clusterRef) == has(oldSelf.spec.clusterRef) && \
         (!has(self.spec.clusterRef) || self.spec.clusterRef == oldSelf.spec.clusterRef)) || \
         !has(oldSelf.status) || (oldSelf.status.cluster == 'unknown' && \
         !has(oldSelf.status.appliedGeneration))",
    )
    .message("clusterRef cannot be changed, added or removed once a cluster was found")
    .field_path(".spec.clusterRef")
}

/// Rule: `orphanTTL` is allowed only with `deletionPolicy: Orphan`, because otherwise there is no
/// orphan to expire.
pub(crate) fn ttl_of_orphans() -> Rule {
    Rule::new("!has(self.orphanTTL) || self.deletionPolicy == 'Orphan'")
        .message("is for deletionPolicy Orphan")
        .field_path(".orphanTTL")
}

/// What happens to the messages when the resource is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// The messages are kept, but none is published or delivered until the resource is created
    /// anew.
    #[default]
    Orphan,
    /// The messages are deleted.
    Delete,
}
