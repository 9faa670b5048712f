//! Tests which changes of existing resources the API server refuses. `check` sees one document at a
//! time and cannot know about changes.

use kube::Client;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::api_server::client;
use crate::columns::api;

fn copies(replication: u32) -> Value {
    json!({ "replication": replication })
}

#[tokio::test]
async fn what_cannot_be_changed_in_a_queue_is_refused_by_name() {
    let Some(client) = client().await else { return };
    let on = |name: &str| json!({ "clusterRef": { "name": name } });
    for (before, change, field) in [
        (json!({}), copies(3), Some("spec.replication")),
        (copies(3), copies(1), Some("spec.replication")),
        (on("a"), json!({ "limits": { "maxMessages": 5 } }), None),
        (json!({}), json!({ "name": "Orders" }), Some("spec.name")),
    ] {
        let refused = refused(&client, "Queue", &before, &change).await;
        assert_eq!(refused.as_deref(), field, "{before} changed by {change}");
    }
}

#[tokio::test]
async fn what_cannot_be_changed_in_a_topic_is_refused_by_name() {
    let Some(client) = client().await else { return };
    let partitions = |n: u32| json!({ "partitions": n });
    for (before, change, field) in [
        (
            copies(3),
            json!({ "replication": null }),
            Some("spec.replication"),
        ),
        (partitions(4), partitions(3), Some("spec.partitions")),
        (
            json!({ "name": "Orders" }),
            json!({ "name": "orders" }),
            Some("spec.name"),
        ),
        (partitions(4), partitions(8), None),
    ] {
        let refused = refused(&client, "Topic", &before, &change).await;
        assert_eq!(refused.as_deref(), field, "{before} changed by {change}");
    }
}

#[tokio::test]
async fn a_wrong_cluster_ref_is_put_right_until_a_cluster_was_found() {
    let Some(client) = client().await else { return };
    let on = |name: &str| json!({ "clusterRef": { "name": name } });
    let none = json!({ "clusterRef": null });
    let sought = json!({ "cluster": "unknown" });
    let found = json!({ "cluster": "a" });
    let left = json!({ "cluster": "unknown", "appliedGeneration": 1 });
    let fixed = Some("spec.clusterRef");
    for kind in ["Queue", "Topic"] {
        for (before, status, change, field) in [
            (on("a"), &sought, on("b"), None),
            (on("a"), &sought, none.clone(), None),
            (json!({}), &sought, on("a"), None),
            (on("a"), &found, on("b"), fixed),
            (on("a"), &found, none.clone(), fixed),
            (json!({}), &found, on("a"), fixed),
            (on("a"), &left, on("b"), fixed),
        ] {
            let refused = refused_then(&client, kind, &before, status, &change).await;
            assert_eq!(refused.as_deref(), field, "{status}: {before} to {change}");
        }
    }
}

#[tokio::test]
async fn a_size_is_lowered_to_what_the_smallest_disk_has_and_no_further() {
    let Some(client) = client().await else { return };
    let size = |size: &str| json!({ "storage": { "size": size } });
    let disk = |pod: &str, size: &str| json!({ "pod": pod, "ready": true, "diskSize": size });
    let disks = json!({ "nodes": [disk("a-0", "20Gi"), disk("a-1", "10Gi")] });
    let fixed = Some("spec.storage.size");
    for (status, to, field) in [
        (&disks, "10Gi", None),
        (&disks, "15Gi", None),
        (&disks, "9Gi", fixed),
        (&json!({}), "5Gi", None),
    ] {
        let (before, change) = (size("20Gi"), size(to));
        let refused = refused_then(&client, "BrokerCluster", &before, status, &change).await;
        assert_eq!(refused.as_deref(), field, "{status}: to {to}");
    }
}

