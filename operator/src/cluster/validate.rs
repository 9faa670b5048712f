//! Derives [`Desired`] from a BrokerCluster as written; no later step reads the raw spec. Pure.
//!
//! The schema already refuses most of the errors found here. These checks are for API servers with
//! an older schema, and for rules that a schema cannot express.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{LocalObjectReference, ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use millrace_crds::{
    Amounts, AutoExpand, BrokerCluster, BrokerClusterSpec, BrokerClusterStatus, Cpu,
    ImagePullPolicy, Quotas, Resources, SHARDS_DEFAULT, Size, Storage, TolerationEffect,
    TolerationOperator,
};

use super::admission::{access_file, admission};
use super::client_objects;
use super::desired::{ClusterId, Desired, Disk, Expansion, Image, NODES_MAX};
use super::facts::{References, Running};
use super::image::{ImageOrigin, unnamed};
use super::restore::Beginning;
use super::windows::Windows;
use crate::names::{CLUSTER_NAME_BYTES_MAX, ClusterKey};
use crate::{labels, names, reasons};

/// Environment variable with the number of data shards.
pub(super) const SHARDS_VARIABLE: &str = "MILLRACE_SHARDS";
/// Environment variable with the time that a broker may drain before it stops.
const DRAIN_VARIABLE: &str = "MILLRACE_DRAIN_TIMEOUT";
/// Environment variable with the longest time limit of a transaction.
const TRANSACTION_VARIABLE: &str = "MILLRACE_MAX_TRANSACTION_TIMEOUT";
/// Environment variable with the bytes per second at which a broker copies replicas.
const COPY_RATE_VARIABLE: &str = "MILLRACE_COPY_RATE";
/// Settings file with the filter of the broker's log.
const LOG_FILE: &str = "log";
/// Settings file with the highest feature level that the broker offers; empty means any.
const FEATURE_LEVEL_FILE: &str = "feature_level_max";
/// Environment variable with the free space, in bytes, below which a broker refuses publishes.
const RESERVE_VARIABLE: &str = "MILLRACE_DISK_RESERVE";

/// Default memory limit of a broker: half of it is for message bodies, the rest has room for the
/// state of thousands of queues.
const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// Default CPU request of a broker: without one, a busy machine would delay its heartbeats.
const CPU_REQUEST_DEFAULT: &str = "100m";

type LabelMap = BTreeMap<String, String>;

/// Why a cluster cannot be reconciled until a user changes something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// A field of the object has an invalid value.
    #[error("{field}: {problem}")]
    Field {
        /// Path of the field in the object.
        field: &'static str,
        /// What is wrong with the value.
        problem: String,
    },
    /// Claims, StatefulSet and status name different cluster ids.
    #[error("whose data is it? {}", list(.places))]
    Identity {
        /// Each place with the id that it names.
        places: Vec<(String, String)>,
    },
}

impl Invalid {
    /// Reason for the cluster's conditions.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Field { .. } => reasons::INVALID,
            Self::Identity { .. } => reasons::IDENTITY_CONFLICT,
        }
    }
}

