//! BrokerCluster: the brokers that hold queues and topics.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::collections::BTreeMap;

use kube::core::Rule;
use kube::{CustomResource, KubeSchema};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::rules::{between, bytes_from, form, only_raised, processors};
use crate::{Cpu, Size, Span};

mod auth;
mod listeners;
mod network;
mod observability;
mod orphans;
mod pod;
mod quotas;
mod recovery;
mod restore;
mod scheduling;
mod service;
mod shapes;
mod shared_subscriptions;
mod status;
mod storage;
mod tenancy;
mod tls;
mod update;

pub use auth::{AccountTokens, Auth, CertificateAuthority, ClusterOidc};
pub use listeners::{BrokerOverride, Listener, ListenerStatus, Listeners, SchemaRegistry};
pub use network::{Mesh, NetworkMode, NetworkRules, OperatorNamespace};
pub use observability::{Backlog, Observability};
pub use orphans::{ORPHANS_NAMED_MAX, OrphanStatus, OrphansStatus};
pub use pod::Pod;
pub(crate) use quotas::QUOTA_PATTERN;
pub use quotas::{NamespaceQuota, QuotaLimits, Quotas};
pub use recovery::{Recover, RecoveryStatus};
pub use restore::{IfMissing, Restore, RestoreStatus};
pub use scheduling::{Scheduling, Spread, Toleration, TolerationEffect, TolerationOperator};
pub use service::{ClientService, ServiceType, TrafficPolicy};
pub use shared_subscriptions::{
    SHARED_NAMED_MAX, SharedSubscriptionStatus, SharedSubscriptionsStatus,
};
pub use status::{
    BrokerClusterStatus, DefaultImageStatus, FounderStatus, FoundingStatus, NodeStatus,
    OperationStatus, SpreadingStatus, TopologyStatus,
};
pub use storage::{AutoExpand, ClaimRetention, Keeping, Storage};
pub use tenancy::{
    AllowedFrom, AllowedNamespaces, ClientObjects, LabelExpression, LabelOperator,
    NamespaceSelector, Tenancy,
};
pub use tls::{AuthorityStatus, NodeCertificates, Tls};
pub use update::{Reconcile, Update, UpdateStrategy, Window};
pub(crate) use update::{TIME_ZONE_FORM, cron_schedule};

/// An image must have a tag or digest. Without one it would be `latest`, which may change between
/// two starts.
const IMAGE_RULE: &str = "self.matches('^[a-z0-9][a-zA-Z0-9._:/-]*\
     (:[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,127}|@sha256:[a-f0-9]{64})$')";
/// Pattern for the name of a Secret, StorageClass or PriorityClass.
pub(crate) const SUBDOMAIN_PATTERN: &str =
    r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$";
/// Pattern for a DNS name, or an IP address of either family.
pub(crate) const HOST_PATTERN: &str = concat!(
    r"^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*",
    r"|[0-9a-f]*:[0-9a-f]*:[0-9a-f:]*)$"
);
/// Pattern for the key of a label or taint.
pub(crate) const QUALIFIED_PATTERN: &str =
    r"^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$";
/// Upper bound of Kubernetes for the value of a label.
const LABEL_VALUE_BYTES_MAX: u32 = 63;
/// Upper bound for one annotation. Kubernetes allows 256 KiB for all annotations together.
const ANNOTATION_BYTES_MAX: u32 = 4096;
/// Pattern of the log setting: levels separated by commas, each for the whole program or for one
/// module.
const LOG_FORM: &str = "^([a-z0-9_:]+=)?(off|error|warn|info|debug|trace)\
     (,([a-z0-9_:]+=)?(off|error|warn|info|debug|trace))*$";
/// Pattern of a node id, as brokers print it.
pub(crate) const NODE_ID_PATTERN: &str = "^[0-9a-f]{16}$";
/// Pattern for the value of a label or taint.
pub(crate) const LABEL_VALUE_PATTERN: &str = "^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$";

