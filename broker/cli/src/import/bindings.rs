//! Adds each binding to the resource of its destination.

use serde_json::{Value, json};

use super::definitions::ExportedBinding;
use super::findings::Findings;
use super::resources::{NO_RESOURCE, ResourceKey, Resources};

pub(super) fn add(
    binding: &ExportedBinding,
    resources: &mut Resources<'_>,
    findings: &mut Findings,
) {
    let (vhost, source, key) = (&binding.vhost, &binding.source, &binding.routing_key);
    let (noun, name) = (&binding.destination_type, &binding.destination);
    let subject =
        format!("binding of {noun} {name:?} to {source:?} with key {key:?} in vhost {vhost:?}");
    let destination = match &**noun {
        "queue" => ResourceKey::queue(vhost, name),
        "exchange" => ResourceKey::exchange(vhost, name),
        _ => return findings.lose(&subject, "the type of its destination is not known"),
    };
    let ends = [&destination, &ResourceKey::exchange(vhost, source)];
    if source.is_empty() || ends.iter().any(|it| resources.is_left_to_clients(it)) {
        return;
    }
    let Some(kind) = resources.exchange_type(vhost, source) else {
        return findings.lose(&subject, format!("its source {NO_RESOURCE}"));
    };
    match entry(binding, kind) {
        Ok(entry) => resources.bind(&destination, entry, subject, findings),
        Err(why) => findings.lose(&subject, format!("{why}; a client can make the binding")),
    }
}

/// An item of `spec.bindings`. `kind` is the `type` of the source.
fn entry(binding: &ExportedBinding, kind: &str) -> Result<Value, String> {
    let mut entry = json!({"topic": {"name": binding.source}});
    match kind {
        "Fanout" => {}
        "Headers" => {
            let matching = binding.arguments.get("x-match");
            let matching = matching.map_or(Some("all"), Value::as_str);
            let (is_any, with_x) = match matching {
                Some("all") => (false, false),
                Some("any") => (true, false),
                Some("all-with-x") => (false, true),
                Some("any-with-x") => (true, true),
                _ => return Err("x-match is not known".to_owned()),
            };
            let counts = |name: &str| name != "x-match" && (with_x || !name.starts_with("x-"));
            let arguments = binding.arguments.iter().filter(|it| counts(it.0));
            let headers = arguments.map(|(name, value)| header(name, value));
            let mut headers = headers.collect::<Result<Vec<Value>, _>>()?;
            if is_any && headers.is_empty() {
                return Err("x-match any without a header matches nothing".to_owned());
            }
            headers.sort_by_cached_key(Value::to_string);
            entry["headers"] = headers.into();
            entry["match"] = if is_any { "Any" } else { "All" }.into();
        }
        _ => entry["subject"] = binding.routing_key.clone().into(),
    }
    Ok(entry)
}

fn header(name: &str, value: &Value) -> Result<Value, String> {
    match value {
        Value::Null => Ok(json!({"name": name})),
        Value::String(text) => Ok(json!({"name": name, "value": text})),
        Value::Bool(_) | Value::Number(_) if !value.is_f64() => {
            Ok(json!({"name": name, "value": value.to_string()}))
        }
        _ => Err(format!(
            "the header {name:?} is no text, integer or boolean"
        )),
    }
}