/// Derives what a cluster asks for.
///
/// # Errors
/// When a field is invalid, or the cluster's objects name different cluster ids.
pub fn validate(cluster: &BrokerCluster, references: References) -> Result<Desired, Invalid> {
    let key = key(cluster)?;
    let spec = &cluster.spec;
    let owner = owner(cluster)?;
    let (status, tls) = (cluster.status.as_ref(), spec.tls.as_ref());
    let pinned = status.and_then(|status| unnamed(status, None));
    let image = image(spec, pinned, references.default_image.clone());
    let running = references.running.as_ref();
    let running = running.filter(|running| running.image == image.name);
    let admission = admission(cluster, (&key, &references), running);
    check_quotas(spec)?;
    super::listeners::check_proxies(spec).map_err(|it| field("proxyProtocolFrom", it))?;
    super::listeners::check_node_ports(spec).map_err(|it| field("nodePorts", it))?;
    let access = access_file(&key, spec, &admission, &references);
    let cluster_id = identity(cluster, &references)?;
    let labels = common_labels(spec, &key)?;
    let lost_after = spec.replace_lost_after.as_ref();
    let lost_after = lost_after.map(|it| span("spec.replaceLostAfter", it));
    Ok(Desired {
        generation: cluster.metadata.generation.unwrap_or_default(),
        owner,
        image,
        replicas: replicas(spec)?,
        replicas_asked: replicas(spec)?,
        helpers: Vec::new(),
        hibernates: spec.hibernate == Some(true),
        feature_level_max: spec.update.max_feature_level,
        requires_token_tls: false,
        replication: spec.config.replication,
        shards: shards(cluster, &references),
        shards_asked: spec.config.shards,
        disk: disk(&spec.storage, &key, &labels)?,
        resources: resources(&with_defaults(&spec.resources, running)?)?,
        settings: settings(spec, &references)?,
        live_settings: live_settings(spec, &key.namespace, &references, access),
        admission,
        drain_timeout: span("spec.shutdown.drainTimeout", &spec.shutdown.drain_timeout)?,
        node_selector: spec.scheduling.node_selector.clone(),
        tolerations: spec.scheduling.tolerations.iter().map(toleration).collect(),
        spread: spec.scheduling.spread,
        listeners: super::listeners::checked(&spec.listeners)
            .map_err(|problem| field("spec.listeners", problem))?,
        tls_secret: tls.and_then(|tls| tls.secret_name.clone()),
        grpc_tls: tls.and_then(|tls| tls.grpc),
        extra_hosts: super::listeners::extra_hosts(spec),
        node_certificates: tls.and_then(|tls| tls.nodes).unwrap_or_default(),
        network: spec.network_policy.clone(),
        operator_namespace: status.and_then(operator_namespace),
        priority_class: spec.scheduling.priority_class_name.clone(),
        pod: pod(spec, &labels),
        labels,
        has_budget: spec.disruption_budget != Some(false),
        affinity: spec.scheduling.affinity.clone().unwrap_or_default(),
        topology_spread: spec.scheduling.topology_spread_constraints.clone(),
        service: spec.service.clone(),
        strategy: spec.update.strategy,
        windows: Windows::parse(&spec.update.windows),
        replace_nodes: spec.replace_nodes.clone(),
        replace_lost_after: lost_after.transpose()?,
        recover: spec.recover.clone(),
        restore: spec.restore.clone(),
        beginning: Beginning::of(cluster, &cluster_id, &references),
        cluster_id,
        tells_volume: tells_volume(spec, running),
        tells_zone: running.is_none_or(|running| running.tells_zone),
        platform: references.platform.clone(),
        reconcile: spec.reconcile,
        key,
    })
}

fn owner(cluster: &BrokerCluster) -> Result<OwnerReference, Invalid> {
    let owner = cluster.controller_owner_ref(&());
    let owner = owner.ok_or_else(|| field("metadata.uid", "is missing"))?;
    Ok(OwnerReference {
        // With foreground deletion, the cluster's object stays until its pods are gone.
        block_owner_deletion: Some(true),
        ..owner
    })
}

/// The number of shards of the founding. A restored cluster has recorded that of its backup.
fn shards(cluster: &BrokerCluster, references: &References) -> u32 {
    let status = cluster.status.as_ref();
    let founded = status.and_then(|it| u32::try_from(it.founding.as_ref()?.shards).ok());
    let asked = cluster.spec.config.shards.or(references.shards_setting);
    founded.or(asked).unwrap_or(SHARDS_DEFAULT)
}

/// Files from annotations change the pod template, so running brokers get them together with
/// another image, as in `with_defaults`, or with a listener that needs one.
fn tells_volume(spec: &BrokerClusterSpec, running: Option<&Running>) -> bool {
    let needs_file = spec.listeners.any(|kind| kind.address_file().is_some());
    needs_file || running.is_none_or(|running| running.tells_volume)
}

