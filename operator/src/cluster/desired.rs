//! A valid BrokerCluster, with defaults filled in and references resolved. It is the only input of
//! the builders, so that no unvalidated value gets past `validate`.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{
    Affinity, LocalObjectReference, ResourceRequirements, Toleration, TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use millrace_crds::listeners::TlsMode;
use millrace_crds::{
    ClientService, Keeping, Listeners, NetworkRules, NodeCertificates, Reconcile, Recover, Restore,
    Size, Spread, UpdateStrategy,
};

use super::admission::Admission;
use super::facts::Platform;
use super::image::ImageOrigin;
use super::restore::Beginning;
use super::windows::Windows;
use crate::names::ClusterKey;

pub use crate::brokers::facts::ClusterId;
pub use crate::names::NODES_MAX;

/// The disk that each broker gets.
#[derive(Clone, Debug, PartialEq)]
pub struct Disk {
    /// Initial and minimal size, as written in the spec.
    pub size: Size,
    /// `size` in bytes.
    pub bytes: u64,
    /// StorageClass; `None` selects the default class of the Kubernetes cluster.
    pub class: Option<String>,
    /// Rule for automatic growth; `None` disables it.
    pub expansion: Option<Expansion>,
    /// Whether the claims are deleted when the cluster is deleted.
    pub when_deleted: Keeping,
    /// Whether a broker's claim is deleted when the cluster is scaled down.
    pub when_scaled: Keeping,
    /// Additional labels of the claims.
    pub labels: BTreeMap<String, String>,
    /// Additional annotations of the claims.
    pub annotations: BTreeMap<String, String>,
    /// VolumeAttributesClass; `None` leaves that of each claim as it is.
    pub attributes_class: Option<String>,
}

/// Rule by which disks grow automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expansion {
    /// Upper bound, in bytes: automatic growth stops there.
    pub bytes_max: u64,
    /// A disk grows when less than this percentage of it is free.
    pub free_percent: u32,
    /// Size of one step, as a percentage of the present size.
    pub step_percent: u32,
}

/// The image of the brokers, and how Kubernetes pulls it.
#[derive(Clone, Debug, PartialEq)]
pub struct Image {
    /// Reference with tag or digest.
    pub name: String,
    /// Why the cluster has this image.
    pub origin: ImageOrigin,
    /// `IfNotPresent`, `Always` or `Never`.
    pub pull_policy: &'static str,
    /// Secrets with credentials for the image's registry.
    pub pull_secrets: Vec<LocalObjectReference>,
}

