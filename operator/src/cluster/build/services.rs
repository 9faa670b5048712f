//! The two Services of a cluster: one for clients, one headless for the nodes.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use millrace_crds::{ServiceType, TrafficPolicy};

use super::{listeners, meta};
use crate::cluster::desired::Desired;
use crate::{labels, names};

/// The Service that clients connect to. It has only ports for clients, and selects ready
/// brokers.
pub(super) fn client(desired: &Desired) -> Service {
    let service = &desired.service;
    let type_ = match service.type_ {
        // The default of Kubernetes.
        ServiceType::ClusterIP => None,
        ServiceType::NodePort => Some("NodePort".to_owned()),
        ServiceType::LoadBalancer => Some("LoadBalancer".to_owned()),
    };
    // The API server refuses the field for type ClusterIP.
    let traffic = service.external_traffic_policy.filter(|_| type_.is_some());
    let external_traffic_policy = traffic.map(|policy| match policy {
        TrafficPolicy::Cluster => "Cluster".to_owned(),
        TrafficPolicy::Local => "Local".to_owned(),
    });
    let ranges = &service.load_balancer_source_ranges;
    let mut ports = vec![grpc_port(desired)];
    ports.extend(listeners::of_service(desired));
    Service {
        metadata: ObjectMeta {
            annotations: (!service.annotations.is_empty()).then(|| service.annotations.clone()),
            ..meta(desired, desired.key.client_service())
        },
        spec: Some(ServiceSpec {
            type_,
            external_traffic_policy,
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