/// Namespace of the Lease in `status.operator`, which is the operator's own.
fn operator_namespace(status: &BrokerClusterStatus) -> Option<String> {
    let (namespace, _) = status.operator.as_ref()?.split_once('/')?;
    Some(namespace.to_owned())
}

fn key(cluster: &BrokerCluster) -> Result<ClusterKey, Invalid> {
    let name = cluster.name_any();
    let namespace = cluster.namespace();
    let namespace = namespace.ok_or_else(|| field("metadata.namespace", "is missing"))?;
    if name.len() > CLUSTER_NAME_BYTES_MAX {
        let problem = format!("is longer than {CLUSTER_NAME_BYTES_MAX} characters");
        return Err(field("metadata.name", problem));
    }
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        return Err(field(
            "metadata.name",
            "must start with a letter, as a Service's",
        ));
    }
    Ok(ClusterKey::new(namespace, name))
}

/// The cluster id, if claims, StatefulSet and status agree on one. The error lists the claims
/// first, because they hold the data.
fn identity(cluster: &BrokerCluster, references: &References) -> Result<ClusterId, Invalid> {
    let asked = u32::try_from(cluster.spec.replicas).unwrap_or_default();
    let used = references.claims.iter();
    let used = used.filter(|claim| claim.ordinal < asked);
    let claims = used.filter_map(|claim| {
        let id = claim.cluster_id.clone()?;
        Some((format!("PVC {}", claim.name), id))
    });
    let stateful_set = references.stateful_set_id.clone();
    let stateful_set = stateful_set.map(|id| ("the StatefulSet".to_owned(), id));
    let status = cluster.status.as_ref().and_then(|s| s.cluster_id.clone());
    let status = status.map(|id| ("status".to_owned(), id));
    let places: Vec<(String, String)> = claims.chain(stateful_set).chain(status).collect();

    let first = places.first().map(|(_, id)| id.as_str());
    let agreed = places.iter().all(|(_, id)| Some(id.as_str()) == first);
    match first {
        None => Ok(references.fresh_id.clone()),
        Some(id) if agreed => ClusterId::parse(id).ok_or(Invalid::Identity { places }),
        Some(_) => Err(Invalid::Identity { places }),
    }
}

fn common_labels(spec: &BrokerClusterSpec, key: &ClusterKey) -> Result<LabelMap, Invalid> {
    let mut keys = spec.labels.keys();
    match keys.find(|it| !millrace_crds::is_qualified(it)) {
        Some(wrong) => Err(field(
            "spec.labels",
            format!("{wrong:?} is no key of a label"),
        )),
        None => Ok(labels::without_own(&spec.labels, key)),
    }
}

fn pod(spec: &BrokerClusterSpec, common: &LabelMap) -> millrace_crds::Pod {
    let mut pod = spec.pod.clone();
    pod.labels = common.clone().into_iter().chain(pod.labels).collect();
    let restart = spec.update.restart_at.clone();
    pod.annotations
        .extend(restart.map(|it| (labels::RESTART_AT.to_owned(), it)));
    pod
}

fn image(
    spec: &BrokerClusterSpec,
    pinned: Option<(String, ImageOrigin)>,
    default: String,
) -> Image {
    let named = spec.image.clone().map(|it| (it, ImageOrigin::Spec));
    let (name, origin) = named.or(pinned).unwrap_or((default, ImageOrigin::Default));
    Image {
        name,
        origin,
        pull_policy: match spec.image_pull_policy {
            ImagePullPolicy::IfNotPresent => "IfNotPresent",
            ImagePullPolicy::Always => "Always",
            ImagePullPolicy::Never => "Never",
        },
        pull_secrets: spec
            .image_pull_secrets
            .iter()
            .map(|secret| LocalObjectReference {
                name: secret.name.clone(),
            })
            .collect(),
    }
}

