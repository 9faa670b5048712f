//! Kubernetes objects of any kind, as JSON: what the operator applies, and how it compares that
//! with the existing object.
//!
//! Promises: [`Object::is_in`] is true exactly when applying the object would change no field that
//! the operator sets. Fields that other writers set, or that the API server filled in, are ignored.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::ApiResource;
use millrace_crds::Quantity;
use serde::Serialize;
use serde_json::Value;

use super::desired::Desired;
use crate::{hash, labels};

/// Kinds of the objects that the operator applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Identity of the broker pods (`v1`).
    ServiceAccount,
    /// Settings of the brokers (`v1`).
    ConfigMap,
    /// Access for clients, and DNS names for the pods (`v1`).
    Service,
    /// Limit for voluntary evictions of broker pods (`policy/v1`).
    PodDisruptionBudget,
    /// Limits for connections to the broker pods (`networking.k8s.io/v1`).
    NetworkPolicy,
    /// The broker pods (`apps/v1`).
    StatefulSet,
}

impl Kind {
    /// Group, version and plural, for requests with kube's dynamic API.
    #[must_use]
    pub fn api_resource(self) -> ApiResource {
        match self {
            Self::ServiceAccount => ApiResource::erase::<ServiceAccount>(&()),
            Self::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::PodDisruptionBudget => ApiResource::erase::<PodDisruptionBudget>(&()),
            Self::NetworkPolicy => ApiResource::erase::<NetworkPolicy>(&()),
            Self::StatefulSet => ApiResource::erase::<StatefulSet>(&()),
        }
    }

    /// The value of `kind` in manifests.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ServiceAccount => "ServiceAccount",
            Self::ConfigMap => "ConfigMap",
            Self::Service => "Service",
            Self::PodDisruptionBudget => "PodDisruptionBudget",
            Self::NetworkPolicy => "NetworkPolicy",
            Self::StatefulSet => "StatefulSet",
        }
    }
}

/// An object to be applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// Kind, which selects the API.
    pub kind: Kind,
    /// Value of `metadata.name`.
    pub name: String,
    /// The complete object, with its own hash as an annotation.
    pub body: Value,
}

impl Object {
    /// Serialises an object and adds its hash.
    ///
    /// # Panics
    /// When the object has no name; builders always set one.
    #[must_use]
    pub fn new<T: Serialize>(kind: Kind, object: &T) -> Self {
        let mut body = serde_json::to_value(object).expect("Kubernetes types are written as JSON");
        let hash = hash::of_json(&body);
        let name = body["metadata"]["name"].as_str();
        let name = name.expect("builders name their objects").to_owned();
        body["metadata"]["annotations"][labels::APPLIED_HASH] = Value::String(hash);
        Self { kind, name, body }
    }

    /// Whether `observed` has every field that this object sets. The hash annotation also reveals a
    /// field that an earlier version of the object set and this one does not.
    #[must_use]
    pub fn is_in(&self, observed: &Value) -> bool {
        contains(observed, &self.body)
    }

    /// Kind and name, for messages.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} {}", self.kind.name(), self.name)
    }

    /// A hash of this object together with what `stored` has in its fields. While that stays as it
    /// was after an apply, another apply would change nothing, whatever admission does.
    #[must_use]
    pub fn receipt(&self, stored: &Value) -> String {
        let mut fields = restricted(stored, &self.body);
        fields.sort_all_objects();
        hash::of_json(&(&self.body, fields))
    }

    /// The first field that the operator depends on and that `stored` does not have as sent, with
    /// its value there.
    #[must_use]
    pub fn broken_field(&self, stored: &Value) -> Option<String> {
        let pointer = |map: &str, key: &str| format!("{map}/{}", key.replace('/', "~1"));
        let mut essential = vec![
            "/metadata/ownerReferences".to_owned(),
            pointer("/metadata/labels", labels::CLUSTER),
        ];
        let data = self.body["data"].as_object().into_iter().flatten();
        essential.extend(data.map(|(key, _)| pointer("/data", key)));
        if self.kind == Kind::StatefulSet {
            let of_pods = "/spec/template/metadata/annotations";
            let of_claims = "/spec/volumeClaimTemplates/0/metadata/annotations";
            essential.extend(ESSENTIAL_IN_SET.map(|it| format!("/spec/{it}")));
            essential.push(pointer(of_pods, labels::TEMPLATE_HASH));
            essential.push(pointer(of_pods, labels::RESTORE_HASH));
            essential.push(pointer(of_claims, labels::CLUSTER_ID));
        }
        essential.iter().find_map(|path| {
            let there = stored.pointer(path).unwrap_or(&Value::Null);
            let name = || path[1..].replace('/', ".").replace("~1", "/");
            let is_kept = contains(there, self.body.pointer(path)?);
            (!is_kept).then(|| format!("{} to {:.100}", name(), there.to_string()))
        })
    }

    /// Whether Kubernetes allows changing `observed` into this object: a StatefulSet's claim
    /// templates cannot be changed.
    #[must_use]
    pub fn can_replace(&self, observed: &Value) -> bool {
        const FIXED: &str = "/spec/volumeClaimTemplates";
        let there = observed.pointer(FIXED).unwrap_or(&Value::Null);
        let wanted = self.body.pointer(FIXED);
        // Only the hash reveals a label or annotation that was removed.
        let hash = |it: &Value| it[0]["metadata"]["annotations"][labels::METADATA_HASH].clone();
        wanted.is_none_or(|wanted| contains(there, wanted) && hash(there) == hash(wanted))
    }

    /// Paths of the first fields in which `observed` differs, for messages.
    #[must_use]
    pub fn differences(&self, observed: &Value) -> Vec<String> {
        /// Upper bound of the paths in a message. Users can compare the objects to find the others.
        const TOLD_MAX: usize = 4;
        let mut paths = Vec::new();
        differences(observed, &self.body, String::new(), &mut paths);
        paths.truncate(TOLD_MAX);
        paths
    }
}

