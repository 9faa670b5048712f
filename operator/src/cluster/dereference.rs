//! Reads the objects that record a cluster's identity: its claims and its StatefulSet, or the pods
//! that a deleted StatefulSet left. Only reads; `validate` compares the ids.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, PodSpec};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use millrace_crds::BrokerCluster;

use super::desired::{ClusterId, NODES_MAX};
use super::facts::{Claim, Platform, References, Running, TokenKeys};
use super::validate::SHARDS_VARIABLE;
use super::{build, client_authorities, platform, restore};
use crate::names::ClusterKey;
use crate::{hash, labels, names};

/// Random bytes in a cluster id: enough that two clusters never get the same one.
const ID_BYTES: usize = 16;

/// Why the objects that record a cluster's identity could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DereferenceError {
    /// The API server refused the call or did not answer.
    #[error("cannot read what the cluster refers to")]
    Api(#[from] kube::Error),
    /// The operating system provided no random bytes for a new cluster id.
    #[error("cannot mint a cluster id")]
    Random(#[from] getrandom::Error),
}

/// Reads the claims and the StatefulSet of a cluster, and creates an id in case the cluster is new.
/// Does not fill in the keys for tokens and the domain, which are the same for all clusters.
///
/// # Errors
/// When the API server or the operating system fails.
pub(super) async fn dereference(
    client: &Client,
    cluster: &BrokerCluster,
    default_image: &str,
) -> Result<References, DereferenceError> {
    let namespace = cluster.namespace().unwrap_or_default();
    let key = ClusterKey::new(namespace, cluster.name_any());
    let sets: Api<StatefulSet> = Api::namespaced(client.clone(), &key.namespace);
    let set = sets.get_opt(&key.stateful_set()).await?;
    let set = set.filter(|set| is_ours(set, &key));
    let asked = u32::try_from(cluster.spec.replicas).unwrap_or_default();
    let mut random = [0; ID_BYTES];
    getrandom::fill(&mut random)?;
    let fresh_id = ClusterId::parse(&hash::hex(&random));
    let pod = match &set {
        Some(set) => template(set).cloned(),
        None => running_pod(client, &key).await?,
    };
    let chosen = cluster.spec.pod.security_context.as_ref();
    let claims = claims(client, &key, asked).await?;
    Ok(References {
        restore_secret: restore::secret(client, cluster, &claims).await?,
        platform: Platform {
            domain: None,
            assigns_ids: platform::assigns_ids(client, chosen, pod.as_ref()).await?,
        },
        claims,
        stateful_set_id: set.as_ref().and_then(template_id),
        running: pod.as_ref().and_then(running),
        shards_setting: match pod {
            Some(_) => shards_setting(client, &key).await?,
            None => None,
        },
        fresh_id: fresh_id.expect("hexadecimal digits make an id"),
        default_image: default_image.to_owned(),
        keys: TokenKeys::default(),
        client_authorities: client_authorities::read(client, &key, cluster).await?,
        tenants: BTreeSet::new(),
        undecided: None,
    })
}

/// Reads the claims of the first `replicas` ordinals, as far as they exist, and those of higher
/// ordinals up to the first gap, which a larger cluster has left. Claims are read by name and not
/// by label, because a pod uses the claim of its name whoever created it.
pub(super) async fn claims(
    client: &Client,
    key: &ClusterKey,
    replicas: u32,
) -> kube::Result<Vec<Claim>> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &key.namespace);
    let mut claims = Vec::new();
    for ordinal in 0..NODES_MAX {
        let Some(claim) = api.get_opt(&key.claim(ordinal)).await? else {
            if ordinal < replicas {
                continue;
            }
            break;
        };
        claims.push(Claim::read(&claim, ordinal));
    }
    Ok(claims)
}

async fn shards_setting(client: &Client, key: &ClusterKey) -> kube::Result<Option<u32>> {
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), &key.namespace);
    let settings = api.get_opt(&key.config_map()).await?;
    Ok(settings.and_then(|it| it.data?.get(SHARDS_VARIABLE)?.parse().ok()))
}

fn is_ours(set: &StatefulSet, key: &ClusterKey) -> bool {
    set.labels().get(labels::CLUSTER) == Some(&key.name)
}

/// The pods remain if the StatefulSet was deleted without its dependents, which the operator does
/// before it creates the StatefulSet again.
async fn running_pod(client: &Client, key: &ClusterKey) -> kube::Result<Option<PodSpec>> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &key.namespace);
    let selector = ListParams::default().labels(&labels::selector_text(key));
    let pods = pods.list(&selector).await?;
    let mut specs = pods.items.into_iter().filter_map(|pod| pod.spec);
    Ok(specs.find(|spec| running(spec).is_some()))
}

fn running(pod: &PodSpec) -> Option<Running> {
    let broker = pod
        .containers
        .iter()
        .find(|container| container.name == names::BROKER_CONTAINER)?;
    Some(Running {
        image: broker.image.clone()?,
        resources: broker.resources.clone().unwrap_or_default(),
        tells_volume: build::tells_volume(pod),
        tells_zone: build::tells_zone(pod),
        mounts_access: build::mounts_access(pod),
    })
}

fn template(set: &StatefulSet) -> Option<&PodSpec> {
    set.spec.as_ref()?.template.spec.as_ref()
}

fn template_id(set: &StatefulSet) -> Option<String> {
    let templates = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    let data = templates
        .iter()
        .find(|template| template.metadata.name.as_deref() == Some(names::DATA_VOLUME))?;
    data.annotations().get(labels::CLUSTER_ID).cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fakes::{Api as FakeApi, cluster};

    #[tokio::test]
    async fn brokers_whose_stateful_set_is_gone_are_known_by_their_pods() {
        let broker = json!({ "name": names::BROKER_CONTAINER, "image": "millrace:1" });
        let pod = json!({ "metadata": {}, "spec": { "containers": [broker] } });
        let api = FakeApi::default();
        let pods = json!({ "metadata": {}, "items": [pod] });
        api.has("/api/v1/namespaces/shop/pods", pods);
        let settings = json!({ "metadata": {}, "data": { SHARDS_VARIABLE: "4" } });
        api.has("/api/v1/namespaces/shop/configmaps/main-config", settings);
        let cluster: BrokerCluster = serde_json::from_value(cluster()).unwrap();

        let references = dereference(&api.client(), &cluster, "millrace:2").await;

        let references = references.unwrap();
        assert_eq!(references.shards_setting, Some(4));
        let running = references.running.unwrap();
        assert_eq!(running.image, "millrace:1");
        assert_eq!(running.resources.limits, None);
    }
}
