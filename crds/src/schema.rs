//! The CustomResourceDefinitions as they are published: derived from the types, with additions that
//! the derive macro does not support, and without keywords that the API server does not know.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use serde::Serialize;
use serde_json::{Value, json};
use thiserror::Error;

use crate::common::{CLUSTER_PATTERN, LABEL_PATTERN};
use crate::{BrokerBackup, BrokerCluster, ClusterLink, Queue, Topic};

/// Upper bound for the name of a BrokerCluster: pods, claims and Secrets append up to 11 characters
/// to it, and some of these names are values of labels, which have at most 63 characters.
const CLUSTER_NAME_MAX: u32 = 52;
/// Upper bound for the name of a Queue or Topic: the length of a DNS label.
const NAME_MAX: u32 = 63;
/// Upper bound for the name of a BrokerBackup or ClusterLink, which brokers know with a prefix.
const BACKUP_NAME_MAX: u32 = 50;
/// Formats that the API server knows. The derive macro also writes formats for Rust's number types.
const FORMATS: [&str; 3] = ["int32", "int64", "date-time"];

/// A value cannot be written as YAML.
#[derive(Debug, Error)]
#[error("cannot write YAML")]
pub struct WriteError(#[from] serde_saphyr::ser::Error);

/// The definitions of all resources. BrokerCluster, Queue and Topic come first, in this order.
#[must_use]
pub fn crds() -> Vec<CustomResourceDefinition> {
    vec![
        published(BrokerCluster::crd(), CLUSTER_NAME_MAX, CLUSTER_PATTERN),
        published(Queue::crd(), NAME_MAX, LABEL_PATTERN),
        published(Topic::crd(), NAME_MAX, LABEL_PATTERN),
        published(BrokerBackup::crd(), BACKUP_NAME_MAX, LABEL_PATTERN),
        published(ClusterLink::crd(), BACKUP_NAME_MAX, LABEL_PATTERN),
        published(crate::QueuePolicy::crd(), NAME_MAX, LABEL_PATTERN),
    ]
}

/// Writes a definition or resource as a YAML document.
///
/// # Errors
/// When it cannot be serialised.
pub fn to_yaml(value: &impl Serialize) -> Result<String, WriteError> {
    Ok(serde_saphyr::to_string(value)?)
}

fn published(
    mut crd: CustomResourceDefinition,
    name_max: u32,
    name_pattern: &str,
) -> CustomResourceDefinition {
    for version in &mut crd.spec.versions {
        let Some(schema) = version
            .schema
            .as_mut()
            .and_then(|s| s.open_api_v3_schema.as_mut())
        else {
            continue;
        };
        let mut value = serde_json::to_value(&*schema).expect("a schema is plain data");
        tidy(&mut value);
        root(&mut value, name_max, name_pattern);
        *schema = serde_json::from_value(value).expect("it was one before");
    }
    crd
}

/// Adds what belongs only to the top of a schema: bounds for the name, and defaults for spec and
/// status.
fn root(schema: &mut Value, name_max: u32, name_pattern: &str) {
    let properties = &mut schema["properties"];
    properties["metadata"] = json!({
        "type": "object",
        "properties": {
            "name": { "type": "string", "maxLength": name_max, "pattern": name_pattern }
        }
    });
    // With this default, the columns of `kubectl get` have values before the operator has seen the
    // resource.
    properties["status"]["default"] = json!({});
    lists_without_defaults(&mut properties["spec"]);
    // A spec with required fields is never empty, and is required itself.
    if properties["spec"].get("required").is_some() {
        return;
    }
    // Server-side apply removes fields that their manager no longer sets. The manager of an empty
    // `spec` owns no field in it, so its next apply may remove `spec` itself. Without this default,
    // the API server would then refuse every apply, because a required field is missing.
    properties["spec"]["default"] = json!({});
    // No other field is required. An empty list must be left out: the API server drops it, and
    // tools that compare definitions would add it again and again.
    if let Value::Object(fields) = schema {
        fields.remove("required");
    }
}

/// Removes the defaults from the items of lists. GitOps tools and `kubectl apply` compare a whole
/// list with the one in the manifest; with defaults that the API server filled in, the two would
/// always differ. The types fill in these defaults when they are deserialised.
fn lists_without_defaults(schema: &mut Value) {
    if let Some(items) = schema.get_mut("items") {
        without_defaults(items);
    }
    inner(schema).into_iter().for_each(lists_without_defaults);
}

fn without_defaults(schema: &mut Value) {
    if let Value::Object(fields) = schema {
        fields.remove("default");
    }
    inner(schema).into_iter().for_each(without_defaults);
}

/// Removes `null` as an allowed value, and formats that the API server does not know, from a schema
/// and all schemas nested in it.
fn tidy(schema: &mut Value) {
    let Value::Object(fields) = schema else {
        return;
    };
    fields.remove("nullable");
    if let Some(format) = fields.get("format").and_then(Value::as_str)
        && !FORMATS.contains(&format)
    {
        fields.remove("format");
    }
    inner(schema).into_iter().for_each(tidy);
}

/// The schemas directly below a schema: of list items, of map values, and of fields.
fn inner(schema: &mut Value) -> Vec<&mut Value> {
    let mut inner = Vec::new();
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), value) {
            ("items" | "additionalProperties", schema) => inner.push(schema),
            ("properties", Value::Object(fields)) => {
                inner.extend(fields.iter_mut().map(|(_, field)| field));
            }
            _ => {}
        }
    }
    inner
}
