//! Deletes the claims of deleted BrokerClusters whose `spec.storage.retention.whenDeleted` is
//! `Delete`. An annotation on each claim names the cluster that it is deleted with. The cluster
//! needs no finalizer for this and the claims need no owner reference, and no operator has to run
//! at the moment when the cluster is deleted.
//!
//! Promises: a claim is deleted only if a complete list shows no cluster of that name, and while
//! the definition of clusters exists and is not being deleted. A claim that has changed since it
//! was read is kept, and so is a claim whose cluster was managed by another operator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, PartialObjectMeta, Preconditions};
use kube::{Api, Client, ResourceExt};
use millrace_crds::BrokerCluster;
use tokio::sync::Notify;

use crate::labels;
use crate::names::ClusterKey;
use crate::scope::Scope;
use crate::topology::removal::{Definitions, RETURN_LIMIT, definitions, is_returning};

/// Interval between checks that no deletion triggers. They find clusters that were deleted while no
/// operator ran, and claims whose cluster had some time left to return.
const LOOK_EVERY: Duration = Duration::from_secs(300);
/// Wait after a check that failed.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

type ClaimMetadata = PartialObjectMeta<PersistentVolumeClaim>;

/// Searches the operator's namespaces for claims whose cluster was deleted.
pub(crate) struct Leftovers {
    client: Client,
    scope: Scope,
    /// Name of this operator, as recorded in the annotations of claims.
    us: String,
    /// When each claim was first found without a cluster, by uid.
    alone: BTreeMap<String, Timestamp>,
}

impl Leftovers {
    pub(crate) fn new(client: Client, scope: Scope, us: String) -> Self {
        Self {
            client,
            scope,
            us,
            alone: BTreeMap::new(),
        }
    }

    /// Checks at the start, whenever `gone` reports a deleted cluster, and at least every
    /// [`LOOK_EVERY`]. Never returns.
    pub(crate) async fn run(mut self, gone: &Notify) {
        loop {
            let wait = match self.look(Timestamp::now()).await {
                Ok(()) => LOOK_EVERY,
                Err(error) => {
                    let error = crate::report(&error);
                    tracing::warn!(error, "cannot check for claims of deleted clusters");
                    AGAIN_AFTER
                }
            };
            let _either = tokio::time::timeout(wait, gone.notified()).await;
        }
    }

    /// Checks all namespaces once and deletes the claims that are due. A namespace that cannot be
    /// read does not hold up the others.
    async fn look(&mut self, now: Timestamp) -> kube::Result<()> {
        let mut alone = BTreeMap::new();
        let mut result = Ok(());
        for part in self.scope.parts() {
            let looked = self.look_at(part.as_deref(), now, &mut alone).await;
            result = result.and(looked);
        }
        self.alone = alone;
        result
    }

    /// Checks one namespace, or all with `None`. Adds claims without a cluster that are not due yet
    /// to `alone`.
    async fn look_at(
        &self,
        part: Option<&str>,
        now: Timestamp,
        alone: &mut BTreeMap<String, Timestamp>,
    ) -> kube::Result<()> {
        let bequeathed = self.bequeathed(part).await?;
        if bequeathed.is_empty() {
            return Ok(());
        }
        let definitions = definitions(&self.client).await?;
        for (namespace, claims) in bequeathed {
            let clusters = self.clusters(&namespace).await?;
            let left = claims.into_iter().filter(|claim| {
                let cluster = claim.labels().get(labels::CLUSTER);
                cluster.is_some_and(|cluster| !clusters.contains(cluster))
            });
            for claim in left {
                let uid = claim.metadata.uid.clone().unwrap_or_default();
                let since = self.alone.get(&uid).copied().unwrap_or(now);
                if is_due(&definitions, &claim, since, now) {
                    // First, because an operator that dies now finds the cluster by its claims.
                    self.delete_authority(&namespace, &claim).await;
                    self.delete(&namespace, &claim).await?;
                } else {
                    alone.insert(uid, since);
                }
            }
        }
        Ok(())
    }