/// Fields of a StatefulSet's spec that decide when brokers stop, how they find each other, and
/// which disks they get and keep.
const ESSENTIAL_IN_SET: [&str; 8] = [
    "replicas",
    "updateStrategy",
    "podManagementPolicy",
    "selector",
    "serviceName",
    "persistentVolumeClaimRetentionPolicy",
    "volumeClaimTemplates/0/metadata/name",
    "volumeClaimTemplates/0/spec/storageClassName",
];

/// `stored` without the keys that `sent` does not have. Lists stay whole.
fn restricted(stored: &Value, sent: &Value) -> Value {
    let Value::Object(sent) = sent else {
        return stored.clone();
    };
    let field = |(key, sent): (&String, &Value)| (key.clone(), restricted(&stored[key], sent));
    Value::Object(sent.iter().map(field).collect())
}

/// Annotations that are not reported as differences, because they change only together with other
/// fields.
const HASHES: [&str; 2] = [labels::APPLIED_HASH, labels::TEMPLATE_HASH];

fn differences(observed: &Value, wanted: &Value, path: String, paths: &mut Vec<String>) {
    if contains(observed, wanted) {
        return;
    }
    let at = |key: &dyn std::fmt::Display| match path.as_str() {
        "" => key.to_string(),
        path => format!("{path}.{key}"),
    };
    match (observed, wanted) {
        (Value::Object(observed), Value::Object(wanted)) => {
            let named = wanted
                .iter()
                .filter(|(key, _)| !HASHES.contains(&key.as_str()));
            for (key, wanted) in named {
                let observed = observed.get(key).unwrap_or(&Value::Null);
                differences(observed, wanted, at(key), paths);
            }
        }
        (Value::Array(observed), Value::Array(wanted)) if observed.len() == wanted.len() => {
            for (index, (observed, wanted)) in observed.iter().zip(wanted).enumerate() {
                differences(observed, wanted, at(&index), paths);
            }
        }
        _ => paths.push(path),
    }
}

/// The owner of an existing object whose name the cluster needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// This cluster. Also an object without an owner that has the cluster's label.
    Us,
    /// A deleted cluster of the same name; or the object itself is being deleted. It will be gone
    /// soon.
    Leaving,
    /// Another controller or a user: the operator must not touch the object.
    Other,
}

/// Decides who owns an existing object, by its owner reference and label.
#[must_use]
pub fn holder(observed: &Value, cluster_name: &str, owner_uid: &str) -> Holder {
    let meta = &observed["metadata"];
    if meta["deletionTimestamp"].is_string() {
        return Holder::Leaving;
    }
    let owners = meta["ownerReferences"].as_array();
    let controller = owners
        .into_iter()
        .flatten()
        .find(|owner| owner["controller"] == Value::Bool(true));
    match controller {
        Some(owner) if owner["uid"] == owner_uid => Holder::Us,
        Some(owner) if owner["kind"] == "BrokerCluster" && owner["name"] == cluster_name => {
            Holder::Leaving
        }
        Some(_) => Holder::Other,
        None if meta["labels"][labels::CLUSTER] == cluster_name => Holder::Us,
        None => Holder::Other,
    }
}

/// The name of a Secret that is the cluster's own and lacks a label of the spec. Secrets are
/// created once and never applied, so they get later labels by a patch.
pub(super) fn unlabelled(secret: &Secret, desired: &Desired) -> Option<String> {
    let meta = serde_json::json!({ "metadata": secret.metadata });
    let is_ours = holder(&meta, &desired.key.name, &desired.owner.uid) == Holder::Us;
    let name = secret.metadata.name.clone();
    name.filter(|_| is_ours && !labels::has_all(&secret.metadata, &desired.labels))
}

