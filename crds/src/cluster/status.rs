//! Status of a BrokerCluster: what the operator reports, and the records that it needs to continue
//! after a restart.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::auth::mode;
use super::{
    AuthorityStatus, ListenerStatus, OrphansStatus, RecoveryStatus, RestoreStatus,
    SharedSubscriptionsStatus,
};
use crate::access::Mode;
use crate::status::{conditions, not_reconciled, unknown};

/// The observed state of a BrokerCluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerClusterStatus {
    /// `metadata.generation` of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// `Ready` and others, with reason and message.
    #[serde(default = "not_reconciled")]
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,
    /// Number of broker pods that exist.
    #[serde(default)]
    pub replicas: i32,
    /// Number of broker pods that serve clients.
    #[serde(default)]
    pub ready_replicas: i32,
    /// Number of broker pods that run with the current settings.
    #[serde(default)]
    pub updated_replicas: i32,
    /// Label selector of the pods, for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub selector: Option<String>,
    /// Image of the brokers. It stays the same when the operator is upgraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub image: Option<String>,
    /// The image to which the brokers return when `spec.image` is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_image: Option<DefaultImageStatus>,
    /// Version that the brokers report.
    #[serde(default = "unknown")]
    #[schemars(length(max = 64))]
    pub version: String,
    /// Feature level that the brokers use. It rises once every broker supports a higher one, and
    /// never falls. A downgrade is possible only to versions that support this level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<i32>,
    /// Number of data shards in effect, without those for queues and topics with a replication of
    /// their own. Absent until brokers of version 0.3.0 or later have reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<i32>,
    /// What is left to copy to replicas that are new or far behind, and about how long that takes,
    /// such as `120Gi, 14m left`. Absent when nothing is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub copying: Option<String>,
    /// The last `config.replication` that the brokers have accepted. Absent until it is raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<i32>,
    /// The StorageClass that the disks are moving to. Absent when no move is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub moving_to_storage_class: Option<String>,
    /// Id of the cluster, created once and stored on every disk of the cluster.
    #[serde(default, rename = "clusterID", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub cluster_id: Option<String>,
    /// How clients are checked where `spec.auth.mode` does not say it: the last mode of the
    /// cluster. A new version of the operator changes it for new clusters only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "mode")]
    pub auth_mode: Option<Mode>,
    /// Address for clients: `HOST:PORT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 320))]
    pub endpoint: Option<String>,
    /// Addresses for clients of the protocols in `spec.listeners`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub listeners: Vec<ListenerStatus>,
    /// The operator that manages the cluster, as NAMESPACE/NAME of its Lease; other operators
    /// ignore the cluster. The annotation `millrace.dev/operator` hands it over to another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 320))]
    pub operator: Option<String>,
    /// Name of the Secret with the token for the control port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub control_secret: Option<String>,
    /// The CA that signs the certificates of the brokers; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<AuthorityStatus>,
    /// The brokers, by the names of their pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 9), extend(
        "x-kubernetes-list-type" = "map",
        "x-kubernetes-list-map-keys" = ["pod"]
    ))]
    pub nodes: Vec<NodeStatus>,
    /// Progress of the brokers in applying changes of queues and topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology: Option<TopologyStatus>,
    /// Queues and topics whose resource was deleted; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orphans: Option<OrphansStatus>,
    /// The backlog of the shared subscriptions of MQTT. Absent without `spec.listeners.mqtt`, and
    /// with `spec.observability.backlog: None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_subscriptions: Option<SharedSubscriptionsStatus>,
    /// The brokers that bootstrapped the cluster, and its first settings. Written before the
    /// brokers receive them, and never changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding: Option<FoundingStatus>,
    /// The disruptive step in progress. Written before the step begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationStatus>,
    /// The last order of `spec.recover`; absent if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStatus>,
    /// The restore that the cluster begins or began with; absent if none was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreStatus>,
    /// With `reconcile: DryRun`: the changes that the operator would make, in order. At most 16
    /// lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 1024)))]
    pub pending: Vec<String>,
    /// The ids in `spec.replaceNodes` that no broker has any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 9), inner(length(max = 64)))]
    pub replaced_nodes: Vec<String>,
    /// The StorageClass that the StatefulSet last had; empty for the default class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub storage_class_name: Option<String>,
    /// Time since which the removal or replacement of a broker is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_since: Option<Time>,
    /// Present while brokers share a machine after one was added, removed or replaced. The operator
    /// moves one as soon as there is a better machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spreading: Option<SpreadingStatus>,
}

