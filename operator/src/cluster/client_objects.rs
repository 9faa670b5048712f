//! Decides in which namespaces clients may declare queues and topics, and how many, and which
//! namespaces are closed to clients. Pure.

use std::collections::BTreeSet;

use millrace_crds::{AllowedFrom, BrokerClusterSpec};

use super::facts::References;
use crate::tenancy::{closes_others, has_default};

/// The quota of a namespace in a cluster whose clients usually declare what they use: more than
/// applications need, and few enough to notice one that leaks queues.
const QUOTA_DEFAULT: u32 = 10_000;
/// The word that makes brokers close the queues and topics of the namespaces that are not listed.
const ONLY: &str = "only";

/// The quotas in the form of the brokers' option `--client-objects`; `None` if clients may declare
/// nothing, and no namespace has to be closed.
pub(super) fn quotas(
    spec: &BrokerClusterSpec,
    own: &str,
    references: &References,
) -> Option<String> {
    let mut quotas: Vec<(&str, u32)> = Vec::new();
    let mut usual = 0;
    match &spec.tenancy.client_objects {
        Some(objects) if objects.namespaces.is_empty() => quotas.push((own, objects.max)),
        Some(objects) => {
            quotas.extend(objects.namespaces.iter().map(|it| (&**it, objects.max)));
        }
        None if has_default(spec) => usual = QUOTA_DEFAULT,
        None => {}
    }
    let mut last = None;
    match spec.tenancy.allowed_namespaces.from {
        _ if !closes_others(spec) => {}
        AllowedFrom::All => last = (usual > 0).then(|| usual.to_string()),
        AllowedFrom::Same => {
            quotas.push((own, usual));
            last = Some(ONLY.to_owned());
        }
        AllowedFrom::Selector => {
            quotas.push((own, usual));
            quotas.extend(references.tenants.iter().map(|it| (&**it, usual)));
            // Only labels that were read close a namespace.
            if let Some(undecided) = &references.undecided {
                quotas.extend(undecided.iter().map(|it| (&**it, 0)));
                last = Some(ONLY.to_owned());
            }
        }
    }
    // The first quota of a namespace counts.
    let mut listed = BTreeSet::new();
    quotas.retain(|(namespace, _)| listed.insert(*namespace));
    let entry = |(namespace, max): &(&str, u32)| format!("{namespace}={max}");
    let entries: Vec<String> = quotas.iter().map(entry).chain(last).collect();
    (!entries.is_empty()).then(|| entries.join(","))
}
