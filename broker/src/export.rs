//! `millrace export`: prints the queues and topics that clients have declared as YAML. A resource
//! or topology file with this YAML adopts them with their messages.

use millrace_crds::{DEFAULT_NAMESPACE, QueueSpec, TopicSpec, to_yaml};
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{self, DeclaredBy, Summary};
use millrace_types::Address;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::describe::spec;
use crate::exit::Failure;
use crate::{output, tell};

/// Start and factor of the hash FNV-1a, which is the same in every version.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Options of `millrace export`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace to export
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// Export all namespaces; --namespace has no effect then
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

/// Runs `millrace export`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let client = args.connection.client()?;
    let namespace = match args.all_namespaces {
        true => "",
        false => args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE),
    };
    let items = client.admin().declarations(namespace).await;
    let items = items.map_err(|error| Failure::call("cannot export", client.url(), &error))?;
    let documents = items.iter().filter_map(document);
    let documents = documents.collect::<Result<Vec<String>, Failure>>()?;
    for item in &items {
        if item.declared_by() != DeclaredBy::Client && !item.client_bindings.is_empty() {
            let (address, count) = (&item.address, item.client_bindings.len());
            tell::line(format_args!(
                "{address} has YAML already; clients have added {count} bindings: see `describe`"
            ));
        }
    }
    if documents.is_empty() {
        tell::line("clients have declared no queues and topics here");
        return Ok(());
    }
    output::text(&documents.join("---\n"))
}

/// The YAML of one queue or topic; `None` if a client has not declared it.
fn document(item: &Summary) -> Option<Result<String, Failure>> {
    let declared = item.declared.as_ref()?.spec.as_ref()?;
    let address: Address = item.address.parse().ok()?;
    if item.declared_by() != DeclaredBy::Client {
        return None;
    }
    let name = (!address.has_plain_name()).then(|| address.name().to_owned());
    let resource_name = match &name {
        Some(name) => label(name),
        None => address.name().to_owned(),
    };
    let (kind, spec) = match declared {
        Spec::Queue(wire) => {
            let mut wire: v1::QueueSpec = wire.clone();
            wire.bindings.extend_from_slice(&item.client_bindings);
            let spec = spec::queue_at(&item.address, &wire);
            ("Queue", set_fields(&QueueSpec { name, ..spec }))
        }
        Spec::Topic(wire) => {
            let spec = spec::topic(wire);
            ("Topic", set_fields(&TopicSpec { name, ..spec }))
        }
    };
    let resource = json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": kind,
        "metadata": {"name": resource_name, "namespace": address.namespace()},
        "spec": spec,
    });
    let yaml = to_yaml(&resource);
    Some(yaml.map_err(|error| Failure::failed(format_args!("{address}: {error}"))))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn exported(spec: Spec, by: DeclaredBy) -> Option<String> {
        let kind = match &spec {
            Spec::Queue(_) => "queue",
            Spec::Topic(_) => "topic",
        };
        let address = format!("{kind}/shop/orders");
        let item = Summary {
            address: address.clone(),
            declared_by: by.into(),
            declared: Some(v1::TopologyObject {
                address,
                spec: Some(spec),
                ..v1::TopologyObject::default()
            }),
            client_bindings: vec![v1::Binding {
                topic: "topic/shop/events".to_owned(),
                pattern: "order.#".to_owned(),
                ..v1::Binding::default()
            }],
            ..Summary::default()
        };
        document(&item).map(|text| text.map_err(|error| error.to_string()).unwrap())
    }

    /// The spec of the only object in a text of YAML.
    fn compiled(yaml: &str) -> Spec {
        let mut objects = millrace_crds::load(yaml).unwrap();
        assert_eq!(objects.len(), 1);
        objects.remove(0).spec.unwrap()
    }

    #[test]
    fn exported_yaml_declares_the_same_again() {
        let head = "apiVersion: millrace.dev/v1alpha1\nmetadata: {name: orders, namespace: shop}\n";
        for (kind, spec) in [
            ("Queue", "{}"),
            (
                "Queue",
                "{limits: {maxMessages: 5}, delivery: {ackDeadline: 2m}}",
            ),
            ("Topic", "{partitions: 3, retention: {age: 48h}}"),
        ] {
            let mut declared = compiled(&format!("{head}kind: {kind}\nspec: {spec}\n"));
            let yaml = exported(declared.clone(), DeclaredBy::Client).unwrap();
            assert!(!yaml.contains("dedup"), "a default is exported: {yaml}");
            if let Spec::Queue(queue) = &mut declared {
                queue.bindings.push(v1::Binding {
                    topic: "topic/shop/events".to_owned(),
                    pattern: "order.#".to_owned(),
                    r#match: v1::binding::Match::All.into(),
                    ..Default::default()
                });
            }
            assert_eq!(compiled(&yaml), declared, "{yaml}");
        }
    }

    #[test]
    fn a_name_that_kubernetes_does_not_take_is_exported_as_such() {
        let head = "apiVersion: millrace.dev/v1alpha1\nkind: Topic\nmetadata: {name: a}\n";
        for (name, start) in [
            ("Shop/Orders", "shop-orders-"),
            ("größe", "gr-e-"),
            ("…", ""),
        ] {
            let item = Summary {
                address: Address::Topic {
                    namespace: "shop".to_owned(),
                    name: name.to_owned(),
                }
                .to_string(),
                declared_by: DeclaredBy::Client.into(),
                declared: Some(v1::TopologyObject {
                    spec: Some(compiled(head)),
                    ..v1::TopologyObject::default()
                }),
                ..Summary::default()
            };
            let Some(Ok(yaml)) = document(&item) else {
                panic!("{name:?} is not exported");
            };
            let own = yaml.lines().find_map(|line| line.strip_prefix("  name: "));
            assert!(own.unwrap().starts_with(start), "{yaml}");
            let objects = millrace_crds::load(&yaml).unwrap();
            assert_eq!(objects[0].address, item.address);
        }
    }

    #[test]
    fn only_what_clients_have_declared_is_exported() {
        let queue =
            compiled("apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {name: q}\n");
        for by in [
            DeclaredBy::Resource,
            DeclaredBy::File,
            DeclaredBy::Unspecified,
        ] {
            assert_eq!(exported(queue.clone(), by), None);
        }
    }
}