/// The desired state of a BrokerCluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "millrace.dev",
    version = "v1alpha1",
    kind = "BrokerCluster",
    plural = "brokerclusters",
    namespaced,
    doc = "A cluster of brokers with their disks.",
    status = "BrokerClusterStatus",
    derive = "PartialEq",
    shortname = "brc",
    category = "millrace",
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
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
    printcolumn(name = "Nodes", type_ = "integer", json_path = ".status.readyReplicas"),
    printcolumn(name = "Of", type_ = "integer", json_path = ".spec.replicas"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Copying", type_ = "string", json_path = ".status.copying"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    printcolumn(
        name = "Shared",
        type_ = "string",
        json_path = ".status.sharedSubscriptions.backlog",
        priority = "1"
    ),
    validation = storage::no_smaller_than_the_disks()
)]
#[serde(rename_all = "camelCase")]
pub struct BrokerClusterSpec {
    /// Broker pods, 1 to 9, default 1. Three survive the loss of one. To survive that of two, five
    /// also need `config.replication: 5`. Can be raised and lowered at any time.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 9))]
    pub replicas: i32,
    /// Stops all brokers at once, and keeps their disks. Remove the field to start them again.
    /// Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hibernate: Option<bool>,
    /// Image of the brokers, with tag or digest. Default: the operator's own when the cluster is
    /// created. Removing the field returns to `status.defaultImage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(
        validation = Rule::new(IMAGE_RULE)
            .message("must be REPOSITORY:TAG or REPOSITORY@sha256:DIGEST")
    )]
    pub image: Option<String>,
    /// When the image is pulled. Default: IfNotPresent.
    #[serde(default)]
    pub image_pull_policy: ImagePullPolicy,
    /// Secrets with credentials for the image's registry, in the cluster's namespace. At most 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend(
        "x-kubernetes-list-type" = "map",
        "x-kubernetes-list-map-keys" = ["name"]
    ))]
    pub image_pull_secrets: Vec<SecretRef>,
    /// The disks of the brokers: each broker has its own.
    #[serde(default)]
    pub storage: Storage,
    /// Processor time and memory of each broker. Message bodies take up to half of the memory.
    #[serde(default)]
    pub resources: Resources,
    /// Settings of the broker itself.
    #[serde(default)]
    pub config: BrokerConfig,
    /// Certificates of the brokers, for clients and other brokers that use TLS. The ports stay the
    /// same, and connections without TLS are accepted unless a port requires it. Default:
    /// certificates of the cluster's own CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Ports for clients of other protocols than gRPC.
    #[serde(default)]
    pub listeners: Listeners,
    /// How clients prove who they are, and what they may do.
    #[serde(default)]
    pub auth: Auth,
    /// Rules for the nodes on which the pods may run.
    #[serde(default)]
    pub scheduling: Scheduling,
    /// Additions to the pods, such as labels, volumes and environment variables.
    #[serde(default)]
    pub pod: Pod,
    /// Labels of all objects that the operator makes for this cluster, also of pods, PVCs and
    /// Secrets. The brokers restart when they change. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Whether the brokers have a PodDisruptionBudget. Without one, draining several nodes at once
    /// can stop a majority. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disruption_budget: Option<bool>,
    /// The Service that clients connect to.
    #[serde(default)]
    pub service: ClientService,
    /// How a broker stops.
    #[serde(default)]
    pub shutdown: Shutdown,
    /// How the operator changes a running cluster.
    #[serde(default)]
    pub update: Update,
    /// Ids of brokers whose disks are lost for good, as listed in `status.nodes`. The operator
    /// deletes the PVC of each, and the broker starts anew on an empty disk, once the other
    /// brokers have confirmed that they can do without it. A broker that still serves is not
    /// replaced, and ids that no broker has any more are ignored. At most 9.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 9), inner(length(max = 16), regex(pattern = NODE_ID_PATTERN)))]
    pub replace_nodes: Vec<String>,
    /// Gives a broker a new volume elsewhere once its own is pinned to a Node that has been deleted
    /// for this long, while every shard has a majority without it. A volume that can be attached
    /// to another Node is kept. A duration, 1m to 720h. Default: only `replaceNodes` replaces one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1m", "720h"))]
    pub replace_lost_after: Option<Span>,
    /// Orders to go on from what the disks have, after a majority was lost for good or restored
    /// from copies. Carried out once, and refused while enough brokers are left. The message of the
    /// condition `Ready` has the value. Default: the cluster waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recover: Option<Recover>,
    /// The backup that the cluster begins with; it brings its shards, and a higher `config.shards`
    /// adds more. Has no effect on a cluster that was bootstrapped already. Default: the cluster
    /// begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// Whether the operator carries out changes of this resource. Queues and topics are updated in
    /// any case. Default: Active.
    #[serde(default)]
    pub reconcile: Reconcile,
    /// What the cluster reports about itself, and where.
    #[serde(default)]
    pub observability: Observability,
    /// Which namespaces may have queues and topics in this cluster.
    #[serde(default)]
    pub tenancy: Tenancy,
    /// Limits connections to the brokers by a NetworkPolicy.
    #[serde(default)]
    pub network_policy: NetworkRules,
}

/// When the image of the brokers is pulled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ImagePullPolicy {
    /// Only if the node does not have the image yet.
    #[default]
    IfNotPresent,
    /// At every start of a pod.
    Always,
    /// Never: the node must already have the image.
    Never,
}

/// A Secret in the cluster's namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub name: String,
}

/// Processor time and memory of a broker.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = covered("cpu"), validation = covered("memory"))]
pub struct Resources {
    /// Amounts that Kubernetes reserves for a broker. Default: for memory, the limit; for
    /// processors, the limit or 100m.
    #[serde(default)]
    pub requests: Amounts,
    /// Amounts that a broker cannot exceed. Default: 1Gi of memory, or the request if that is more;
    /// no limit for processors.
    #[serde(default)]
    pub limits: Amounts,
}

/// Amounts of processor time and memory.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Amounts {
    /// Number of processors, as a quantity (`500m`, `2`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = processors())]
    pub cpu: Option<Cpu>,
    /// Bytes of memory, as a quantity (`512Mi`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("0"))]
    pub memory: Option<Size>,
    /// Bytes of the node's own disk, for logs and `/tmp`, as a quantity (`1Gi`). Messages are not
    /// stored there.
    #[serde(default, rename = "ephemeral-storage")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("0"))]
    pub ephemeral_storage: Option<Size>,
}