    /// Lists the claims that this operator has to delete together with their cluster, by namespace.
    async fn bequeathed(
        &self,
        part: Option<&str>,
    ) -> kube::Result<BTreeMap<String, Vec<ClaimMetadata>>> {
        // Any version that the API server has cached is recent enough, because the deletion names
        // the version that was read.
        let any = ListParams::default()
            .labels(labels::any_cluster())
            .match_any();
        let mut found: BTreeMap<String, Vec<ClaimMetadata>> = BTreeMap::new();
        let api: Api<ClaimMetadata> = match part {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        };
        let ours = |claim: &ClaimMetadata| is_bequeathed(claim, &self.us);
        for claim in api.list(&any).await?.into_iter().filter(ours) {
            let namespace = claim.namespace().unwrap_or_default();
            found.entry(namespace).or_default().push(claim);
        }
        Ok(found)
    }

    /// Lists the names of all clusters in a namespace.
    async fn clusters(&self, namespace: &str) -> kube::Result<BTreeSet<String>> {
        let api: Api<PartialObjectMeta<BrokerCluster>> =
            Api::namespaced(self.client.clone(), namespace);
        let all = api.list(&ListParams::default()).await?;
        Ok(all.iter().map(ResourceExt::name_any).collect())
    }

    /// Deletes the authority of a claim's cluster. Without the claims, nothing is left that has a
    /// certificate of it. A failure does not keep the claims.
    async fn delete_authority(&self, namespace: &str, claim: &ClaimMetadata) {
        let Some(cluster) = claim.labels().get(labels::CLUSTER) else {
            return;
        };
        let name = ClusterKey::new(namespace, cluster).authority_secret();
        let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        let deleted = async {
            let there = api.get_metadata_opt(&name).await?;
            let is_ours =
                |it: &PartialObjectMeta<Secret>| it.labels().get(labels::CLUSTER) == Some(cluster);
            let Some(there) = there.filter(is_ours) else {
                return Ok(());
            };
            let parameters = DeleteParams::default().preconditions(Preconditions {
                uid: there.metadata.uid,
                resource_version: None,
            });
            api.delete(&name, &parameters).await.map(drop)
        };
        if let Err(error) = deleted.await {
            let error = crate::report(&error);
            tracing::warn!(namespace, secret = name, error, "authority is not deleted");
        }
    }

    async fn delete(&self, namespace: &str, claim: &ClaimMetadata) -> kube::Result<()> {
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let parameters = DeleteParams::default().preconditions(Preconditions {
            uid: claim.metadata.uid.clone(),
            resource_version: claim.metadata.resource_version.clone(),
        });
        let name = claim.name_any();
        match api.delete(&name, &parameters).await {
            Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => {
                return Ok(());
            }
            other => drop(other?),
        }
        tracing::info!(
            namespace,
            claim = name,
            "claim is deleted, as its cluster was"
        );
        Ok(())
    }
}

/// Whether the annotation of a claim says that this operator deletes it with its cluster. It must
/// contain the claim's own uid, which a copy restored from a backup does not have.
fn is_bequeathed(claim: &ClaimMetadata, us: &str) -> bool {
    let heir = claim.annotations().get(labels::DELETE_WITH);
    let named = heir.and_then(|heir| heir.split_once('/')?.1.split_once('/'));
    named.is_some_and(|(uid, by)| claim.metadata.uid.as_deref() == Some(uid) && by == us)
}

/// Whether the cluster of a claim is gone for good. Deleting the CustomResourceDefinition deletes
/// all clusters, which does not mean that their data is unwanted. So clusters have [`RETURN_LIMIT`]
/// to return after the definition does. An operator that may not read definitions waits for the
/// same time after it first found the claim without its cluster.
fn is_due(
    definitions: &Definitions,
    claim: &ClaimMetadata,
    alone: Timestamp,
    now: Timestamp,
) -> bool {
    let is_leaving = claim.metadata.deletion_timestamp.is_some();
    let created = claim.metadata.creation_timestamp.as_ref();
    let created = created.map(|created| created.0);
    !is_leaving
        && match definitions {
            Definitions::Established { youngest } => !is_returning(*youngest, created, now),
            Definitions::Leaving(_) => false,
            Definitions::Unreadable => now.duration_since(alone) >= RETURN_LIMIT,
        }
}

#[cfg(test)]
mod tests;
