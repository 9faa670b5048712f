//! Settings for the NetworkPolicy of a cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shapes;

/// Limits connections to the brokers, as far as the network of the Kubernetes cluster enforces
/// NetworkPolicies.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkRules {
    /// With `Managed`, the operator keeps a NetworkPolicy with the cluster's name: brokers and the
    /// operator reach the ports that they need, clients and monitoring only theirs. `None` deletes
    /// it. Default: None.
    #[serde(default)]
    pub mode: NetworkMode,
    /// Pods, namespaces and address ranges that may connect as clients, as in Kubernetes'
    /// NetworkPolicy: a `podSelector` alone means pods of the cluster's own namespace. At most 32.
    /// Default: everybody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::network_peers")]
    pub clients: Vec<NetworkPolicyPeer>,
    /// The same for the port of metrics and health. The probes of Kubernetes always get through. At
    /// most 32. Default: everybody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::network_peers")]
    pub metrics: Vec<NetworkPolicyPeer>,
    /// Which pods of the operator's namespace reach the port for gRPC without being in `clients`.
    /// Only the operator's own reach the control port. Default: AllPods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator_namespace: Option<OperatorNamespace>,
    /// The service mesh that the brokers are in, if the policy has to let its traffic through.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<Mesh>,
}

/// The pods of the operator's namespace that count as clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OperatorNamespace {
    /// Every pod.
    AllPods,
    /// The operator and the pod of `helm test`.
    OperatorPods,
}

/// A service mesh that needs rules of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Mesh {
    /// No mesh, or one with sidecars.
    None,
    /// Istio's ambient mode, which tunnels all connections through port 15008.
    IstioAmbient,
}

/// Whether the operator keeps a NetworkPolicy for a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum NetworkMode {
    /// It has none, and deletes the one that it made.
    #[default]
    None,
    /// It has one for each cluster.
    Managed,
}