#[tokio::test]
async fn what_cannot_be_changed_in_a_cluster_is_refused_by_name() {
    let Some(client) = client().await else { return };
    let size = |size: &str| json!({ "storage": { "size": size } });
    let class = |class: &str| json!({ "storage": { "storageClassName": class } });
    let no_class = json!({ "storage": { "storageClassName": null } });
    let fixed_class = Some("spec.storage.storageClassName");
    let shards = |shards: u32| json!({ "config": { "shards": shards } });
    let balancer =
        |it: &str| json!({ "service": { "type": "LoadBalancer", "loadBalancerClass": it } });
    let copies = json!({ "config": { "replication": 1 } });
    for (before, change, field) in [
        (size("10Gi"), size("20Gi"), None),
        (json!({}), size("20Gi"), None),
        (size("1Gi"), size("1024Mi"), None),
        (class("a"), class("b"), None),
        (class("a"), no_class, fixed_class),
        (json!({}), class("a"), None),
        (shards(8), shards(4), Some("spec.config.shards")),
        (shards(4), shards(8), None),
        (json!({}), shards(24), None),
        (
            copies.clone(),
            json!({ "config": { "replication": 3 } }),
            None,
        ),
        (json!({}), balancer("a/a"), None),
        (
            balancer("a/a"),
            balancer("a/b"),
            Some("spec.service.loadBalancerClass"),
        ),
        (json!({}), copies, Some("spec.config.replication")),
        (json!({}), json!({ "replicas": 3 }), None),
        (json!({}), json!({ "replicas": 10 }), Some("spec.replicas")),
    ] {
        let refused = refused(&client, "BrokerCluster", &before, &change).await;
        assert_eq!(refused.as_deref(), field, "{before} changed by {change}");
    }
}

#[tokio::test]
async fn a_cluster_is_scaled_within_its_bounds() {
    let Some(client) = client().await else { return };
    let api = api(&client, "BrokerCluster", "brokerclusters");
    let name = create(&client, "BrokerCluster", &json!({})).await;
    let scale = |replicas: i32| Patch::Merge(json!({ "spec": { "replicas": replicas } }));
    let parameters = PatchParams::default();
    let to_three = api.patch_scale(&name, &parameters, &scale(3)).await;
    let to_ten = api.patch_scale(&name, &parameters, &scale(10)).await;
    let is = api.get_scale(&name).await;
    api.delete(&name, &DeleteParams::default()).await.unwrap();
    to_three.unwrap();
    let error = to_ten.unwrap_err().to_string();
    assert!(error.contains("spec.replicas"), "{error}");
    assert_eq!(is.unwrap().spec.unwrap().replicas, Some(3));
}

/// Creates a resource, changes it, and deletes it. Returns the field for which the change was
/// refused; `None` if it was accepted.
async fn refused(client: &Client, kind: &str, before: &Value, change: &Value) -> Option<String> {
    refused_then(client, kind, before, &json!({}), change).await
}

/// Like `refused`, for a resource that has this status when it is changed.
async fn refused_then(
    client: &Client,
    kind: &str,
    before: &Value,
    status: &Value,
    change: &Value,
) -> Option<String> {
    let api = api(client, kind, &plural(kind));
    let name = create(client, kind, before).await;
    let status = Patch::Merge(json!({ "status": status }));
    let parameters = PatchParams::default();
    let reported = api.patch_status(&name, &parameters, &status).await;
    reported.expect("a status");
    let patch = json!({ "spec": change });
    let patched = api
        .patch(&name, &PatchParams::default(), &Patch::Merge(&patch))
        .await;
    api.delete(&name, &DeleteParams::default())
        .await
        .expect("is deleted");
    match patched {
        Ok(_) => None,
        Err(kube::Error::Api(status)) => {
            let details = status.details.expect("details of a refusal");
            Some(details.causes[0].field.clone())
        }
        Err(error) => panic!("{error}"),
    }
}

async fn create(client: &Client, kind: &str, spec: &Value) -> String {
    let api = api(client, kind, &plural(kind));
    let object = json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": kind,
        "metadata": { "generateName": "updates-" },
        "spec": spec,
    });
    let object: DynamicObject = serde_json::from_value(object).expect("an object");
    let created = api.create(&PostParams::default(), &object).await;
    created.expect("is accepted").metadata.name.expect("a name")
}

fn plural(kind: &str) -> String {
    format!("{}s", kind.to_lowercase())
}
