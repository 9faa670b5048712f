//! The Services of a cluster: one for clients, a headless one for the nodes, and those of single
//! listeners and brokers.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use millrace_crds::{ClientService, ServiceType, TrafficPolicy};

use super::{listeners, meta};
use crate::cluster::desired::Desired;
use crate::cluster::outside;
use crate::{labels, names};

/// The Service that clients connect to. It has only ports for clients, and selects ready
/// brokers.
pub(super) fn client(desired: &Desired) -> Service {
    let mut ports = vec![grpc_port(desired)];
    let shared = desired.listeners.0.iter();
    let shared = shared.filter(|it| outside::is_in_common_service(&desired.service, it));
    ports.extend(shared.flat_map(listeners::of_service));
    exposed(
        desired,
        desired.key.client_service(),
        &desired.service,
        ports,
    )
}

/// The Services that have one listener each.
pub(super) fn of_listeners(desired: &Desired) -> impl Iterator<Item = Service> {
    desired.listeners.0.iter().filter_map(|row| {
        let (name, settings) = (row.0.name, outside::own_service(row)?);
        let ports = listeners::of_service(row);
        let mut service = exposed(desired, desired.key.listener_service(name), settings, ports);
        let own_labels = service.metadata.labels.get_or_insert_default();
        own_labels.insert(labels::LISTENER.to_owned(), name.to_owned());
        Some(service)
    })
}

/// The Services that lead to one broker each. They also lead to one that is not ready, because
/// clients are sent to a leader before Kubernetes knows that it serves.
pub(super) fn of_brokers(desired: &Desired) -> Vec<Service> {
    let of_broker = |(kind, listener): &outside::ListenerRow, ordinal| {
        let own = outside::overridden(listener, ordinal);
        let mut settings = listener.service.clone().unwrap_or_default();
        settings.annotations.extend(own.annotations);
        let node_port = own.node_port.map(|number| (kind.name.to_owned(), number));
        settings.node_ports = node_port.into_iter().collect();
        let port = port(kind.name, listener.port);
        let name = desired.key.broker_service(ordinal, kind.protocol);
        let mut service = exposed(desired, name, &settings, vec![port]);
        let own_labels = service.metadata.labels.get_or_insert_default();
        own_labels.insert(labels::LISTENER.to_owned(), kind.name.to_owned());
        let spec = service.spec.get_or_insert_default();
        spec.publish_not_ready_addresses = Some(true);
        let selector = spec.selector.get_or_insert_default();
        selector.insert(labels::POD_NAME.to_owned(), desired.key.pod(ordinal));
        service
    };
    let each = |listener| (0..desired.replicas).map(move |ordinal| of_broker(listener, ordinal));
    outside::listeners(desired).flat_map(each).collect()
}

/// A Service for all brokers with these settings.
fn exposed(
    desired: &Desired,
    name: String,
    service: &ClientService,
    mut ports: Vec<ServicePort>,
) -> Service {
    let type_ = match service.type_ {
        // The default of Kubernetes.
        ServiceType::ClusterIP => None,
        ServiceType::NodePort => Some("NodePort".to_owned()),
        ServiceType::LoadBalancer => Some("LoadBalancer".to_owned()),
    };
    // The API server refuses these fields for type ClusterIP.
    for port in ports.iter_mut().filter(|_| type_.is_some()) {
        let number = port.name.as_ref().and_then(|it| service.node_ports.get(it));
        port.node_port = number.copied().map(i32::from);
    }
    let traffic = service.external_traffic_policy.filter(|_| type_.is_some());
    let external_traffic_policy = traffic.map(|policy| match policy {
        TrafficPolicy::Cluster => "Cluster".to_owned(),
        TrafficPolicy::Local => "Local".to_owned(),
    });
    let ranges = &service.load_balancer_source_ranges;
    let class = service.load_balancer_class.clone();
    let mut all_labels = desired.labels.clone();
    all_labels.extend(labels::without_own(&service.labels, &desired.key));
    all_labels.extend(labels::common(&desired.key));
    Service {
        metadata: ObjectMeta {
            labels: Some(all_labels),
            annotations: (!service.annotations.is_empty()).then(|| service.annotations.clone()),
            ..meta(desired, name)
        },
        spec: Some(ServiceSpec {
            type_,
            external_traffic_policy,
            load_balancer_class: class.filter(|_| service.type_ == ServiceType::LoadBalancer),
            ip_family_policy: service.ip_family_policy.clone(),
            traffic_distribution: service.traffic_distribution.clone(),
            load_balancer_source_ranges: (!ranges.is_empty()).then(|| ranges.clone()),
            selector: Some(labels::selector(&desired.key)),
            ports: Some(ports),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// The headless Service that gives each pod a DNS name. It publishes pods that are not ready too,
/// because the operator and other brokers must reach a broker before it serves.
pub(super) fn nodes(desired: &Desired) -> Service {
    let mut ports = vec![
        grpc_port(desired),
        port(names::CONTROL_PORT_NAME, names::CONTROL_PORT),
        port(names::PEER_PORT_NAME, names::PEER_PORT),
        port(names::METRICS_PORT_NAME, names::METRICS_PORT),
    ];
    ports.extend(listeners::of_nodes(desired));
    Service {
        metadata: meta(desired, desired.key.nodes_service()),
        spec: Some(ServiceSpec {
            cluster_ip: Some("None".to_owned()),
            publish_not_ready_addresses: Some(true),
            selector: Some(labels::selector(&desired.key)),
            ports: Some(ports),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

fn grpc_port(desired: &Desired) -> ServicePort {
    ServicePort {
        app_protocol: desired.service.app_protocol.clone(),
        ..port(names::CLIENT_PORT_NAME, names::CLIENT_PORT)
    }
}

pub(super) fn port(name: &str, number: u16) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port: i32::from(number),
        // Set explicitly, because server-side apply identifies a port by its number and protocol.
        protocol: Some("TCP".to_owned()),
        target_port: Some(IntOrString::String(name.to_owned())),
        ..ServicePort::default()
    }
}
