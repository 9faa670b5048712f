//! Merge patches, for objects of which the operator changes only a part.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::names::{ClusterKey, FIELD_MANAGER};

/// The API server has accepted a patch, and stored the object without this field of it.
#[derive(Debug, thiserror::Error)]
#[error("the API server does not keep {0}")]
pub(in crate::cluster) struct Stripped(pub(super) String);

/// Fails with [`Stripped`] if a label or annotation of a patch is not in the stored object.
pub(super) fn check_kept(patch: &Value, stored: &ObjectMeta) -> kube::Result<()> {
    for (field, kept) in [
        ("annotations", &stored.annotations),
        ("labels", &stored.labels),
    ] {
        for (key, value) in patch["metadata"][field].as_object().into_iter().flatten() {
            if kept.as_ref().and_then(|it| it.get(key)).map(String::as_str) != value.as_str() {
                let stripped = Stripped(format!("metadata.{field}.{key}"));
                return Err(kube::Error::Service(Box::new(stripped)));
            }
        }
    }
    Ok(())
}

/// Succeeds also if the object is gone, or has another uid or version than the patch names.
pub(in crate::cluster) async fn merge<K>(
    client: &Client,
    cluster: &ClusterKey,
    name: &str,
    patch: &Value,
) -> kube::Result<()>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Clone + Debug + DeserializeOwned,
{
    let parameters = PatchParams::apply(FIELD_MANAGER);
    let api: Api<K> = Api::namespaced(client.clone(), &cluster.namespace);
    match api.patch(name, &parameters, &Patch::Merge(patch)).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
        other => check_kept(patch, other?.meta()),
    }
}

/// Like [`merge`], but also succeeds without the right: the Role may be from an earlier version.
pub(in crate::cluster) async fn annotate<K>(
    client: &Client,
    cluster: &ClusterKey,
    name: &str,
    patch: &Value,
) -> kube::Result<()>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Clone + Debug + DeserializeOwned,
{
    match merge::<K>(client, cluster, name, patch).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() => {
            tracing::warn!(%cluster, name, error = status.message, "object is not annotated");
            Ok(())
        }
        other => other,
    }
}

/// Without their annotations, brokers start after a while without the id of their volume, and get
/// changed settings later.
pub(in crate::cluster) async fn annotate_pod(
    client: &Client,
    cluster: &ClusterKey,
    (pod, uid): (&str, &str),
    (annotation, value): (&str, &str),
) -> kube::Result<()> {
    let patch = json!({ "metadata": { "uid": uid, "annotations": { annotation: value } } });
    annotate::<Pod>(client, cluster, pod, &patch).await
}
