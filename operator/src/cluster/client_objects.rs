//! Decides in which namespaces clients may declare queues and topics, and how many. Pure.

use millrace_crds::{AllowedFrom, BrokerClusterSpec};

use super::facts::References;

/// The quota of a namespace in a cluster whose clients usually declare what they use: more than
/// applications need, and few enough to notice one that leaks queues.
const QUOTA_DEFAULT: u32 = 10_000;
/// The word that makes brokers close the queues and topics of the namespaces that are not listed.
const ONLY: &str = "only";

/// The quotas in the form of the brokers' option `--client-objects`; `None` if clients may declare
/// nothing.
pub(super) fn quotas(
    spec: &BrokerClusterSpec,
    own: &str,
    references: &References,
) -> Option<String> {
    let entry = |namespace: &str, max: u32| format!("{namespace}={max}");
    let mut entries = Vec::new();
    match (
        &spec.tenancy.client_objects,
        spec.tenancy.allowed_namespaces.from,
    ) {
        (Some(objects), _) if objects.namespaces.is_empty() => {
            entries.push(entry(own, objects.max))
        }
        (Some(objects), _) => {
            entries.extend(objects.namespaces.iter().map(|it| entry(it, objects.max)));
        }
        (None, _) if !has_default(spec) => return None,
        (None, AllowedFrom::All) => entries.push(QUOTA_DEFAULT.to_string()),
        (None, AllowedFrom::Same) => entries.extend([entry(own, QUOTA_DEFAULT), ONLY.to_owned()]),
        (None, AllowedFrom::Selector) => {
            let tenants = &references.tenants;
            entries.push(entry(own, QUOTA_DEFAULT));
            entries.extend(tenants.iter().map(|it| entry(it, QUOTA_DEFAULT)));
            // Only labels that were read close a namespace.
            if let Some(undecided) = &references.undecided {
                entries.extend(undecided.difference(tenants).map(|it| entry(it, 0)));
                entries.push(ONLY.to_owned());
            }
        }
    }
    Some(entries.join(","))
}

/// True if the quotas depend on the labels of namespaces.
pub(crate) fn lists_tenants(spec: &BrokerClusterSpec) -> bool {
    has_default(spec) && spec.tenancy.allowed_namespaces.from == AllowedFrom::Selector
}

fn has_default(spec: &BrokerClusterSpec) -> bool {
    spec.tenancy.client_objects.is_none() && spec.listeners.any(|kind| kind.clients_declare)
}
