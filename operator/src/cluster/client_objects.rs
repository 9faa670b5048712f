//! Decides in which namespaces clients may declare queues and topics, and how many. Pure.

use std::collections::BTreeSet;

use millrace_crds::{AllowedFrom, BrokerClusterSpec};

/// The quota of a namespace in a cluster whose clients usually declare what they use: more than
/// applications need, and few enough to notice one that leaks queues.
const QUOTA_DEFAULT: u32 = 10_000;

/// The quotas in the form of the brokers' option `--client-objects`; `None` if clients may declare
/// nothing. `tenants` are the other namespaces that the cluster's selector admits.
pub(super) fn quotas(
    spec: &BrokerClusterSpec,
    own: &str,
    tenants: &BTreeSet<String>,
) -> Option<String> {
    let (max, namespaces): (_, Vec<&str>) = match &spec.tenancy.client_objects {
        Some(objects) if objects.namespaces.is_empty() => (objects.max, vec![own]),
        Some(objects) => (
            objects.max,
            objects.namespaces.iter().map(String::as_str).collect(),
        ),
        None if !has_default(spec) => return None,
        None => match spec.tenancy.allowed_namespaces.from {
            AllowedFrom::All => return Some(QUOTA_DEFAULT.to_string()),
            AllowedFrom::Same => (QUOTA_DEFAULT, vec![own]),
            AllowedFrom::Selector => {
                let tenants = tenants.iter().map(String::as_str);
                (QUOTA_DEFAULT, [own].into_iter().chain(tenants).collect())
            }
        },
    };
    let quotas = namespaces.iter().map(|it| format!("{it}={max}"));
    Some(quotas.collect::<Vec<_>>().join(","))
}

/// True if the quotas depend on the labels of namespaces.
pub(crate) fn lists_tenants(spec: &BrokerClusterSpec) -> bool {
    has_default(spec) && spec.tenancy.allowed_namespaces.from == AllowedFrom::Selector
}

fn has_default(spec: &BrokerClusterSpec) -> bool {
    spec.tenancy.client_objects.is_none() && spec.listeners.any(|kind| kind.clients_declare)
}
