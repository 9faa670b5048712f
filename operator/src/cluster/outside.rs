//! Decides through which Service, and at which address, clients reach a listener or broker. Pure.

use millrace_crds::listeners::{Addressing, ListenerKind};
use millrace_crds::{BrokerOverride, ClientService, Listener, ServiceType};
use serde_json::Value;

use super::desired::Desired;
use super::facts::Observed;
use super::object::Kind;

/// Where clients reach one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OutsideAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

impl std::fmt::Display for OutsideAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// A listener with its row in the table.
pub(super) type ListenerRow = (&'static ListenerKind, Listener);

/// The listeners that give each broker a Service.
pub(super) fn listeners(desired: &Desired) -> impl Iterator<Item = &ListenerRow> {
    let all = desired.listeners.0.iter();
    all.filter(|(kind, _)| kind.addressing == Addressing::EachService)
}

/// The settings of a listener's own Service for all brokers.
pub(super) fn own_service((kind, listener): &ListenerRow) -> Option<&ClientService> {
    let service = listener.service.as_ref();
    service.filter(|_| kind.addressing != Addressing::EachService)
}

/// A listener with its own Service is published outside by no other. Clients inside keep their
/// address as long as that is possible.
pub(super) fn is_in_common_service(common: &ClientService, row: &ListenerRow) -> bool {
    common.type_ == ServiceType::ClusterIP || own_service(row).is_none()
}

/// The DNS names of a listener's own Service, the shorter one first.
pub(super) fn service_names(desired: &Desired, row: &ListenerRow) -> Vec<String> {
    let name = desired.key.listener_service(row.0.name);
    let short = format!("{name}.{}.svc", desired.key.namespace);
    let domain = desired.platform.domain.as_deref();
    let full = format!("{short}.{}", domain.unwrap_or("cluster.local"));
    own_service(row).map_or_else(Vec::new, |_| vec![short, full])
}

fn balancer_host(service: &Value) -> Option<String> {
    let ingress = &service["status"]["loadBalancer"]["ingress"][0];
    let host = ingress["hostname"].as_str().or(ingress["ip"].as_str());
    host.map(str::to_ascii_lowercase)
}

/// The settings of a single broker; the defaults if the listener has none for it.
pub(super) fn overridden(listener: &Listener, ordinal: u32) -> BrokerOverride {
    let own = listener.brokers.iter().find(|it| it.ordinal == ordinal);
    own.cloned().unwrap_or_default()
}

/// The address of a broker; `None` while Kubernetes has not assigned it.
pub(super) fn address(
    desired: &Desired,
    observed: &Observed,
    (kind, listener): &ListenerRow,
    ordinal: u32,
) -> Option<OutsideAddress> {
    if kind.addressing != Addressing::EachService {
        return None;
    }
    let name = desired.key.broker_service(ordinal, kind.protocol);
    let service = observed.objects.get(&(Kind::Service, name.clone()))?;
    let (host, port) = match listener.service.as_ref()?.type_ {
        ServiceType::ClusterIP => {
            let host = format!("{name}.{}.svc", desired.key.namespace);
            (Some(host), Some(listener.port))
        }
        ServiceType::LoadBalancer => (balancer_host(service), Some(listener.port)),
        ServiceType::NodePort => {
            let port = service["spec"]["ports"][0]["nodePort"].as_u64();
            let port = port.and_then(|port| u16::try_from(port).ok());
            (machine_host(observed, &desired.key.pod(ordinal)), port)
        }
    };
    let own = overridden(listener, ordinal);
    Some(OutsideAddress {
        host: own.advertised_host.or(host)?.to_ascii_lowercase(),
        port: own.advertised_port.or(port)?,
    })
}

fn machine_host(observed: &Observed, pod: &str) -> Option<String> {
    let pod = observed.pods.iter().find(|it| it.name == pod)?;
    let machine = observed.machines.get(pod.machine.as_ref()?);
    let outside = machine.and_then(|it| it.outside_host.clone());
    outside.or_else(|| pod.machine_address.clone())
}

/// The names and IP addresses that the certificate of a pod's broker needs besides the usual ones.
pub(super) fn further_hosts(desired: &Desired, observed: &Observed, pod: &str) -> Vec<String> {
    let ordinal = desired.key.ordinal(pod);
    let own = |listener| Some(address(desired, observed, listener, ordinal?)?.host);
    let mut hosts = desired.further_hosts(pod);
    hosts.extend(listeners(desired).filter_map(own));
    for row in &desired.listeners.0 {
        hosts.extend(service_names(desired, row));
        let place = (Kind::Service, desired.key.listener_service(row.0.name));
        hosts.extend(observed.objects.get(&place).and_then(balancer_host));
    }
    hosts
}