/// Whether `observed` contains all of `wanted`. In lists, each wanted item must match an observed
/// one, in the same order; additional observed items are ignored. Empty values equal absent ones,
/// because the API server drops them.
fn contains(observed: &Value, wanted: &Value) -> bool {
    match (observed, wanted) {
        (Value::Object(observed), Value::Object(wanted)) => wanted
            .iter()
            .all(|(key, wanted)| contains(observed.get(key).unwrap_or(&Value::Null), wanted)),
        (Value::Array(observed), Value::Array(wanted)) => {
            let mut rest = observed.iter();
            wanted
                .iter()
                .all(|wanted| rest.any(|observed| contains(observed, wanted)))
        }
        (Value::Null, Value::Object(wanted)) => {
            wanted.values().all(|wanted| contains(&Value::Null, wanted))
        }
        (Value::Null, Value::Array(wanted)) => wanted.is_empty(),
        (Value::Null, Value::String(wanted)) => wanted.is_empty(),
        (Value::String(observed), Value::String(wanted)) => {
            observed == wanted || is_same_amount(observed, wanted)
        }
        (observed, wanted) => observed == wanted,
    }
}

/// Whether both texts are the same Kubernetes quantity, as `1000m` and `1`.
fn is_same_amount(left: &str, right: &str) -> bool {
    Quantity::parse(left).is_some_and(|left| Quantity::parse(right) == Some(left))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn service() -> Object {
        let body = json!({
            "metadata": { "name": "orders" },
            "spec": { "ports": [{ "name": "grpc", "port": 7070 }], "selector": { "a": "b" } },
        });
        Object::new(Kind::Service, &body)
    }

    #[test]
    fn fields_of_others_and_defaults_do_not_count_as_a_difference() {
        let wanted = service();
        let mut observed = wanted.body.clone();
        observed["spec"]["clusterIP"] = json!("10.0.0.1");
        observed["spec"]["ports"] = json!([
            { "name": "theirs", "port": 1 },
            { "name": "grpc", "port": 7070, "protocol": "TCP" },
        ]);
        observed["metadata"]["labels"] = json!({ "their": "label" });

        assert!(wanted.is_in(&observed));
    }

    #[test]
    fn a_changed_field_a_missing_item_and_an_older_version_are_differences() {
        let wanted = service();
        for (path, value) in [
            ("/spec/selector/a", json!("c")),
            ("/spec/ports", json!([])),
            (
                "/metadata/annotations",
                json!({ labels::APPLIED_HASH: "older" }),
            ),
        ] {
            let mut observed = wanted.body.clone();
            *observed.pointer_mut(path).unwrap() = value;

            assert!(!wanted.is_in(&observed), "{path} went unnoticed");
        }
    }

    #[test]
    fn a_receipt_ends_when_either_side_changes_a_field_of_ours() {
        let wanted = service();
        let mut stored = wanted.body.clone();
        stored["spec"]["selector"]["a"] = json!("mutated");
        let receipt = wanted.receipt(&stored);

        stored["status"] = json!({ "loadBalancer": {} });
        assert_eq!(wanted.receipt(&stored), receipt);
        let mut newer = wanted.clone();
        newer.body["spec"]["selector"]["a"] = json!("c");
        assert_ne!(newer.receipt(&stored), receipt);
        stored["spec"]["ports"][0]["port"] = json!(1);
        assert_ne!(wanted.receipt(&stored), receipt);
    }

    #[test]
    fn what_the_api_server_drops_or_rewrites_is_no_difference() {
        for (wanted, observed) in [
            (
                json!({ "emptyDir": {}, "list": [], "value": "" }),
                json!({}),
            ),
            (json!({ "cpu": "1000m" }), json!({ "cpu": "1" })),
            (json!({ "memory": "1024Mi" }), json!({ "memory": "1Gi" })),
        ] {
            assert!(
                contains(&observed, &wanted),
                "{wanted} is not in {observed}"
            );
        }
    }

    #[test]
    fn an_object_of_somebody_else_is_not_ours() {
        let owner = |kind: &str, name: &str, uid: &str| {
            json!({ "metadata": { "ownerReferences": [
                { "controller": true, "kind": kind, "name": name, "uid": uid },
            ] } })
        };
        let labelled = json!({ "metadata": { "labels": { labels::CLUSTER: "orders" } } });
        let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
        for (observed, expected) in [
            (owner("BrokerCluster", "orders", "u1"), Holder::Us),
            (owner("BrokerCluster", "orders", "u0"), Holder::Leaving),
            (owner("BrokerCluster", "others", "u2"), Holder::Other),
            (owner("Deployment", "orders", "u3"), Holder::Other),
            (labelled, Holder::Us),
            (json!({ "metadata": {} }), Holder::Other),
            (deleted, Holder::Leaving),
        ] {
            assert_eq!(holder(&observed, "orders", "u1"), expected, "{observed}");
        }
    }
}
