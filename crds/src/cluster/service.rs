//! Settings for access to the brokers from outside of the Kubernetes cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::{QUALIFIED_PATTERN, annotations, labels, shapes};

/// Pattern of an address range in CIDR notation.
pub(super) const RANGE_FORM: &str = "^[0-9a-fA-F.:]+/[0-9]{1,3}$";

/// The Service that clients connect to.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(format!(
        "!has(self.loadBalancerSourceRanges) || \
         self.loadBalancerSourceRanges.all(range, range.matches('{RANGE_FORM}'))"
    ))
    .message("must be address ranges like 10.0.0.0/8")
    .field_path(".loadBalancerSourceRanges"),
    validation = Rule::new(
        "!has(self.loadBalancerSourceRanges) || size(self.loadBalancerSourceRanges) == 0 || \
         self.type == 'LoadBalancer'"
    )
    .message("is for type LoadBalancer")
    .field_path(".loadBalancerSourceRanges"),
    validation = Rule::new(
        "self.type != 'LoadBalancer' || oldSelf.type != 'LoadBalancer' || \
         (has(self.loadBalancerClass) ? self.loadBalancerClass : '') == \
         (has(oldSelf.loadBalancerClass) ? oldSelf.loadBalancerClass : '')"
    )
    .message("cannot change while type is LoadBalancer: set another type first")
    .field_path(".loadBalancerClass")
)]
pub struct ClientService {
    /// From where the Service can be reached. Unless `auth.mode` is Enforce, every client that can
    /// connect can read and write all queues and topics. Default: ClusterIP.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,
    /// Node ports by the names of the Service's ports, such as `grpc: 30070` or `mqtt-tls: 30883`.
    /// Has no effect with type ClusterIP. Default: Kubernetes chooses them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "node_ports")]
    pub node_ports: BTreeMap<String, u16>,
    /// Annotations of the Service; load balancers of many clouds are configured by them. At most
    /// 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
    /// Address ranges that may connect to the load balancer, such as `10.0.0.0/8`. Default: all. At
    /// most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 43)))]
    pub load_balancer_source_ranges: Vec<String>,
    /// Address ranges of proxies, which must send the PROXY protocol at all ports of this Service.
    /// The brokers restart when it changes. At most 32. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 43), regex(pattern = RANGE_FORM)))]
    pub proxy_protocol_from: Vec<String>,
    /// As in Kubernetes' Service; has no effect with type ClusterIP. `Local` keeps the addresses of
    /// clients, which an `ipBlock` in `networkPolicy.clients` needs. Default: Cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<TrafficPolicy>,
    /// The `appProtocol` of the port `grpc` in both Services. Istio takes that port for HTTP/2
    /// without TLS by its name, and passes TLS with `tcp`. At most 63 characters. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub app_protocol: Option<String>,
    /// Additional labels. Those of the operator cannot be set. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// The controller that provides the load balancer, such as `service.k8s.aws/nlb`. Only has an
    /// effect with type LoadBalancer, and cannot change then. Default: that of the cloud.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317), regex(pattern = QUALIFIED_PATTERN))]
    pub load_balancer_class: Option<String>,
    /// As in Kubernetes' Service. Brokers listen on IPv6 only where it is the first family of the
    /// Kubernetes cluster. Default: SingleStack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "shapes::ip_family_policy")]
    pub ip_family_policy: Option<String>,
    /// As in Kubernetes' Service. Default: connections go to any broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "shapes::traffic_distribution")]
    pub traffic_distribution: Option<String>,
}

fn node_ports(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "additionalProperties": { "type": "integer", "minimum": 1, "maximum": 65535 },
        "maxProperties": 32,
    })
}

/// How connections from outside of the Kubernetes cluster reach a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TrafficPolicy {
    /// Through any node, whose address they then have.
    Cluster,
    /// Only through nodes with a broker.
    Local,
}

/// From where a Service can be reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// From the pods and nodes of the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// Also through the address of any node, on the ports of `nodePorts`.
    NodePort,
    /// Also through a load balancer that the cloud provides.
    LoadBalancer,
}
