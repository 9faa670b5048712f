//! Copies the `ca.crt` of a cluster into the other namespaces that use it, because a pod can mount
//! only the ConfigMaps of its own namespace.
//!
//! Promises: a ConfigMap that somebody else has made is never changed; a namespace that refuses the
//! copy holds up no other. A copy stays, and is kept up to date, as long as its cluster exists and
//! admits the namespace: pods may mount it also without a Queue or Topic.

mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ListParams, ObjectMeta, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::runtime::reflector::Store;
use kube::{Api, Resource, ResourceExt as _};
use millrace_crds::{AllowedFrom, BrokerCluster, Reconcile};

use crate::context::Context;
use crate::labels;
use crate::names::{ClusterKey, FIELD_MANAGER};
use crate::owner::is_foreign;
use crate::stores::{Guarded, aims_at};
use crate::topology::declared::Declares;

pub(crate) use sweep::sweep_for_ever;

/// Interval between checks. Clients have five minutes to learn of a new authority, of which the
/// kubelet may need two.
const EVERY: Duration = Duration::from_secs(30);

/// Brings the copies of one cluster up to date.
///
/// # Errors
/// When the API server refuses a read or does not answer it.
pub(crate) async fn reconcile(
    cluster: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> kube::Result<Action> {
    let is_shared = |it: &&BrokerCluster| {
        it.metadata.deletion_timestamp.is_none()
            && it.spec.reconcile == Reconcile::Active
            && it.spec.tenancy.allowed_namespaces.from != AllowedFrom::Same
    };
    let Some(cluster) = cluster.0.as_ref().ok().filter(is_shared) else {
        return Ok(Action::await_change());
    };
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let tenants = ctx.stores.tenants(cluster);
    if tenants.is_empty() || is_foreign(cluster, &ctx.us) {
        return Ok(Action::requeue(EVERY));
    }
    let own: Api<ConfigMap> = Api::namespaced(ctx.client.clone(), &key.namespace);
    let original = own.get_opt(&key.authorities()).await?;
    let original = original.filter(|it| it.labels().get(labels::CLUSTER) == Some(&key.name));
    let Some(data) = original.and_then(|it| it.data) else {
        return Ok(Action::requeue(EVERY));
    };
    let mark = format!("{}/{}", key.namespace, key.name);
    let of_spec = labels::without_own(&cluster.spec.labels, &key);
    let mut all_labels = of_spec.clone();
    all_labels.insert(labels::CA_COPY.to_owned(), "true".to_owned());
    let copy = ConfigMap {
        metadata: ObjectMeta {
            name: Some(key.authorities_copy()),
            labels: Some(all_labels),
            annotations: Some([(labels::CA_OF.to_owned(), mark.clone())].into()),
            ..ObjectMeta::default()
        },
        data: Some(data),
        ..ConfigMap::default()
    };
    let named = ListParams::default().fields(&format!("metadata.name={}", key.authorities_copy()));
    let existing = listed(&ctx, &named).await?.into_iter();
    let existing: BTreeMap<_, _> = existing
        .filter_map(|it| Some((it.namespace()?, it)))
        .collect();
    let users = users(&ctx, cluster, &key);
    for namespace in tenants {
        let is_due = match existing.get(&namespace) {
            None => users.as_ref().is_none_or(|it| it.contains(&namespace)),
            Some(there) => {
                there.annotations().get(labels::CA_OF) == Some(&mark)
                    && (there.data != copy.data || !labels::has_all(&there.metadata, &of_spec))
            }
        };
        if is_due {
            write(&ctx, &namespace, &copy).await;
        }
    }
    Ok(Action::requeue(EVERY))
}

/// The namespaces that use a cluster if it admits them. `None` stands for all: clients of Kafka,
/// AMQP and MQTT need no resource.
fn users(ctx: &Context, cluster: &BrokerCluster, key: &ClusterKey) -> Option<BTreeSet<String>> {
    let listeners = &cluster.spec.listeners;
    (!listeners.any(|kind| kind.clients_declare || kind.is_for_mqtt())).then(|| {
        let mut homes = homes(&ctx.stores.queues, key);
        homes.extend(self::homes(&ctx.stores.topics, key));
        homes
    })
}

/// The namespaces with resources whose reference names this cluster.
fn homes<K>(resources: &Store<Guarded<K>>, key: &ClusterKey) -> BTreeSet<String>
where
    K: Declares + Resource<DynamicType = ()> + Clone + 'static,
{
    let is_for_cluster = |it: &Guarded<K>| {
        let named = it.0.as_ref().ok().and_then(K::cluster_ref);
        named.is_some_and(|named| named.name == key.name) && aims_at(it, &key.namespace)
    };
    let resources = resources.state_filter(is_for_cluster);
    resources.iter().filter_map(|it| it.namespace()).collect()
}

/// The ConfigMaps of all namespaces that the operator manages.
async fn listed(ctx: &Context, which: &ListParams) -> kube::Result<Vec<ConfigMap>> {
    let mut existing = Vec::new();
    for part in ctx.stores.scope.parts() {
        let api: Api<ConfigMap> = match &part {
            Some(namespace) => Api::namespaced(ctx.client.clone(), namespace),
            None => Api::all(ctx.client.clone()),
        };
        let listed = match api.list(which).await {
            // The namespace is being deleted, and the operator's Role with it.
            Err(kube::Error::Api(status)) if part.is_some() && status.is_forbidden() => continue,
            listed => listed?.items,
        };
        existing.extend(listed);
    }
    Ok(existing)
}

async fn write(ctx: &Context, namespace: &str, copy: &ConfigMap) {
    let api: Api<ConfigMap> = Api::namespaced(ctx.client.clone(), namespace);
    let (name, parameters) = (copy.name_any(), PatchParams::apply(FIELD_MANAGER).force());
    match api.patch(&name, &parameters, &Patch::Apply(copy)).await {
        Ok(_) => ctx.metrics.wrote(),
        Err(error) => {
            let error = crate::report(&error);
            tracing::info!(namespace, name, error, "ca.crt is not copied");
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Method;
    use serde_json::{Value, json};

    use super::*;
    use crate::fakes::{self, failure};

    const COPY: &str = "configmaps/shop.main-ca";

    fn copy(namespace: &str, mark: &str, pem: &str) -> Value {
        let metadata = json!({ "namespace": namespace, "annotations": { labels::CA_OF: mark } });
        json!({ "metadata": metadata, "data": { "ca.crt": pem } })
    }

    /// The namespaces in which a cluster with these listeners writes. All but `closed` may use it,
    /// and `new` has a Queue.
    async fn written(listeners: Value) -> Vec<String> {
        let api = fakes::Api::default();
        let metadata = json!({ "labels": { labels::CLUSTER: "main" } });
        let original = json!({ "metadata": metadata, "data": { "ca.crt": "new" } });
        api.has("/api/v1/namespaces/shop/configmaps/main-ca", original);
        let items = [
            copy("current", "shop/main", "new"),
            copy("outdated", "shop/main", "old"),
            copy("taken", "", "theirs"),
        ];
        api.has(
            "/api/v1/configmaps",
            json!({ "metadata": {}, "items": items }),
        );
        let (full, quota) = (
            format!("/api/v1/namespaces/full/{COPY}"),
            failure(403, "Forbidden", ""),
        );
        api.answer(Method::PATCH, &full, 403, quota);
        let mut queue = fakes::queue("orders");
        queue["metadata"]["namespace"] = json!("new");
        queue["spec"] = json!({ "clusterRef": { "namespace": "shop", "name": "main" } });
        let (ctx, _listeners) = fakes::context(&api, 1, &[queue]);
        for name in ["shop", "current", "full", "new", "outdated", "taken"] {
            let labels = [("uses".to_owned(), "main".to_owned())];
            ctx.stores.namespaces.set(name, Some(labels.into()));
        }
        ctx.stores.namespaces.set("closed", Some(BTreeMap::new()));
        let allowed =
            json!({ "from": "Selector", "selector": { "matchLabels": { "uses": "main" } } });
        let mut cluster = fakes::cluster();
        cluster["spec"] =
            json!({ "listeners": listeners, "tenancy": { "allowedNamespaces": allowed } });

        let cluster = Arc::new(serde_json::from_value(cluster).unwrap());
        reconcile(cluster, Arc::new(ctx)).await.unwrap();

        let namespace = |asked: fakes::Asked| {
            assert!(asked.path.ends_with(COPY), "{asked:?}");
            assert_eq!(asked.body["data"]["ca.crt"], "new");
            asked.path.split('/').nth(4).unwrap().to_owned()
        };
        api.asked(&Method::PATCH)
            .into_iter()
            .map(namespace)
            .collect()
    }

    #[tokio::test]
    async fn the_namespaces_that_use_a_cluster_get_its_authority_unless_the_name_is_taken() {
        assert_eq!(written(json!({})).await, ["new", "outdated"]);
        let amqp = json!({ "amqp": { "port": 5672 } });
        assert_eq!(written(amqp).await, ["full", "new", "outdated"]);
        let mqtt = json!({ "mqtt": { "port": 1883 } });
        assert_eq!(written(mqtt).await, ["full", "new", "outdated"]);
    }

    #[tokio::test]
    async fn a_queue_makes_its_namespace_a_user_only_of_the_cluster_that_it_names() {
        let queues = [("billing", "blue"), ("search", "green")].map(|(home, cluster)| {
            let mut queue = fakes::queue("orders");
            queue["metadata"]["namespace"] = json!(home);
            queue["spec"] = json!({ "clusterRef": { "namespace": "infra", "name": cluster } });
            queue
        });
        let (ctx, _listeners) = fakes::context(&fakes::Api::default(), 1, &queues);

        let users = homes(&ctx.stores.queues, &ClusterKey::new("infra", "blue"));

        assert_eq!(Vec::from_iter(users), ["billing"]);
    }
}
