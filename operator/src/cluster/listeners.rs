//! Checks the ports of a cluster, and warns where its listeners or its NetworkPolicy do less than
//! their fields say. Pure.

use std::collections::BTreeSet;

use millrace_crds::{Listeners, NetworkMode, ServiceType, TrafficPolicy};

use super::desired::Desired;
use super::facts::Observed;
use crate::{names, reasons};

/// First version whose brokers know `tls` and `maxConnections`. Earlier ones ignore them.
const SETTINGS_SINCE: &str = "0.3.0";

/// Reason and message for the condition `Warning`.
type Warning = (&'static str, String);

/// Checks that each port of the Service has a number of its own.
///
/// # Errors
/// A text that names the port.
pub(super) fn checked(listeners: &Listeners) -> Result<Listeners, String> {
    let mut taken = BTreeSet::from([names::CLIENT_PORT]);
    for (kind, listener) in &listeners.0 {
        let mut ports = [listener.port].into_iter().chain(listener.tls_port);
        if let Some(port) = ports.find(|port| !taken.insert(*port)) {
            return Err(format!("{} has the port {port}, which is taken", kind.name));
        }
    }
    Ok(listeners.clone())
}

/// `observed` is `None` if the cluster's objects could not be read.
pub(super) fn warnings(desired: &Desired, observed: Option<&Observed>) -> Vec<Warning> {
    let missing = observed.and_then(|observed| missing(desired, observed));
    let all = missing.into_iter().chain(of_policy(desired));
    all.chain(of_source_addresses(desired)).collect()
}

/// The first field that some brokers are too old for.
fn missing(desired: &Desired, observed: &Observed) -> Option<Warning> {
    let nodes = &observed.view.as_ref()?.nodes;
    desired.listeners.0.iter().find_map(|(kind, listener)| {
        let fields = [
            Some(("", kind.since)),
            listener.tls.map(|_| (".tls", SETTINGS_SINCE)),
            listener
                .max_connections
                .map(|_| (".maxConnections", SETTINGS_SINCE)),
        ];
        fields.into_iter().flatten().find_map(|(field, since)| {
            let old = nodes.values().filter(|it| is_before(&it.version, since));
            let (name, old) = (kind.name, old.count());
            let message = format!(
                "spec.listeners.{name}{field} has no effect on {old} brokers: it needs version \
                 {since}; upgrade spec.image"
            );
            (old > 0).then_some((reasons::LISTENER_MISSING, message))
        })
    })
}

/// False for a version that cannot be read.
fn is_before(version: &str, other: &str) -> bool {
    let numbers = |text: &str| -> Option<Vec<u32>> {
        text.split('.').map(|part| part.parse().ok()).collect()
    };
    numbers(version).is_some_and(|version| Some(version) < numbers(other))
}

fn of_policy(desired: &Desired) -> Option<Warning> {
    let network = &desired.network;
    if network.mode == NetworkMode::None {
        let message = "spec.networkPolicy lists who may connect, but without mode: Managed there \
                       is no NetworkPolicy, and everybody can";
        let has_lists = !network.clients.is_empty() || !network.metrics.is_empty();
        return has_lists.then(|| (reasons::NETWORK_POLICY_IGNORED, message.to_owned()));
    }
    let namespace = &desired.key.namespace;
    let is_shared = desired.operator_namespace.as_ref() == Some(namespace);
    (is_shared && !network.clients.is_empty() && network.operator_namespace.is_none()).then(|| {
        let message = format!(
            "every pod of the namespace {namespace} reaches the port for gRPC, since the operator \
             runs there: set spec.networkPolicy.operatorNamespace to OperatorPods"
        );
        (reasons::NAMESPACE_ADMITTED, message)
    })
}

fn of_source_addresses(desired: &Desired) -> Option<Warning> {
    let (network, service) = (&desired.network, &desired.service);
    let has_ranges = network.clients.iter().any(|peer| peer.ip_block.is_some());
    let is_hidden =
        service.type_ != ServiceType::ClusterIP && service.external_traffic_policy.is_none();
    (network.mode == NetworkMode::Managed && has_ranges && is_hidden).then(|| {
        let message = format!(
            "clients from outside may arrive with the address of a node, which no ipBlock of \
             spec.networkPolicy.clients has: set spec.service.externalTrafficPolicy to {:?}",
            TrafficPolicy::Local
        );
        (reasons::CLIENT_ADDRESSES_HIDDEN, message)
    })
}
