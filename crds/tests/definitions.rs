//! Tests that the committed definitions are up to date, and that all their texts, lists and maps
//! have limits.

use std::path::Path;

use millrace_crds::{crds, to_yaml};
use serde_json::Value;

#[test]
fn the_committed_definitions_are_those_of_the_types() {
    for crd in crds() {
        let name = format!("{}.yaml", crd.spec.names.plural);
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("yaml")
            .join(&name);
        let committed = std::fs::read_to_string(&path).unwrap_or_default();
        assert_eq!(
            committed,
            to_yaml(&crd).unwrap(),
            "{name} is out of date: cargo xtask generate"
        );
    }
}

#[test]
fn every_text_list_and_map_is_bounded() {
    for (kind, schema) in schemas() {
        each(&schema, &kind, &mut |at, node| {
            let has = |key: &str| node.get(key).is_some();
            let bounded = match node["type"].as_str() {
                Some("string") => has("maxLength") || has("enum") || has("format"),
                Some("array") => has("maxItems"),
                Some("object") if has("additionalProperties") => has("maxProperties"),
                Some("object" | "integer" | "boolean") => true,
                None => node["x-kubernetes-int-or-string"] == true && has("maxLength"),
                Some(other) => panic!("{at}: type {other} is not used elsewhere"),
            };
            assert!(bounded, "{at} has no bound");
        });
    }
}

#[test]
fn every_field_says_what_it_is() {
    for (kind, schema) in schemas() {
        each(&schema["properties"]["spec"], &kind, &mut |at, node| {
            let inner = at.ends_with("[]") || at.ends_with("{}");
            assert!(
                inner || node.get("description").is_some(),
                "{at} has no description"
            );
        });
    }
}

#[test]
fn nothing_is_filled_in_within_a_list() {
    for (kind, schema) in schemas() {
        each(&schema["properties"]["spec"], &kind, &mut |at, node| {
            let is_in_list = at.contains("[]");
            assert!(
                !is_in_list || node.get("default").is_none(),
                "{at} has a default, by which a list differs for ever from what was applied"
            );
        });
    }
}

/// With server-side apply, an object may disappear completely if its manager had left it empty.
#[test]
fn what_may_be_empty_and_has_defaults_inside_is_filled_in_when_it_is_absent() {
    for (kind, schema) in schemas() {
        let required = schema["required"].as_array();
        let has_spec = required.is_some_and(|names| names.contains(&"spec".into()));
        let needs_fields = schema["properties"]["spec"].get("required").is_some();
        assert_eq!(has_spec, needs_fields, "whether {kind} requires a spec");
        each(&schema["properties"]["spec"], &kind, &mut |at, node| {
            let fields = node["properties"].as_object();
            let is_filled = fields
                .into_iter()
                .flatten()
                .any(|(_, field)| field.get("default").is_some());
            let may_be_empty = node.get("required").is_none();
            assert!(
                !is_filled || !may_be_empty || at.contains("[]") || node.get("default").is_some(),
                "{at} has no default"
            );
        });
    }
}

#[test]
fn null_is_never_a_value() {
    for crd in crds() {
        assert!(!to_yaml(&crd).unwrap().contains("nullable"));
    }
}

fn schemas() -> Vec<(String, Value)> {
    let schema = |crd: &Value| crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
    crds()
        .into_iter()
        .map(|crd| {
            (
                crd.spec.names.kind.clone(),
                serde_json::to_value(crd).expect("plain data"),
            )
        })
        .map(|(kind, crd)| (kind, schema(&crd)))
        .collect()
}

fn each(node: &Value, at: &str, visit: &mut dyn FnMut(&str, &Value)) {
    visit(at, node);
    if let Some(items) = node.get("items") {
        each(items, &format!("{at}[]"), visit);
    }
    if let Some(values) = node.get("additionalProperties") {
        each(values, &format!("{at}{{}}"), visit);
    }
    for (name, property) in node["properties"].as_object().into_iter().flatten() {
        each(property, &format!("{at}.{name}"), visit);
    }
}
