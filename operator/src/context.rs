//! State that all reconciliations share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::Secret;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::Store;
use kube::{Client, Resource as _};
use millrace_crds::{BrokerBackup, BrokerCluster, ClusterLink, Queue, QueuePolicy, Topic};

use crate::access::Access;
use crate::access_keys::{Notices, Verifiers};
use crate::backoff::Backoffs;
use crate::bells::Bells;
use crate::brokers::{BackupCalls, Brokers, Wire};
use crate::cluster::Refusals;
use crate::events::EventPublisher;
use crate::figures::{Allowance, Samples};
use crate::metrics::Metrics;
use crate::names::ClusterKey;
use crate::scope::Scope;
use crate::tenancy::{Consent, Namespaces};
use crate::topology::Departures;
use crate::topology::declared::Declares;
use crate::topology::report::Report;
use crate::topology::resolve::{Choice, target};

/// An object that may have failed to parse. It still exists, so it must not be treated as deleted.
pub(crate) type Guarded<K> = DeserializeGuard<K>;

/// The watch caches.
#[derive(Clone)]
pub(crate) struct Stores {
    /// The namespaces that are watched.
    pub(crate) scope: Scope,
    pub(crate) clusters: Store<Guarded<BrokerCluster>>,
    pub(crate) queues: Store<Guarded<Queue>>,
    pub(crate) topics: Store<Guarded<Topic>>,
    /// Never complete while the definition is missing, so nothing else waits for it.
    pub(crate) backups: Store<Guarded<BrokerBackup>>,
    /// As `backups`.
    pub(crate) links: Store<Guarded<ClusterLink>>,
    /// As `backups`.
    pub(crate) policies: Store<Guarded<QueuePolicy>>,
    /// The Secrets that are labelled as access keys.
    pub(crate) access_keys: Store<Secret>,
    pub(crate) namespaces: Arc<Namespaces>,
}

impl Stores {
    /// Waits until the caches of the resources are complete.
    pub(crate) async fn ready(&self) {
        let _all = futures::future::join4(
            self.clusters.wait_until_ready(),
            self.queues.wait_until_ready(),
            self.topics.wait_until_ready(),
            self.access_keys.wait_until_ready(),
        )
        .await;
    }

    /// The known namespaces that may use a cluster, without its own one.
    pub(crate) fn tenants(&self, cluster: &BrokerCluster) -> BTreeSet<String> {
        let own = cluster.meta().namespace.as_deref().unwrap_or_default();
        let allowed = &cluster.spec.tenancy.allowed_namespaces;
        let mut names = match &self.scope {
            Scope::All => self.namespaces.names(),
            Scope::Only(names) => names.clone(),
        };
        names.retain(|it| it != own && self.namespaces.consent(allowed, own, it) == Consent::Given);
        names
    }

    /// The clusters in `namespace`, with their consent to resources from the namespace `home`.
    pub(crate) fn candidates(&self, namespace: &str, home: &str) -> Vec<Choice> {
        let of_namespace = |cluster: &Guarded<BrokerCluster>| {
            cluster.meta().namespace.as_deref() == Some(namespace)
        };
        let candidate = |cluster: Arc<Guarded<BrokerCluster>>| {
            let meta = cluster.meta();
            let consent = match &cluster.0 {
                Ok(readable) => {
                    let allowed = &readable.spec.tenancy.allowed_namespaces;
                    self.namespaces.consent(allowed, namespace, home)
                }
                Err(_) if namespace == home => Consent::Given,
                Err(_) => Consent::Unknown,
            };
            Choice {
                name: meta.name.clone().unwrap_or_default(),
                leaving: meta.deletion_timestamp.is_some(),
                consent,
            }
        };
        let clusters = self.clusters.state_filter(of_namespace);
        clusters.into_iter().map(candidate).collect()
    }
}

/// Whether a resource belongs to a cluster in this namespace, or may belong to one, because it
/// cannot be parsed.
pub(crate) fn aims_at<K: Declares>(resource: &Guarded<K>, namespace: &str) -> bool {
    let home = resource.meta().namespace.as_deref().unwrap_or_default();
    match &resource.0 {
        Ok(readable) => target(readable.cluster_ref(), home) == namespace,
        Err(_) => home == namespace,
    }
}

/// The last report of the brokers of each cluster.
#[derive(Default)]
pub(crate) struct Reports {
    by_cluster: Mutex<BTreeMap<ClusterKey, Arc<Report>>>,
}

impl Reports {
    pub(crate) fn of(&self, key: &ClusterKey) -> Option<Arc<Report>> {
        let reports = self
            .by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reports.get(key).cloned()
    }

    /// Replaces the report of a cluster and returns the previous one.
    pub(crate) fn put(&self, key: ClusterKey, report: Arc<Report>) -> Option<Arc<Report>> {
        let mut reports = self
            .by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reports.insert(key, report)
    }

    pub(crate) fn forget(&self, key: &ClusterKey) {
        let mut reports = self
            .by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reports.remove(key);
    }
}

/// Everything that a reconciliation has access to.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) events: EventPublisher,
    pub(crate) metrics: Arc<Metrics>,
    /// Name of this operator among others: `NAMESPACE/NAME` of its Lease.
    pub(crate) us: String,
    /// Image for clusters whose spec names none.
    pub(crate) default_image: String,
    /// The domain of Services in the Kubernetes cluster; `None` if it is not known.
    pub(crate) cluster_domain: Option<String>,
    /// Client for calls to single brokers.
    pub(crate) brokers: Arc<dyn Brokers>,
    /// Client for their calls about backups.
    pub(crate) backups: Arc<dyn BackupCalls>,
    /// Client for their calls about links and policies.
    pub(crate) wire: Arc<Wire>,
    /// Control port of the brokers; tests use another one.
    pub(crate) control_port: u16,
    pub(crate) stores: Stores,
    pub(crate) bells: Bells,
    /// Keys for tokens, and decisions about rights.
    pub(crate) access: Access,
    /// The events that Secrets with access keys have got.
    pub(crate) notices: Notices,
    /// The verifiers for SCRAM that were derived from those Secrets.
    pub(crate) verifiers: Verifiers,
    pub(crate) reports: Arc<Reports>,
    /// Claims that the API server refused to expand.
    pub(crate) refusals: Refusals,
    pub(crate) samples: Arc<Samples>,
    /// Limit for status writes that only update figures.
    pub(crate) allowance: Allowance,
    /// Queues and topics that were deleted recently.
    pub(crate) departures: Departures,
    /// Consecutive failures, by controller and object.
    pub(crate) backoffs: Backoffs<(&'static str, String)>,
}
