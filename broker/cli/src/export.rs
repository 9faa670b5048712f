//! `millrace export`: prints the queues and topics that clients have declared as YAML. A resource
//! or topology file with this YAML adopts them with their messages.

use millrace_client::{Code, Error};
use millrace_crds::{DEFAULT_NAMESPACE, spec};
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{DeclaredBy, Summary};
use millrace_types::Address;
use serde_json::Value;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::YamlOrJson;
use crate::tell;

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
    #[command(flatten)]
    format: YamlOrJson,
}

/// Runs `millrace export`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let client = args.connection.client()?;
    let namespace = match args.all_namespaces {
        true => "",
        false => args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE),
    };
    let items = client.admin().declarations(namespace).await;
    let failed = |error| Failure::call("cannot export", client.url(), &error);
    let mut items = items.map_err(failed)?;
    // No policy applies to an adopted queue, so its YAML needs the values that it has now.
    let policies = client.admin().policies(namespace).await;
    let is_old = |error: &Error| error.code == Code::Unimplemented;
    if !policies.as_ref().is_err_and(is_old) && !policies.map_err(failed)?.is_empty() {
        for item in &mut items {
            let (DeclaredBy::Client, Some(declared)) = (item.declared_by(), &mut item.declared)
            else {
                continue;
            };
            let effective = match client.admin().describe(&declared.address).await {
                Err(gone) if gone.code == Code::NotFound => None,
                described => described.map_err(failed)?.effective_queue().cloned(),
            };
            declared.spec = effective.map(Spec::Queue).or(declared.spec.take());
        }
    }
    let documents: Vec<Value> = items.iter().filter_map(document).collect();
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
    }
    args.format.resources(&documents)
}

/// The resource of one queue or topic; `None` if a client has not declared it.
fn document(item: &Summary) -> Option<Value> {
    let declared = item.declared.as_ref()?.spec.as_ref()?;
    let address: Address = item.address.parse().ok()?;
    if item.declared_by() != DeclaredBy::Client {
        return None;
    }
    Some(spec::resource_json(
        &address,
        declared,
        &item.client_bindings,
    ))
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1;
    use millrace_proto::v1::topology_object::Spec;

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
        document(&item).map(|it| millrace_crds::to_yaml(&it).unwrap())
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
            let Some(Ok(yaml)) = document(&item).as_ref().map(millrace_crds::to_yaml) else {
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
