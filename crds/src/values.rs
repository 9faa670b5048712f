//! Derives a JSON schema for Helm values that contain specs of our resources from the published
//! definitions. With it, Helm refuses values that the API server would refuse.

use serde_json::{Map, Value, json};

use crate::schema::crds;

/// Schema of the values of `charts/millrace-cluster`.
#[must_use]
pub fn values_schema() -> Value {
    let kinds = ["BrokerCluster", "Queue", "Topic", "BrokerBackup"];
    let [cluster, queue, topic, mut backup] = kinds.map(spec);
    // The chart names the cluster.
    backup["required"] = json!(["to"]);
    let mut link = spec("ClusterLink");
    link["required"] = json!(["source"]);
    let strings = json!({ "type": "object", "additionalProperties": { "type": "string" } });
    let named = |reference: &str| {
        json!({
            "type": "object",
            "propertyNames": { "pattern": crate::common::LABEL_PATTERN, "maxLength": 63 },
            "additionalProperties": { "$ref": reference },
        })
    };
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Values of the millrace-cluster chart",
        "type": "object",
        "additionalProperties": false,
        "definitions": {
            "queue": queue, "topic": topic, "backup": backup, "link": link,
            "queuePolicy": spec("QueuePolicy"),
        },
        "properties": {
            "global": { "type": "object" },
            // Helm hands a subchart the value of its `condition`.
            "enabled": { "type": "boolean" },
            "name": { "type": "string", "maxLength": 52 },
            "create": { "type": "boolean" },
            "cluster": cluster,
            "topics": named("#/definitions/topic"),
            "queues": named("#/definitions/queue"),
            "queuePolicies": named("#/definitions/queuePolicy"),
            "backups": named("#/definitions/backup"),
            "links": named("#/definitions/link"),
            "commonLabels": strings,
            "commonAnnotations": strings,
        },
    })
}

/// Schema for the `spec` of a kind.
fn spec(kind: &str) -> Value {
    let crd = crds().into_iter().find(|crd| crd.spec.names.kind == kind);
    let crd = crd.expect("it is one of ours");
    let schema = crd.spec.versions[0].schema.as_ref();
    let schema = serde_json::to_value(schema).expect("a schema is plain data");
    plain(&schema["openAPIV3Schema"]["properties"]["spec"])
}

/// Converts a schema of Kubernetes to plain JSON Schema. Fields that it does not name are refused,
/// and `null` is allowed as an absent value.
fn plain(schema: &Value) -> Value {
    /// Keywords of our definitions that have the same meaning in JSON Schema.
    const SAME: [&str; 11] = [
        "description",
        "enum",
        "maxItems",
        "maxLength",
        "maxProperties",
        "maximum",
        "minItems",
        "minLength",
        "minimum",
        "pattern",
        "required",
    ];
    let mut result = Map::new();
    for keyword in SAME {
        if let Some(value) = schema.get(keyword) {
            result.insert(keyword.to_owned(), value.clone());
        }
    }
    // Sizes are left to the API server, like those that have a rule.
    if schema.get("x-kubernetes-int-or-string").is_some() {
        result.retain(|keyword, _| keyword != "pattern" && keyword != "minimum");
    }
    if let Some(Value::Array(options)) = result.get_mut("enum") {
        options.push(Value::Null);
    }
    let types = match schema["type"].as_str() {
        Some(type_) => json!([type_, "null"]),
        None => json!(["integer", "string", "null"]),
    };
    result.insert("type".to_owned(), types);
    if let Some(items) = schema.get("items") {
        result.insert("items".to_owned(), plain(items));
    }
    if let Some(Value::Object(properties)) = schema.get("properties") {
        let properties = properties.iter();
        let properties: Map<String, Value> = properties
            .map(|(name, property)| (name.clone(), plain(property)))
            .collect();
        result.insert("properties".to_owned(), properties.into());
        result.insert("additionalProperties".to_owned(), json!(false));
    } else if let Some(values) = schema.get("additionalProperties") {
        result.insert("additionalProperties".to_owned(), plain(values));
    }
    result.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_of_a_spec_is_known_and_another_one_is_not() {
        let schema = values_schema();
        let cluster = &schema["properties"]["cluster"];

        assert_eq!(cluster["additionalProperties"], false);
        let replicas = &cluster["properties"]["replicas"];
        assert_eq!(replicas["type"], json!(["integer", "null"]));
        assert_eq!(replicas["maximum"].as_f64(), Some(9.0));
        let size = &cluster["properties"]["storage"]["properties"]["size"];
        assert_eq!(size["type"], json!(["integer", "string", "null"]));
        assert!(schema["definitions"]["queue"]["properties"]["delivery"].is_object());
    }
}
