//! Finds the BrokerCluster for a namespace: one of its own, or else a shared one that it uses.

use std::collections::BTreeSet;
use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt as _};
use millrace_cli::Failure;
use millrace_crds::{BrokerCluster, ClusterRef, Queue, Topic};
use serde::de::DeserializeOwned;

use crate::cluster::refused;

/// Label of the copies of a shared cluster's `ca.crt`.
const CA_COPY: &str = "millrace.dev/ca-copy";
/// Annotation of such a copy: `NAMESPACE/NAME` of the cluster.
const CA_OF: &str = "millrace.dev/ca-of";

/// Reads the cluster for the namespace `home`. `named` is `NAME` or `NAMESPACE/NAME`.
pub(crate) async fn find(
    client: &Client,
    home: &str,
    named: Option<&str>,
) -> Result<BrokerCluster, Failure> {
    if let Some(whole) = named.filter(|named| named.contains('/')) {
        return read(client, home, whole).await;
    }
    let own: Api<BrokerCluster> = Api::namespaced(client.clone(), home);
    let mut found = match named {
        Some(name) => {
            let what = format!("BrokerCluster {home}/{name}");
            Vec::from_iter(own.get_opt(name).await.map_err(|e| refused(&what, &e))?)
        }
        None => {
            let what = format!("BrokerClusters of namespace {home}");
            let all = own.list(&ListParams::default()).await;
            let failure = |error| match error {
                kube::Error::Api(status) if status.is_forbidden() => Failure::failed(format_args!(
                    "you may not list the {what}; --cluster NAMESPACE/NAME names a shared cluster"
                )),
                error => refused(&what, &error),
            };
            all.map_err(failure)?.items
        }
    };
    if !found.is_empty() {
        only(found.iter().map(|it| it.name_any()).collect(), home)?;
        return Ok(found.remove(0));
    }
    let mut shared = shared(client, home).await;
    if let Some(name) = named {
        shared.retain(|it| it.split_once('/').is_some_and(|(_, it)| it == name));
    }
    read(client, home, &only(shared, home)?).await
}

/// Reads the cluster `NAMESPACE/NAME`.
async fn read(client: &Client, home: &str, whole: &str) -> Result<BrokerCluster, Failure> {
    let (namespace, name) = whole.split_once('/').unwrap_or((home, whole));
    let clusters: Api<BrokerCluster> = Api::namespaced(client.clone(), namespace);
    clusters.get(name).await.map_err(|error| match error {
        kube::Error::Api(status) if status.is_forbidden() && namespace != home => {
            Failure::failed(format_args!(
                "you may not read BrokerCluster {whole}; its owner allows that with: kubectl \
                 create rolebinding NAME -n {namespace} --clusterrole=millrace-guest --group=GROUP"
            ))
        }
        error => refused(&format!("BrokerCluster {whole}"), &error),
    })
}

/// The clusters of other namespaces that queues and topics of `home` name, as `NAMESPACE/NAME`.
/// Clients of Kafka and AMQP need no resources: without any, the copies of `ca.crt` count.
async fn shared(client: &Client, home: &str) -> BTreeSet<String> {
    let all = ListParams::default();
    let queues = readable::<Queue>(client, home, &all).await.into_iter();
    let topics = readable::<Topic>(client, home, &all).await.into_iter();
    let references = queues.map(|it| it.spec.cluster_ref);
    let references = references.chain(topics.map(|it| it.spec.cluster_ref));
    let elsewhere = |ClusterRef { namespace, name }| {
        let namespace: String = namespace.filter(|it| it != home)?;
        Some(format!("{namespace}/{name}"))
    };
    let named: BTreeSet<String> = references.flatten().filter_map(elsewhere).collect();
    if !named.is_empty() {
        return named;
    }
    let copies = readable::<ConfigMap>(client, home, &all.labels(CA_COPY)).await;
    let marks = copies.iter().filter_map(|it| it.annotations().get(CA_OF));
    marks.cloned().collect()
}

/// The objects of a namespace; none if the user may not list them.
async fn readable<K>(client: &Client, namespace: &str, which: &ListParams) -> Vec<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Clone + Debug + DeserializeOwned,
{
    let listed = Api::<K>::namespaced(client.clone(), namespace)
        .list(which)
        .await;
    listed.map(|list| list.items).unwrap_or_default()
}