fn settings(
    spec: &BrokerClusterSpec,
    references: &References,
) -> Result<BTreeMap<String, String>, Invalid> {
    // Brokers of a founded cluster ignore this setting. It stays, because a change restarts them.
    let shards = references.shards_setting.or(spec.config.shards);
    let drain_timeout = spec.shutdown.drain_timeout.as_str().to_owned();
    let mut settings = BTreeMap::from([
        (
            SHARDS_VARIABLE.to_owned(),
            shards.unwrap_or(SHARDS_DEFAULT).to_string(),
        ),
        (DRAIN_VARIABLE.to_owned(), drain_timeout),
    ]);
    if let Some(max) = &spec.config.max_transaction_timeout {
        settings.insert(TRANSACTION_VARIABLE.to_owned(), max.as_str().to_owned());
    }
    if let Some(rate) = spec.config.copy_mib_per_second {
        settings.insert(COPY_RATE_VARIABLE.to_owned(), format!("{rate}Mi"));
    }
    if let Some(reserve) = &spec.storage.reserve {
        let bytes = bytes("spec.storage.reserve", reserve)?;
        settings.insert(RESERVE_VARIABLE.to_owned(), bytes.to_string());
    }
    Ok(settings)
}

fn disk(storage: &Storage, key: &ClusterKey, common: &LabelMap) -> Result<Disk, Invalid> {
    // The schema cannot check keys, and with a wrong one Kubernetes would create no further claim.
    let mut keys = storage.labels.keys().chain(storage.annotations.keys());
    if let Some(wrong) = keys.find(|it| !millrace_crds::is_qualified(it)) {
        let problem = format!("{wrong:?} is no key of a label or annotation");
        return Err(field("spec.storage", problem));
    }
    let mut all_labels = common.clone();
    all_labels.extend(labels::without_own(&storage.labels, key));
    let expansion = storage.auto_expand.as_ref().map(expansion);
    Ok(Disk {
        bytes: bytes("spec.storage.size", &storage.size)?,
        size: storage.size.clone(),
        class: storage.storage_class_name.clone(),
        expansion: expansion.transpose()?,
        when_deleted: storage.retention.when_deleted,
        when_scaled: storage.retention.when_scaled,
        labels: all_labels,
        annotations: labels::without_own(&storage.annotations, key),
        attributes_class: storage.volume_attributes_class_name.clone(),
    })
}

fn expansion(rule: &AutoExpand) -> Result<Expansion, Invalid> {
    Ok(Expansion {
        bytes_max: bytes("spec.storage.autoExpand.max", &rule.max)?,
        free_percent: rule.free_percent,
        step_percent: rule.step_percent,
    })
}

fn check_quotas(spec: &BrokerClusterSpec) -> Result<(), Invalid> {
    let quotas = spec.tenancy.quotas.as_ref();
    match quotas.and_then(Quotas::problem) {
        Some(problem) => Err(field("spec.tenancy.quotas", problem)),
        None => Ok(()),
    }
}

fn live_settings(
    spec: &BrokerClusterSpec,
    namespace: &str,
    references: &References,
    access_file: String,
) -> BTreeMap<String, String> {
    let level = spec.update.max_feature_level;
    let level = level.map_or_else(String::new, |level| level.to_string());
    let mut settings = BTreeMap::from([
        (LOG_FILE.to_owned(), spec.config.log.clone()),
        (FEATURE_LEVEL_FILE.to_owned(), level),
        (names::ACCESS_FILE.to_owned(), access_file),
    ]);
    // An additional settings file would change the pod template, so it exists only in clusters that
    // need it.
    if let Some(quotas) = client_objects::quotas(spec, namespace, references) {
        settings.insert(names::CLIENT_OBJECTS_FILE.to_owned(), quotas);
    }
    settings
}

fn replicas(spec: &BrokerClusterSpec) -> Result<u32, Invalid> {
    let replicas = u32::try_from(spec.replicas).unwrap_or_default();
    if (1..=NODES_MAX).contains(&replicas) {
        return Ok(replicas);
    }
    let problem = format!("must be 1 to {NODES_MAX}, is {}", spec.replicas);
    Err(field("spec.replicas", problem))
}

