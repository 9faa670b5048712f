//! Settings for TLS, and the status of the cluster's own authority.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::{HOST_PATTERN, SUBDOMAIN_PATTERN};
use crate::listeners::TlsMode;

/// Certificates of the brokers.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(
        "!has(self.grpc) || self.grpc == 'Optional' || !has(self.nodes) || self.nodes == 'Managed'"
    )
    .message("needs nodes: Managed, by which the operator reaches the brokers with TLS")
    .field_path(".grpc")
)]
pub struct Tls {
    /// Name of a Secret of type `kubernetes.io/tls` in the cluster's namespace, with a certificate
    /// for clients. It must be valid for `NAME.NAMESPACE.svc` and `*.NAME-nodes.NAMESPACE.svc`.
    /// Running brokers load a renewed certificate within two minutes; a change of the name restarts
    /// them. Default: clients see the certificates of `nodes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub secret_name: Option<String>,
    /// With `Managed`, the cluster has a CA of its own, and the operator gives each broker
    /// a certificate for connections with other brokers and clients. With `None`, it gives and
    /// renews none. Can be changed at any time, without a restart. Default: Managed.
    // Without a default in the schema: an older definition would refuse `tls` without `secretName`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "node_certificates")]
    pub nodes: Option<NodeCertificates>,
    /// Further DNS names and IP addresses in the certificates of `nodes`, for clients outside the
    /// Kubernetes cluster. Can be changed at any time, without a restart. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 253), regex(pattern = HOST_PATTERN)))]
    pub extra_hosts: Vec<String>,
    /// `Required` closes connections without TLS at the port for gRPC, and `RequiredInEnforce` does
    /// so while `auth.mode` is `Enforce`. The brokers restart when it changes. Default: Optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc: Option<TlsMode>,
}

/// Whether the operator gives the brokers certificates. None of the words is `Off`, which kubectl
/// reads as `false`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCertificates {
    /// The operator gives each broker a certificate of the cluster's own authority.
    #[default]
    Managed,
    /// The operator gives the brokers no certificates, and renews none.
    None,
}

fn node_certificates(_: &mut SchemaGenerator) -> Schema {
    let values = [NodeCertificates::Managed, NodeCertificates::None];
    json_schema!({ "type": "string", "enum": values })
}

/// The authority that signs the certificates of the brokers.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AuthorityStatus {
    /// SHA-256 of its certificate, in hexadecimal digits.
    #[schemars(length(max = 64))]
    pub fingerprint: String,
    /// Time at which its certificate ends. The operator replaces the CA a year before.
    pub expires_at: Time,
    /// Step of the change from an earlier CA: `Trust` both, `Sign` by the new one, `Forget`
    /// the old one. Absent when no change is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub step: Option<String>,
    /// Time at which that step began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step_since: Option<Time>,
    /// Time since which the brokers refuse connections among themselves that are not encrypted.
    /// Absent while a broker needs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_required_since: Option<Time>,
}