/// Returns the only name. Fails if there is none or several.
fn only(names: BTreeSet<String>, namespace: &str) -> Result<String, Failure> {
    match Vec::from_iter(names).as_slice() {
        [] => Err(Failure::not_found(format_args!(
            "there is no such BrokerCluster in namespace {namespace}, and nothing that you may \
             list there names one elsewhere; --namespace names another namespace, and --cluster \
             NAMESPACE/NAME a shared cluster"
        ))),
        [name] => Ok(name.clone()),
        names => Err(Failure::usage(format_args!(
            "namespace {namespace} has several BrokerClusters, {}: name one with --cluster",
            names.join(", ")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    fn object(kind: &str, namespace: &str, name: &str, spec: Value) -> Value {
        let metadata = json!({ "namespace": namespace, "name": name });
        json!({
            "apiVersion": "millrace.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec,
        })
    }

    /// What is found for the namespace `team`, which has these objects by their plural. The user
    /// may read the cluster `infra/main`, and no other one outside of `team`.
    async fn found(named: Option<&str>, objects: Value) -> String {
        let api_server = tower::service_fn(move |request: Request<Body>| {
            let status = |code, reason| (code, json!({ "code": code, "reason": reason }));
            let path = request.uri().path().split_once("/namespaces/").unwrap().1;
            let (code, body) = match path.strip_prefix("team/") {
                Some(single) if single.contains('/') => status(404, "NotFound"),
                Some(plural) if objects[plural] == "forbidden" => status(403, "Forbidden"),
                Some(plural) => {
                    let items = objects.get(plural).cloned().unwrap_or(json!([]));
                    (200, json!({ "metadata": {}, "items": items }))
                }
                None if path == "infra/brokerclusters/main" => {
                    (200, object("BrokerCluster", "infra", "main", json!({})))
                }
                None => status(403, "Forbidden"),
            };
            let body = Body::from(body.to_string().into_bytes());
            let response = Response::builder().status(code).body(body).unwrap();
            std::future::ready(Ok::<_, Infallible>(response))
        });
        match find(&Client::new(api_server, "team"), "team", named).await {
            Ok(it) => format!("{}/{}", it.namespace().unwrap(), it.name_any()),
            Err(failure) => failure.to_string(),
        }
    }

    #[tokio::test]
    async fn a_namespace_without_a_cluster_finds_the_one_that_it_uses() {
        let own = |name| object("BrokerCluster", "team", name, json!({}));
        let using = |kind, namespace, name| {
            let spec = json!({ "clusterRef": { "namespace": namespace, "name": name } });
            object(kind, "team", "a", spec)
        };
        let (queue, other) = (using("Queue", "infra", "main"), using("Topic", "x", "y"));
        let copy = json!({ "metadata": { "annotations": { CA_OF: "infra/main" } } });
        let both = json!({ "queues": [queue], "topics": [other] });
        for (named, objects, expected) in [
            (None, json!({}), "no such BrokerCluster in namespace team"),
            (
                None,
                json!({ "brokerclusters": [own("a")], "queues": [queue] }),
                "team/a",
            ),
            (
                None,
                json!({ "brokerclusters": [own("a"), own("b")] }),
                "a, b: name one",
            ),
            (None, json!({ "queues": [queue, queue] }), "infra/main"),
            (None, json!({ "configmaps": [copy] }), "infra/main"),
            (None, both.clone(), "infra/main, x/y: name one"),
            (Some("main"), both.clone(), "infra/main"),
            (Some("y"), both, "-n x --clusterrole=millrace-guest"),
            (Some("infra/main"), json!({}), "infra/main"),
            (None, json!({ "queues": "forbidden" }), "that you may list"),
            (
                None,
                json!({ "brokerclusters": "forbidden" }),
                "--cluster NAMESPACE/NAME",
            ),
        ] {
            let found = found(named, objects).await;
            let is_text = expected.contains(' ') && found.contains(expected);
            assert!(found == expected || is_text, "{found}, not {expected}");
        }
    }
}