/// Adds a default memory limit and a default CPU request. Kubernetes itself sets the memory request
/// to the limit. Brokers that run without one of these defaults get it only together with another
/// image. Otherwise an upgrade of the operator would restart them, perhaps with less memory than
/// they need.
fn with_defaults(resources: &Resources, running: Option<&Running>) -> Result<Resources, Invalid> {
    let has = |amounts: Option<&BTreeMap<String, Quantity>>, name: &str| {
        amounts.is_some_and(|amounts| amounts.contains_key(name))
    };
    let is_limited =
        |name: &str| running.is_none_or(|running| has(running.resources.limits.as_ref(), name));
    let is_requested =
        |name: &str| running.is_none_or(|running| has(running.resources.requests.as_ref(), name));
    let mut resources = resources.clone();
    if is_limited("memory") && resources.limits.memory.is_none() {
        let requested = resources.requests.memory.as_ref();
        let requested = requested.map(|size| bytes("spec.resources.requests.memory", size));
        let requested = requested.transpose()?.unwrap_or_default();
        resources.limits.memory = Some(Size::of_bytes(requested.max(MEMORY_BYTES_DEFAULT)));
    }
    let is_unsaid = resources.requests.cpu.is_none() && resources.limits.cpu.is_none();
    if is_unsaid && (is_requested("cpu") || is_limited("cpu")) {
        resources.requests.cpu = Some(Cpu::new(CPU_REQUEST_DEFAULT));
    }
    Ok(resources)
}

fn resources(resources: &Resources) -> Result<Option<ResourceRequirements>, Invalid> {
    let requests = amounts("spec.resources.requests.memory", &resources.requests)?;
    let limits = amounts("spec.resources.limits.memory", &resources.limits)?;
    Ok(
        (requests.is_some() || limits.is_some()).then(|| ResourceRequirements {
            requests,
            limits,
            ..ResourceRequirements::default()
        }),
    )
}

fn amounts(
    path: &'static str,
    amounts: &Amounts,
) -> Result<Option<BTreeMap<String, Quantity>>, Invalid> {
    let mut map = BTreeMap::new();
    if let Some(cpu) = &amounts.cpu {
        map.insert("cpu".to_owned(), cpu.quantity());
    }
    if let Some(memory) = &amounts.memory {
        map.insert("memory".to_owned(), size(path, memory)?);
    }
    if let Some(local) = &amounts.ephemeral_storage {
        let name = "ephemeral-storage";
        map.insert(name.to_owned(), size(name, local)?);
    }
    Ok((!map.is_empty()).then_some(map))
}

fn size(path: &'static str, size: &Size) -> Result<Quantity, Invalid> {
    bytes(path, size)?;
    Ok(size.quantity())
}

fn span(path: &'static str, span: &millrace_crds::Span) -> Result<std::time::Duration, Invalid> {
    span.duration().map_err(|error| field(path, error))
}

fn bytes(path: &'static str, size: &Size) -> Result<u64, Invalid> {
    size.bytes().map_err(|error| field(path, error))
}

fn toleration(toleration: &millrace_crds::Toleration) -> Toleration {
    let operator = match toleration.operator {
        TolerationOperator::Equal => "Equal",
        TolerationOperator::Exists => "Exists",
    };
    let effect = toleration.effect.map(|effect| match effect {
        TolerationEffect::NoSchedule => "NoSchedule",
        TolerationEffect::PreferNoSchedule => "PreferNoSchedule",
        TolerationEffect::NoExecute => "NoExecute",
    });
    Toleration {
        key: toleration.key.clone(),
        operator: Some(operator.to_owned()),
        value: toleration.value.clone(),
        effect: effect.map(str::to_owned),
        toleration_seconds: toleration.toleration_seconds,
    }
}

fn field(field: &'static str, problem: impl ToString) -> Invalid {
    let problem = problem.to_string();
    Invalid::Field { field, problem }
}

fn list(places: &[(String, String)]) -> String {
    let places: Vec<String> = places
        .iter()
        .map(|(place, id)| format!("{place} says {id:?}"))
        .collect();
    places.join(", ")
}