/// Settings of the broker itself.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerConfig {
    /// Number of data shards, among which queues and partitions are distributed. 2 to 256. Can be
    /// raised without a restart, but not lowered. Default: 18 for a new cluster; an existing or
    /// restored one keeps its number.
    // The schema has no default: the API server would write it into existing clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 256))]
    #[x_kube(validation = only_raised("shards"))]
    pub shards: Option<u32>,
    /// Number of replicas of each shard, each on another broker. With fewer brokers, every broker
    /// has one. 1 to 5, default 3. Can be raised without a restart, but not lowered.
    #[serde(default = "replication")]
    #[schemars(range(min = 1, max = 5))]
    #[x_kube(validation = only_raised("replication"))]
    pub replication: u32,
    /// What the brokers log: a level, or levels by module, such as `info,millrace_node=debug`.
    /// Running brokers apply a change within two minutes. Default: info.
    #[serde(default = "log")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = form(
        LOG_FORM,
        "must be off, error, warn, info, debug or trace, or levels by part like \
         info,millrace_node=debug",
    ))]
    pub log: String,
    /// Longest `transaction.timeout.ms` that Kafka's producers may ask for. The brokers restart
    /// when it changes. A duration, 1s to 168h. Default: 1h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "168h"))]
    pub max_transaction_timeout: Option<Span>,
    /// Mebibytes per second at which each broker copies replicas to others. Copying gives way to
    /// clients at any rate. The brokers restart when it changes. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "copyMiBPerSecond")]
    #[schemars(range(min = 1, max = 100_000))]
    pub copy_mib_per_second: Option<u32>,
}

/// How a broker stops.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Shutdown {
    /// Time limit for a broker that stops: it finishes the work in progress, and is killed when the
    /// time is over. A duration, 1s to 1h, default 120s.
    #[serde(default = "drain_timeout")]
    #[x_kube(validation = between("1s", "1h"))]
    pub drain_timeout: Span,
}

/// Rule: a request must not exceed its limit. Otherwise Kubernetes would refuse every pod.
fn covered(resource: &str) -> Rule {
    let limits = format!("self.limits.{resource}");
    let requests = format!("self.requests.{resource}");
    Rule::new(format!(
        "!has({limits}) || !has({requests}) || \
         quantity(string({requests})).compareTo(quantity(string({limits}))) <= 0"
    ))
    .message(format!("must not exceed limits.{resource}").as_str())
    .field_path(format!(".requests.{resource}"))
}

fn selector(_: &mut SchemaGenerator) -> Schema {
    map(16, LABEL_VALUE_BYTES_MAX, Some(LABEL_VALUE_PATTERN))
}

fn labels(_: &mut SchemaGenerator) -> Schema {
    map(32, LABEL_VALUE_BYTES_MAX, Some(LABEL_VALUE_PATTERN))
}

fn annotations(_: &mut SchemaGenerator) -> Schema {
    map(32, ANNOTATION_BYTES_MAX, None)
}

/// Schema of a map from text to text. The schema cannot limit the keys; the API server checks them
/// when pods are created.
fn map(entries_max: u32, value_bytes_max: u32, pattern: Option<&str>) -> Schema {
    let mut value = json_schema!({ "type": "string", "maxLength": value_bytes_max });
    if let Some(pattern) = pattern {
        value.insert("pattern".to_owned(), pattern.into());
    }
    json_schema!({
        "type": "object",
        "additionalProperties": value,
        "maxProperties": entries_max,
    })
}

fn one() -> i32 {
    1
}

fn replication() -> u32 {
    3
}

fn log() -> String {
    "info".to_owned()
}

fn drain_timeout() -> Span {
    Span::new("120s")
}

impl Default for BrokerClusterSpec {
    fn default() -> Self {
        Self {
            replicas: one(),
            hibernate: None,
            image: None,
            image_pull_policy: ImagePullPolicy::default(),
            image_pull_secrets: Vec::new(),
            storage: Storage::default(),
            resources: Resources::default(),
            config: BrokerConfig::default(),
            tls: None,
            listeners: Listeners::default(),
            auth: Auth::default(),
            scheduling: Scheduling::default(),
            pod: Pod::default(),
            labels: BTreeMap::new(),
            disruption_budget: None,
            service: ClientService::default(),
            shutdown: Shutdown::default(),
            update: Update::default(),
            replace_nodes: Vec::new(),
            replace_lost_after: None,
            recover: None,
            restore: None,
            reconcile: Reconcile::default(),
            observability: Observability::default(),
            tenancy: Tenancy::default(),
            network_policy: NetworkRules::default(),
        }
    }
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            shards: None,
            replication: replication(),
            log: log(),
            max_transaction_timeout: None,
            copy_mib_per_second: None,
        }
    }
}

impl Default for Shutdown {
    fn default() -> Self {
        Self {
            drain_timeout: drain_timeout(),
        }
    }
}
