//! The caches that the watches fill.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use kube::Resource as _;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::Store;
use millrace_crds::{BrokerBackup, BrokerCluster, ClusterLink, Queue, QueuePolicy, Topic};

use crate::scope::Scope;
use crate::tenancy::{Consent, Namespaces};
use crate::topology::declared::Declares;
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
