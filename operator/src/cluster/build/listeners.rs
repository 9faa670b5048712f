//! The ports for protocols other than gRPC, from their rows in the table of listeners. A cluster
//! gets only what it asks for, so that a new row restarts no broker.

use k8s_openapi::api::core::v1::{ContainerPort, EnvVar, PodSpec, ServicePort};
use millrace_crds::Listener;
use millrace_crds::listeners::{Addressing, GRPC, ListenerKind, ListenerOption};

use super::{pod, services};
use crate::cluster::desired::Desired;
use crate::cluster::listeners::{advertised_address, proxy_ranges, service_ports};
use crate::cluster::outside::{self, ListenerRow};

/// Environment variables of a broker for its ports. Variables rather than arguments, because a
/// broker image older than this operator ignores unknown variables.
pub(super) fn variables(desired: &Desired) -> Vec<EnvVar> {
    let mut variables = Vec::new();
    if let Some(mode) = desired.grpc_tls {
        let name = GRPC.variable(ListenerOption::Tls);
        variables.push(pod::variable(&name, mode.word().to_owned()));
    }
    variables.extend(proxies(&GRPC, &desired.service.proxy_protocol_from));
    for row @ (kind, listener) in &desired.listeners.0 {
        variables.extend(proxies(kind, proxy_ranges(desired, row)));
        let connections = listener.max_connections.map(|most| most.to_string());
        let advertised = match kind.addressing {
            Addressing::AnyNode | Addressing::EachService => None,
            // A name, because the address of a pod changes when it restarts.
            Addressing::EachNode => {
                let host = desired.key.pod_host(&pod::own_name());
                Some(format!("{host}:{}", kind.port))
            }
            Addressing::Single => advertised_address(listener),
        };
        let create_topics = listener.create_topics.map(|it| it.to_string());
        let create_queues = listener.create_queues.map(|it| it.to_string());
        let anonymous = listener.anonymous.map(|it| it.word().to_owned());
        let hosts = kind.is_for_page().then(|| page_hosts(desired, row));
        let origins = Some(listener.allowed_origins.join(",")).filter(|it| !it.is_empty());
        for (option, value) in [
            (
                ListenerOption::Listen,
                Some(format!("0.0.0.0:{}", kind.port)),
            ),
            (
                ListenerOption::Namespace,
                (!kind.is_for_page()).then(|| desired.key.namespace.clone()),
            ),
            (
                ListenerOption::Tls,
                listener.tls.map(|it| it.word().to_owned()),
            ),
            (ListenerOption::MaxConnections, connections),
            (ListenerOption::Advertise, advertised),
            (ListenerOption::CreateTopics, create_topics),
            (ListenerOption::CreateQueues, create_queues),
            (
                ListenerOption::Payloads,
                listener.payloads.map(|it| it.to_string()),
            ),
            (ListenerOption::Hosts, hosts),
            (ListenerOption::Anonymous, anonymous),
            (ListenerOption::Topic, listener.topic.clone()),
            (ListenerOption::AllowedOrigins, origins),
        ]
        .into_iter()
        .chain(sessions_and_hosts(listener))
        {
            variables.extend(value.map(|value| pod::variable(&kind.variable(option), value)));
        }
    }
    variables
}

fn sessions_and_hosts(listener: &Listener) -> [(ListenerOption, Option<String>); 5] {
    let text = |count: Option<u32>| count.map(|it| it.to_string());
    let expiry = listener.max_session_expiry.as_ref();
    let expiry = expiry.and_then(|it| Some(format!("{}ms", it.duration().ok()?.as_millis())));
    let bytes = listener.max_inbox_bytes.as_ref();
    let bytes = bytes.and_then(|it| Some(it.bytes().ok()?.to_string()));
    // Kubernetes would expand `$(NAME)`.
    let hosts = Some(listener.virtual_hosts.join(",").replace('$', "$$"));
    [
        (ListenerOption::MaxSessionExpiry, expiry),
        (
            ListenerOption::MaxInboxMessages,
            text(listener.max_inbox_messages),
        ),
        (ListenerOption::MaxInboxBytes, bytes),
        (
            ListenerOption::MaxSubscriptions,
            text(listener.max_subscriptions),
        ),
        (
            ListenerOption::VirtualHosts,
            hosts.filter(|it| !it.is_empty()),
        ),
    ]
}

/// The names under which the web page answers. `NAME.NAMESPACE` is left out, because it can be a
/// public domain, such as `main.shop`, whose owner could point it at a forwarded port.
fn page_hosts(desired: &Desired, row: &ListenerRow) -> String {
    let service = desired.key.client_host();
    let domain = desired.platform.domain.as_deref();
    let full = format!("{service}.{}", domain.unwrap_or("cluster.local"));
    let mut hosts = vec![service, full];
    hosts.extend(outside::service_names(desired, row));
    hosts.extend(row.1.hosts.iter().cloned());
    hosts.join(",")
}

/// Ports of a broker container. They do not depend on those of the Service, so that a change of the
/// latter restarts no broker.
pub(super) fn of_pod(desired: &Desired) -> Vec<ContainerPort> {
    let listeners = desired.listeners.0.iter();
    listeners
        .map(|(kind, _)| pod::port(kind.name, kind.port))
        .collect()
}

/// Ports of a listener in a Service that clients connect to.
pub(super) fn of_service((kind, listener): &ListenerRow) -> Vec<ServicePort> {
    let ports = service_ports(kind, listener).map(|(name, number)| ServicePort {
        name: Some(name),
        ..services::port(kind.name, number)
    });
    ports.collect()
}

/// Mounts the Secrets with the certificates of single listeners.
pub(super) fn add_certificates(spec: &mut PodSpec, desired: &Desired) {
    for (kind, listener) in &desired.listeners.0 {
        let (Some(secret), Some(broker)) = (&listener.tls_secret_name, spec.containers.first_mut())
        else {
            continue;
        };
        let volume = format!("millrace-tls-{}", kind.name);
        let path = format!("/etc/millrace/tls-{}", kind.name);
        let files = [
            ("tls.crt", ListenerOption::TlsCertificate),
            ("tls.key", ListenerOption::TlsKey),
        ];
        let variables = broker.env.get_or_insert_default();
        for (file, option) in files {
            let name = kind.variable(option);
            variables.retain(|variable| variable.name != name);
            variables.push(pod::variable(&name, format!("{path}/{file}")));
        }
        let mounts = broker.volume_mounts.get_or_insert_default();
        mounts.push(pod::mount(&volume, &path, Some(true)));
        let volume = pod::secret(&volume, secret.clone(), &files.map(|(file, _)| file));
        spec.volumes.get_or_insert_default().push(volume);
    }
}

/// Ports of the headless Service for protocols other than gRPC. They have the same numbers as in
/// the pods.
pub(super) fn of_nodes(desired: &Desired) -> Vec<ServicePort> {
    let listeners = desired.listeners.0.iter();
    listeners
        .map(|(kind, _)| services::port(kind.name, kind.port))
        .collect()
}

fn proxies(kind: &ListenerKind, ranges: &[String]) -> Option<EnvVar> {
    let name = kind.variable(ListenerOption::ProxyProtocolFrom);
    (!ranges.is_empty()).then(|| pod::variable(&name, ranges.join(",")))
}
