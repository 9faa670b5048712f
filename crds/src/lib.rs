//! The Kubernetes resources of Millrace, their validation rules, and the topology that brokers
//! receive.
//!
//! The published schema (`yaml/`, written by `generate-crds`) is derived from the types in this
//! crate.

pub mod access;
mod amount;
mod backup;
mod bucket;
mod check;
mod cluster;
mod common;
mod documents;
mod encoding;
mod link;
pub mod listeners;
mod log_filter;
mod name_pattern;
mod path;
mod policy;
mod quantity;
mod queue;
mod rules;
mod schema;
pub mod scram;
mod span;
pub mod spec;
mod status;
mod token_certificate;
mod topic;
pub mod topology;
mod values;
mod verdict;

pub use amount::{Cpu, ParseSizeError, Size};
pub use backup::{
    BACKUP_REQUEST, BackupColumns, BrokerBackup, BrokerBackupSpec, BrokerBackupStatus,
    FailedBackup, FinishedBackup, Keep, LocalClusterRef, RunningBackup,
};
pub use bucket::BucketRef;
pub use check::{Checker, DEFAULT_NAMESPACE, Problem, Report, check, is_qualified};
pub use cluster::{
    AccountTokens, AllowedFrom, AllowedNamespaces, Amounts, Auth, AuthorityStatus, AutoExpand,
    Backlog, BrokerCluster, BrokerClusterSpec, BrokerClusterStatus, BrokerConfig,
    CertificateAuthority, ClaimRetention, ClientObjects, ClientService, ClusterOidc,
    DefaultImageStatus, FounderStatus, FoundingStatus, ImagePullPolicy, Keeping, LabelExpression,
    LabelOperator, Listeners, NamespaceQuota, NamespaceSelector, NetworkMode, NetworkRules,
    NodeCertificates, NodeStatus, ORPHANS_NAMED_MAX, Observability, OperationStatus, OrphanStatus,
    OrphansStatus, Pod, QuotaLimits, Quotas, Reconcile, Recover, RecoveryStatus, Resources,
    Scheduling, SecretRef, ServiceType, Shutdown, Spread, SpreadingStatus, Storage, Tenancy, Tls,
    Toleration, TolerationEffect, TolerationOperator, TopologyStatus, Update, UpdateStrategy,
    Window,
};
pub use cluster::{
    BrokerOverride, IfMissing, Listener, ListenerStatus, Mesh, OperatorNamespace, Restore,
    RestoreStatus, SHARED_NAMED_MAX, SchemaRegistry, SharedSubscriptionStatus,
    SharedSubscriptionsStatus, TrafficPolicy,
};
pub use common::{ClusterRef, Dedup, DeletionPolicy, Durability, QueueRef, SourceRef, TopicRef};
pub use documents::BYTES_MAX as FILE_BYTES_MAX;
pub use encoding::{EncodingError, decode};
pub use link::{ClusterLink, ClusterLinkSpec, ClusterLinkStatus, LinkSource, Promotion};
pub use log_filter::{LogFilterError, log_filter};
pub use millrace_types::{GROWTH_LEVEL, SHARDS_DEFAULT, SHARDS_MAX};
pub use name_pattern::NamePattern;
pub use policy::compile::compiled_policies;
pub use policy::{
    AmqpObjectType, DefaultQueueType, PolicyDelivery, PolicyExpiry, PolicyLimits, PolicySettings,
    PolicyTarget, QueuePolicy, QueuePolicySpec, QueuePolicyStatus,
};
pub use quantity::Quantity;
pub use queue::{
    AmqpQueueType, Backoff, Binding, DeadLetter, DeadLetterLimits, Delivery, Expiry, ExpiryAction,
    HeaderMatch, Match, OnFailure, Ordering, Overflow, Paused, Queue, QueueBacklog, QueueLimits,
    QueueSpec, QueueStatus,
};
pub use queue::{OptionalVerdict, QueueAlerts, QueueMetrics, QueueObservability};
pub use schema::{crds, to_yaml};
pub use span::{ParseSpanError, Span};
pub use token_certificate::TokenCertificate;
pub use topic::{
    Compaction, ExchangeType, Partitioner, Retention, SubjectRule, Topic, TopicBinding,
    TopicContent, TopicLimits, TopicSpec, TopicStatus, TopicStorage,
};
pub use topology::{compiled, load};
pub use values::values_schema;
pub use verdict::VerdictStatus;

// The derives name paths of the crate `kube`, and this crate stands in for it: `kube` itself would
// bring the client for Kubernetes into every broker that is built with the whole workspace.
extern crate self as kube;
use kube_core::{self as core, CustomResourceExt};
use kube_derive::{CustomResource, KubeSchema};

/// API group of every resource.
pub const GROUP: &str = "millrace.dev";
/// Version of every resource.
pub const VERSION: &str = "v1alpha1";
