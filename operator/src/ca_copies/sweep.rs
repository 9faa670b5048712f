//! Deletes the copies of `ca.crt` whose cluster is gone, or does not admit their namespace.
//!
//! Promise: a cluster counts as gone only by an answer of the API server.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{DeleteParams, ListParams, PartialObjectMeta, Preconditions};
use kube::{Api, ResourceExt as _};
use millrace_crds::{BrokerCluster, Reconcile};

use super::{EVERY, listed};
use crate::context::Context;
use crate::labels;
use crate::names::ClusterKey;
use crate::owner::is_foreign;
use crate::tenancy::Consent;

/// Looks for such copies at intervals, also for those of clusters that were deleted while no
/// operator ran. Never returns.
pub(crate) async fn sweep_for_ever(ctx: &Context) {
    ctx.stores.ready().await;
    loop {
        if let Err(error) = sweep(ctx).await {
            tracing::info!(
                error = crate::report(&error),
                "unused copies of ca.crt stay"
            );
        }
        tokio::time::sleep(EVERY).await;
    }
}

async fn sweep(ctx: &Context) -> kube::Result<()> {
    for copy in listed(ctx, &ListParams::default().labels(labels::CA_COPY)).await? {
        let (home, name) = (copy.namespace().unwrap_or_default(), copy.name_any());
        let deleted = match is_unused(ctx, &copy, &home).await {
            Ok(true) => delete(ctx, &copy, &home).await,
            other => other.map(drop),
        };
        if let Err(error) = deleted {
            let error = crate::report(&error);
            tracing::info!(namespace = home, name, error, "a copy of ca.crt stays");
        }
    }
    Ok(())
}

async fn is_unused(ctx: &Context, copy: &ConfigMap, home: &str) -> kube::Result<bool> {
    let mark = copy.annotations().get(labels::CA_OF);
    let key = mark.and_then(|it| it.split_once('/'));
    let key = key.map(|(namespace, name)| ClusterKey::new(namespace, name));
    let is_copy = |key: &ClusterKey| key.authorities_copy() == copy.name_any();
    let Some(key) = key.filter(|key| is_copy(key) && ctx.stores.scope.has(&key.namespace)) else {
        return Ok(false);
    };
    let Some(cluster) = ctx.stores.clusters.get(&key.object_ref()) else {
        let clusters: Api<PartialObjectMeta<BrokerCluster>> =
            Api::namespaced(ctx.client.clone(), &key.namespace);
        return Ok(clusters.get_opt(&key.name).await?.is_none());
    };
    Ok(cluster.0.as_ref().is_ok_and(|cluster| {
        let allowed = &cluster.spec.tenancy.allowed_namespaces;
        cluster.spec.reconcile == Reconcile::Active
            && !is_foreign(cluster, &ctx.us)
            && ctx.stores.namespaces.consent(allowed, &key.namespace, home) == Consent::Refused
    }))
}

async fn delete(ctx: &Context, copy: &ConfigMap, home: &str) -> kube::Result<()> {
    let parameters = DeleteParams::default().preconditions(Preconditions {
        uid: copy.uid(),
        resource_version: copy.resource_version(),
    });
    let api: Api<ConfigMap> = Api::namespaced(ctx.client.clone(), home);
    api.delete(&copy.name_any(), &parameters).await?;
    ctx.metrics.wrote();
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::http::Method;
    use serde_json::json;

    use super::*;
    use crate::fakes::{self, failure};

    #[tokio::test]
    async fn only_copies_of_a_cluster_that_is_gone_or_refuses_their_namespace_are_deleted() {
        let api = fakes::Api::default();
        let copy = |namespace, name, mark| {
            let marks = json!({ labels::CA_OF: mark });
            json!({ "metadata": { "namespace": namespace, "name": name, "annotations": marks } })
        };
        let items = [
            copy("unknown", "shop.silent-ca", "shop/silent"),
            copy("uncached", "shop.new-ca", "shop/new"),
            copy("renamed", "mine", "shop/gone"),
            copy("shop", "shop.main-ca", "shop/main"),
            copy("refused", "shop.main-ca", "shop/main"),
            copy("orphaned", "shop.gone-ca", "shop/gone"),
        ];
        api.has(
            "/api/v1/configmaps",
            json!({ "metadata": {}, "items": items }),
        );
        let path =
            |name| format!("/apis/millrace.dev/v1alpha1/namespaces/shop/brokerclusters/{name}");
        api.has(&path("new"), fakes::cluster());
        api.answer(Method::GET, &path("silent"), 500, failure(500, "", ""));
        let (ctx, _listeners) = fakes::context(&api, 1, &[]);

        sweep(&ctx).await.unwrap();

        let deleted = api.asked(&Method::DELETE);
        let namespaces = deleted.iter().filter_map(|it| it.path.split('/').nth(4));
        assert_eq!(namespaces.collect::<Vec<_>>(), ["refused", "orphaned"]);
    }
}
