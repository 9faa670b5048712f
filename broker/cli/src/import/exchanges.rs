//! Turns an exchange into a Topic with `storage: None`.

use serde_json::json;

use super::definitions::{ExportedObject, named};
use super::findings::Findings;
use super::resources::{MESSAGE_SIZE, ResourceKey, Resources};
use super::settings::ObjectSettings;

const DELAYED: &str = "x-delayed-message";

pub(super) fn add(
    exchange: &ExportedObject,
    resources: &mut Resources<'_>,
    findings: &mut Findings,
) {
    let key = ResourceKey::exchange(&exchange.vhost, &exchange.name);
    if exchange.name.is_empty() || exchange.name.starts_with("amq.") {
        return;
    }
    let subject = named("exchange", &exchange.name, &exchange.vhost);
    if exchange.auto_delete || !exchange.durable {
        findings.note(&subject, "is temporary, and left to its clients");
        resources.leave_to_clients(key);
        return;
    }
    let mut settings = ObjectSettings::new(subject, &exchange.arguments, findings);
    let mut routing = exchange.kind.clone().unwrap_or_default();
    let is_delayed = routing == DELAYED;
    if is_delayed {
        routing = settings.text("delayed-type").unwrap_or(routing);
    }
    let kind = match &*routing {
        "direct" => "Direct",
        "fanout" => "Fanout",
        "topic" => "Topic",
        "headers" => "Headers",
        "x-consistent-hash" => "ConsistentHash",
        other => return settings.lose(&format!("there is no exchange of type {other:?}")),
    };
    let mut spec = json!({"storage": "None", "type": kind, "takesPolicies": true});
    if let Some(name) = settings.text("alternate-exchange") {
        spec["alternateRef"] = json!({"name": name});
    }
    for (field, is_set) in [("internal", exchange.internal), ("delayed", is_delayed)] {
        if is_set {
            spec[field] = true.into();
        }
    }
    spec["limits"] = json!({"maxMessageBytes": MESSAGE_SIZE});
    settings.finish();
    resources.add(key, spec, findings);
}