/// The move of a broker away from a shared machine.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SpreadingStatus {
    /// Time at which the move became due, or began.
    pub since: Time,
    /// Number of pairs of brokers that shared a machine then. If a move does not lower it, no other
    /// follows.
    pub pairs: i32,
    /// Uid of the pod that restarts, or of the PVC that is replaced. Absent until the move begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub uid: Option<String>,
}

/// The last image that a cluster had without `spec.image`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DefaultImageStatus {
    /// The image, with tag or digest.
    #[schemars(length(max = 512))]
    pub name: String,
    /// Feature level that the cluster had with it. From a higher one, the brokers do not return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<i32>,
    /// The earlier image to which the brokers did not return for that reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub instead_of: Option<String>,
}

/// The founding record, which is the same for every founding broker.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FoundingStatus {
    /// Number of data shards.
    pub shards: i32,
    /// Upper bound for the replicas of each shard.
    pub replication: i32,
    /// The brokers that have a vote from the beginning.
    #[schemars(length(max = 9), extend(
        "x-kubernetes-list-type" = "map",
        "x-kubernetes-list-map-keys" = ["nodeID"]
    ))]
    pub founders: Vec<FounderStatus>,
    /// Whether every founder has confirmed that it received the record.
    #[serde(default)]
    pub done: bool,
}

/// A broker that founded the cluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FounderStatus {
    /// Id of the broker, stored on its disk.
    #[serde(rename = "nodeID")]
    #[schemars(length(max = 64))]
    pub node_id: String,
    /// Address for the other brokers: `HOST:PORT`.
    #[schemars(length(max = 320))]
    pub address: String,
}

/// A broker and its pod.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// Name of the pod.
    #[schemars(length(max = 253))]
    pub pod: String,
    /// Id of the broker, stored on its disk at the first start. Absent until the broker has
    /// reported it.
    #[serde(default, rename = "nodeID", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub node_id: Option<String>,
    /// Whether the broker serves clients.
    pub ready: bool,
    /// Version that the broker reports. Absent until the broker has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub version: Option<String>,
    /// One of `Serving`, `Waiting` (the disk is empty and the broker belongs to no cluster yet),
    /// `Joining`, `Outdated` (the disk is older than what the broker had stored), `Draining`,
    /// `Leaving`, `Starting`, `Unreachable`, `Missing` (the pod does not exist).
    #[serde(default = "unknown")]
    #[schemars(length(max = 64))]
    pub state: String,
    /// Number of shards that the broker leads. Absent until the brokers have reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads: Option<i32>,
    /// Number of shards in which the broker has a vote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub votes: Option<i32>,
    /// Number of shards that the broker follows without a vote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub learns: Option<i32>,
    /// Size of the broker's disk, as a quantity. Absent while there is no disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub disk_size: Option<String>,
    /// Used part of the disk in percent. Updated only when it changed by five or more. Absent until
    /// the broker has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_used_percent: Option<i32>,
}

/// Progress of the brokers in applying changes of queues and topics.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopologyStatus {
    /// Newest revision that the brokers have accepted.
    pub revision: i64,
    /// Newest revision that every shard has applied.
    pub applied_revision: i64,
}

/// A step that restarts, removes, replaces or recovers a broker.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationStatus {
    /// Kind of the step: `RestartPod`, `EmptyNode`, `RemovePod`, `MoveVolume`, `ReplaceNode` or
    /// `Recover`.
    #[schemars(length(max = 64))]
    #[serde(rename = "type")]
    pub type_: String,
    /// Name of the affected pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub pod: Option<String>,
    /// Id of the affected broker.
    #[serde(default, rename = "nodeID", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub node_id: Option<String>,
    /// Time at which the step began.
    pub started_at: Time,
    /// Reason for the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,
}

impl Default for BrokerClusterStatus {
    fn default() -> Self {
        Self {
            observed_generation: None,
            conditions: not_reconciled(),
            replicas: 0,
            ready_replicas: 0,
            updated_replicas: 0,
            selector: None,
            image: None,
            default_image: None,
            version: unknown(),
            feature_level: None,
            shards: None,
            copying: None,
            replication: None,
            moving_to_storage_class: None,
            cluster_id: None,
            auth_mode: None,
            endpoint: None,
            listeners: Vec::new(),
            operator: None,
            control_secret: None,
            authority: None,
            nodes: Vec::new(),
            topology: None,
            orphans: None,
            shared_subscriptions: None,
            founding: None,
            operation: None,
            recovery: None,
            restore: None,
            pending: Vec::new(),
            replaced_nodes: Vec::new(),
            storage_class_name: None,
            blocked_since: None,
            spreading: None,
        }
    }
}
