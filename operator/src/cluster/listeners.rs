//! Checks the ports of a cluster, says where clients reach them, and warns where its listeners or
//! its NetworkPolicy do less than their fields say. Pure.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use millrace_crds::access::Mode;
use millrace_crds::listeners::{Addressing, ListenerKind, TlsMode};
use millrace_crds::{
    BrokerClusterSpec, Listener, ListenerStatus, Listeners, NetworkMode, NodeCertificates,
    ServiceType, TrafficPolicy,
};

use super::desired::Desired;
use super::facts::Observed;
use super::outside::{self, ListenerRow, OutsideAddress};
use crate::{names, reasons};

/// First version whose brokers know `tls` and `maxConnections`. Earlier ones ignore them.
const SETTINGS_SINCE: &str = "0.3.0";

/// Reason and message for the condition `Warning`.
type Warning = (&'static str, String);

/// Checks that each port of the Service has a number of its own, and that a listener behind one
/// address knows it.
///
/// # Errors
/// A text that names the listener.
pub(super) fn checked(listeners: &Listeners) -> Result<Listeners, String> {
    let mut taken = BTreeSet::from([names::CLIENT_PORT]);
    for (kind, listener) in &listeners.0 {
        let mut ports = [listener.port].into_iter().chain(listener.tls_port);
        if let Some(port) = ports.find(|port| !taken.insert(*port)) {
            return Err(format!("{} has the port {port}, which is taken", kind.name));
        }
        let is_host = |host: &String| !host.contains(':') || host.parse::<Ipv6Addr>().is_ok();
        let host = listener.advertised_host.as_ref();
        if !host.map_or(kind.addressing != Addressing::Single, is_host) {
            let name = kind.name;
            return Err(format!(
                "{name} needs advertisedHost: a DNS name or an IP address"
            ));
        }
        let mut ordinals = BTreeSet::new();
        for broker in &listener.brokers {
            let (name, ordinal) = (kind.name, broker.ordinal);
            if !ordinals.insert(ordinal) {
                return Err(format!("{name} has the broker {ordinal} twice"));
            }
            if !broker.advertised_host.as_ref().is_none_or(is_host) {
                return Err(format!(
                    "{name} has no DNS name or IP address for the broker {ordinal}"
                ));
            }
        }
    }
    Ok(listeners.clone())
}

/// Checks the ranges of proxies, which the schema sees only roughly. A broker would not start with
/// a wrong one.
///
/// # Errors
/// A text that names the range.
pub(super) fn check_proxies(spec: &BrokerClusterSpec) -> Result<(), String> {
    let listeners = || spec.listeners.0.iter().map(|(_, it)| it);
    let services = listeners().filter_map(|it| it.service.as_ref());
    let services = services.chain([&spec.service]);
    let ranges = services.flat_map(|it| &it.proxy_protocol_from);
    let mut ranges = ranges.chain(listeners().flat_map(|it| &it.proxy_protocol_from));
    let wrong = ranges.find(|it| it.parse::<ipnet::IpNet>().is_err());
    wrong.map_or(Ok(()), |it| Err(format!("{it} is no address range")))
}

/// Checks that each node port names a port of its Service, which the schema cannot.
///
/// # Errors
/// A text that names the Service and its ports.
pub(super) fn check_node_ports(spec: &BrokerClusterSpec) -> Result<(), String> {
    let rows = || spec.listeners.0.iter();
    let names = |(kind, it): &ListenerRow| Vec::from_iter(service_ports(kind, it).map(|it| it.0));
    let shared = rows().filter(|it| outside::is_in_common_service(&spec.service, it));
    let mut common = vec![names::CLIENT_PORT_NAME.to_owned()];
    common.extend(shared.flat_map(names));
    let own = rows().filter_map(|row| {
        let field = format!("listeners.{}.service", row.0.name);
        Some((field, outside::own_service(row)?, names(row)))
    });
    for (field, service, ports) in own.chain([("service".to_owned(), &spec.service, common)]) {
        if let Some(name) = service.node_ports.keys().find(|it| !ports.contains(it)) {
            let ports = ports.join(", ");
            return Err(format!("spec.{field} has no port {name:?}, only {ports}"));
        }
    }
    Ok(())
}

/// Names and numbers of a listener's ports in a Service.
pub(super) fn service_ports(
    kind: &ListenerKind,
    listener: &Listener,
) -> impl Iterator<Item = (String, u16)> + use<> {
    let tls = listener
        .tls_port
        .map(|it| (format!("{}-tls", kind.name), it));
    std::iter::once((kind.name.to_owned(), listener.port)).chain(tls)
}

/// The proxies of a listener: its own, or else those of a Service that leads to it.
pub(super) fn proxy_ranges<'a>(desired: &'a Desired, row: &'a ListenerRow) -> &'a [String] {
    let (kind, listener) = row;
    let is_shared = kind.addressing != Addressing::EachService
        && outside::is_in_common_service(&desired.service, row);
    let services = listener.service.iter();
    let services = services.chain(is_shared.then_some(&desired.service));
    let ranges = services.map(|it| &it.proxy_protocol_from);
    let mut ranges = std::iter::once(&listener.proxy_protocol_from).chain(ranges);
    ranges.find(|it| !it.is_empty()).map_or(&[], Vec::as_slice)
}

/// `HOST:PORT` of a listener that names its address.
pub(super) fn advertised_address(listener: &Listener) -> Option<String> {
    let host = listener.advertised_host.clone()?;
    let port = listener.advertised_port.unwrap_or(listener.port);
    Some(OutsideAddress { host, port }.to_string())
}

/// The hosts outside the Kubernetes cluster that a spec names, each once.
pub(super) fn extra_hosts(spec: &BrokerClusterSpec) -> Vec<String> {
    let named = spec.tls.iter().flat_map(|tls| &tls.extra_hosts);
    let listeners = spec.listeners.0.iter();
    let advertised = listeners.filter_map(|(_, it)| it.advertised_host.as_ref());
    let hosts: BTreeSet<&String> = named.chain(advertised).collect();
    hosts.into_iter().cloned().collect()
}

/// Where clients reach each listener.
pub(super) fn statuses(desired: &Desired, observed: &Observed) -> Vec<ListenerStatus> {
    let of_brokers = |declared: &ListenerRow| {
        let ordinals = 0..desired.replicas;
        let known = ordinals.filter_map(|it| outside::address(desired, observed, declared, it));
        let known: Vec<String> = known.map(|address| address.to_string()).collect();
        (!known.is_empty()).then(|| known.join(","))
    };
    let host = |row: &ListenerRow| match outside::is_in_common_service(&desired.service, row) {
        true => desired.key.client_host(),
        false => outside::service_names(desired, row).swap_remove(0),
    };
    let status = |declared @ (kind, listener): &ListenerRow| ListenerStatus {
        name: kind.name.to_owned(),
        endpoint: advertised_address(listener)
            .or_else(|| of_brokers(declared))
            .unwrap_or_else(|| format!("{}:{}", host(declared), listener.port)),
        tls_required: requires_tls(desired, declared),
    };
    desired.listeners.0.iter().map(status).collect()
}

fn requires_tls(desired: &Desired, (kind, listener): &ListenerRow) -> bool {
    match listener.tls.unwrap_or(kind.tls) {
        TlsMode::Optional => false,
        TlsMode::Required => true,
        TlsMode::RequiredInEnforce => desired.admission.effective() == Mode::Enforce,
    }
}

/// `observed` is `None` if the cluster's objects could not be read.
pub(super) fn warnings(desired: &Desired, observed: Option<&Observed>) -> Vec<Warning> {
    let missing = observed.and_then(|observed| missing(desired, observed));
    let missing = missing.or_else(|| plain_grpc(desired, observed?));
    let all = missing.into_iter().chain(of_certificates(desired));
    let all = all.chain(observed.and_then(|observed| pending(desired, observed)));
    let all = all.chain(of_policy(desired));
    all.chain(of_source_addresses(desired)).collect()
}

/// The first Service of a single broker that has no address.
fn pending(desired: &Desired, observed: &Observed) -> Option<Warning> {
    outside::listeners(desired).find_map(|declared| {
        let lacks = |it: &u32| outside::address(desired, observed, declared, *it).is_none();
        let ordinal = (0..desired.replicas).find(lacks)?;
        let service = desired.key.broker_service(ordinal, declared.0.protocol);
        let message = format!("Service {service} has no address for clients outside yet");
        Some((reasons::ADDRESS_PENDING, message))
    })
}

/// The first field that some brokers are too old for.
fn missing(desired: &Desired, observed: &Observed) -> Option<Warning> {
    let nodes = &observed.view.as_ref()?.nodes;
    desired
        .listeners
        .0
        .iter()
        .find_map(|row @ (kind, listener)| {
            let proxy = proxy_ranges(desired, row).first();
            let certificate = listener.tls_secret_name.as_ref();
            let fields = [
                Some(("", kind.since)),
                proxy.map(|_| (".proxyProtocolFrom", "0.4.0")),
                certificate.map(|_| (".tlsSecretName", "0.5.0")),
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

/// Warns of brokers that are too old to require TLS for gRPC.
fn plain_grpc(desired: &Desired, observed: &Observed) -> Option<Warning> {
    desired.grpc_tls?;
    let mut nodes = observed.view.as_ref()?.nodes.values();
    let old = &nodes
        .find(|it| is_before(&it.version, SETTINGS_SINCE))?
        .version;
    let message = format!("spec.tls.grpc has no effect on version {old}: upgrade spec.image");
    Some((reasons::LISTENER_MISSING, message))
}

/// False for a version that cannot be read.
fn is_before(version: &str, other: &str) -> bool {
    let numbers = |text: &str| -> Option<Vec<u32>> {
        text.split('.').map(|part| part.parse().ok()).collect()
    };
    numbers(version).is_some_and(|version| Some(version) < numbers(other))
}

/// The first listener that requires TLS in a cluster without certificates.
fn of_certificates(desired: &Desired) -> Option<Warning> {
    if desired.tls_secret.is_some() || desired.node_certificates != NodeCertificates::None {
        return None;
    }
    let mut listeners = desired.listeners.0.iter();
    // The web page works without a certificate through a forwarded port.
    let is_forwarded = |(kind, it): &ListenerRow| {
        kind.is_for_page() && it.hosts.is_empty() && it.tls != Some(TlsMode::Required)
    };
    let needs_certificate = |it: &&ListenerRow| {
        requires_tls(desired, it) && !is_forwarded(it) && it.1.tls_secret_name.is_none()
    };
    let name = listeners.find(needs_certificate)?.0.name;
    let message = format!(
        "spec.listeners.{name} requires TLS, and the operator gives the brokers no certificate: \
         set spec.tls.secretName, or spec.listeners.{name}.tls to Optional"
    );
    Some((reasons::CERTIFICATE_MISSING, message))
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
    let network = &desired.network;
    let has_ranges = network.clients.iter().any(|peer| peer.ip_block.is_some());
    let own = desired.listeners.0.iter().filter_map(|(kind, listener)| {
        Some((
            format!("listeners.{}.service", kind.name),
            listener.service.as_ref()?,
        ))
    });
    let mut services = [("service".to_owned(), &desired.service)]
        .into_iter()
        .chain(own);
    let (field, _) = services.find(|(_, it)| {
        it.type_ != ServiceType::ClusterIP && it.external_traffic_policy.is_none()
    })?;
    (network.mode == NetworkMode::Managed && has_ranges).then(|| {
        let message = format!(
            "clients from outside may arrive with the address of a node, which no ipBlock of \
             spec.networkPolicy.clients has: set spec.{field}.externalTrafficPolicy to {:?}",
            TrafficPolicy::Local
        );
        (reasons::CLIENT_ADDRESSES_HIDDEN, message)
    })
}