/// A valid cluster: everything that builders and plan need from the spec.
#[derive(Clone, Debug, PartialEq)]
pub struct Desired {
    /// Namespace and name of the BrokerCluster.
    pub key: ClusterKey,
    /// `metadata.generation` of the spec that this was derived from.
    pub generation: i64,
    /// Owner reference for every object of the cluster except its claims, which outlive it.
    pub owner: OwnerReference,
    /// Cluster id from claims, StatefulSet or status; a new one for a new cluster.
    pub cluster_id: ClusterId,
    /// From the spec or, if it names none, as pinned in status: an upgrade of the operator does not
    /// change it.
    pub image: Image,
    /// Number of broker pods.
    pub replicas: u32,
    /// `spec.replicas`, which [`Self::with_replicas`] does not change.
    pub replicas_asked: u32,
    /// Names of the pods that exist only while disks move. The plan decides that.
    pub helpers: Vec<String>,
    /// Whether all pods are stopped.
    pub hibernates: bool,
    /// `spec.update.maxFeatureLevel`.
    pub feature_level_max: Option<u32>,
    /// Whether the control token travels over TLS only. The plan decides that.
    pub requires_token_tls: bool,
    /// Number of replicas of each shard; fewer if there are fewer brokers.
    pub replication: u32,
    /// Number of data shards with which the cluster is or was founded.
    pub shards: u32,
    /// Number of data shards that the spec asks for; `None` leaves it as it is.
    pub shards_asked: Option<u32>,
    /// The disk of each broker.
    pub disk: Disk,
    /// Requests and limits of each broker container.
    pub resources: Option<ResourceRequirements>,
    /// Settings that the broker reads when it starts, by environment variable.
    pub settings: BTreeMap<String, String>,
    /// Settings that the broker reloads while it runs, by file name.
    pub live_settings: BTreeMap<String, String>,
    /// How the brokers check clients.
    pub admission: Admission,
    /// Ports for clients of other protocols than gRPC.
    pub listeners: Listeners,
    /// Name of the Secret with certificate and key for the client port; `None` disables TLS.
    pub tls_secret: Option<String>,
    /// Whether clients of gRPC have to use TLS; `None` leaves it to the broker.
    pub grpc_tls: Option<TlsMode>,
    /// Names and IP addresses outside the Kubernetes cluster at which clients reach the brokers.
    pub extra_hosts: Vec<String>,
    /// Whether the brokers have certificates of the cluster's own authority.
    pub node_certificates: NodeCertificates,
    /// Limits for connections to the brokers.
    pub network: NetworkRules,
    /// Namespace of the operator, which has to reach the brokers; `None` if it is not known.
    pub operator_namespace: Option<String>,
    /// How long a broker may drain before it stops.
    pub drain_timeout: Duration,
    /// Labels that a Kubernetes node must have to run a broker.
    pub node_selector: BTreeMap<String, String>,
    /// Taints that the pods tolerate.
    pub tolerations: Vec<Toleration>,
    /// Whether the scheduler must, should or need not place the pods on different machines.
    pub spread: Spread,
    /// PriorityClass of the pods; `None` selects the default of the Kubernetes cluster.
    pub priority_class: Option<String>,
    /// Additional labels of all objects; those of pods and claims include them.
    pub labels: BTreeMap<String, String>,
    /// Whether the brokers have a PodDisruptionBudget.
    pub has_budget: bool,
    /// Additions to the pods, which the schema has checked.
    pub pod: millrace_crds::Pod,
    /// Additional affinity rules of the pods.
    pub affinity: Affinity,
    /// Additional topology spread constraints of the pods.
    pub topology_spread: Vec<TopologySpreadConstraint>,
    /// Type, annotations and source ranges of the Service for clients.
    pub service: ClientService,
    /// Whether the operator restarts outdated pods, or waits until a user deletes them.
    pub strategy: UpdateStrategy,
    /// Maintenance windows: when the operator may disrupt brokers that serve.
    pub windows: Windows,
    /// Ids of nodes whose disks are lost and are to be replaced by empty ones.
    pub replace_nodes: Vec<String>,
    /// How long the Node of a pinned volume has to be gone before the volume is replaced.
    pub replace_lost_after: Option<Duration>,
    /// The order to continue from one broker after the loss of a majority.
    pub recover: Option<Recover>,
    /// The backup that the spec names, whether or not it has an effect.
    pub restore: Option<Restore>,
    /// Whether the cluster is to be founded from that backup.
    pub beginning: Beginning,
    /// Whether the pods tell the brokers the ids of their volumes.
    pub tells_volume: bool,
    /// Whether the pods tell the brokers their zones before Kubernetes 1.35, too.
    pub tells_zone: bool,
    /// Habits of the Kubernetes cluster.
    pub platform: Platform,
    /// Whether the operator may write changes, only reports them, or is paused.
    pub reconcile: Reconcile,
}

impl Desired {
    /// The names in the certificate of a pod's broker that depend on the spec or the platform.
    #[must_use]
    pub fn further_hosts(&self, pod: &str) -> Vec<String> {
        let domain = self.platform.domain.iter();
        let full = domain.flat_map(|domain| self.key.full_names(pod, domain));
        full.chain(self.extra_hosts.iter().cloned()).collect()
    }

    /// Returns a copy with another number of brokers.
    #[must_use]
    pub fn with_replicas(&self, replicas: u32) -> Self {
        Self {
            replicas,
            ..self.clone()
        }
    }

    /// Returns a copy whose disks have `bytes`.
    #[must_use]
    pub fn with_disks(&self, bytes: u64) -> Self {
        let mut sized = self.clone();
        if bytes != sized.disk.bytes {
            sized.disk.size = Size::of_bytes(bytes);
            sized.disk.bytes = bytes;
        }
        sized
    }
}
