//! Writes a declaration as the YAML of a resource, without the fields that have their defaults.

use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Address;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::schema::WriteError;
use crate::{QueueSpec, TopicSpec, to_yaml};

/// Start and factor of the hash FNV-1a, which is the same in every version.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The resource that declares this queue or topic, with the bindings that clients have added to a
/// queue.
///
/// # Errors
/// When it cannot be serialised.
pub fn resource_yaml(
    address: &Address,
    declared: &Spec,
    client_bindings: &[v1::Binding],
) -> Result<String, WriteError> {
    to_yaml(&resource_json(address, declared, client_bindings))
}

/// The same resource as [`resource_yaml`] writes, as JSON.
#[must_use]
pub fn resource_json(address: &Address, declared: &Spec, client_bindings: &[v1::Binding]) -> Value {
    let name = (!address.has_plain_name()).then(|| address.name().to_owned());
    let resource_name = match &name {
        Some(name) => label(name),
        None => address.name().to_owned(),
    };
    let (kind, spec) = match declared {
        Spec::Queue(wire) => {
            let mut wire: v1::QueueSpec = wire.clone();
            wire.bindings.extend_from_slice(client_bindings);
            let spec = super::queue_at(&address.to_string(), &wire);
            ("Queue", set_fields(&QueueSpec { name, ..spec }))
        }
        Spec::Topic(wire) => {
            let spec = super::topic(wire);
            ("Topic", set_fields(&TopicSpec { name, ..spec }))
        }
    };
    json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": kind,
        "metadata": {"name": resource_name, "namespace": address.namespace()},
        "spec": spec,
    })
}

/// A name for the resource of a queue or topic whose own name Kubernetes does not take: what is
/// left of that name, and a number that tells apart those of which the same is left.
fn label(name: &str) -> String {
    /// Longest part that is taken from the name, so that the number fits into a DNS label.
    const KEPT_MAX: usize = 46;
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let lower = name.to_lowercase();
    let words = lower.split(|c| !plain(c)).filter(|word| !word.is_empty());
    let mut kept = words.collect::<Vec<_>>().join("-");
    kept.truncate(KEPT_MAX);
    let hash = name.bytes().fold(FNV_OFFSET, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)
    });
    let kept = kept.trim_end_matches('-');
    let dash = if kept.is_empty() { "" } else { "-" };
    format!("{kept}{dash}{hash:016x}")
}

/// The fields of a spec that differ from their defaults.
fn set_fields<T: Serialize + DeserializeOwned>(spec: &T) -> Value {
    let empty: Result<T, _> = serde_json::from_value(json!({}));
    let defaults = empty.map_or(Value::Null, |empty| json!(empty));
    difference(json!(spec), &defaults).unwrap_or_else(|| json!({}))
}

/// What is left of a value without the parts that equal the defaults; `None` if that is nothing.
fn difference(value: Value, defaults: &Value) -> Option<Value> {
    if value == *defaults {
        return None;
    }
    let Value::Object(fields) = value else {
        return Some(value);
    };
    let fields = fields.into_iter().filter_map(|(name, value)| {
        let value = difference(value, defaults.get(&name).unwrap_or(&Value::Null))?;
        Some((name, value))
    });
    Some(Value::Object(fields.collect()))
}
