//! Additions to the pods of a cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, EnvFromSource, EnvVar, HostAlias, PodDNSConfig, PodSecurityContext, Volume,
    VolumeMount,
};
use kube::KubeSchema;
use kube::core::Rule;
use serde::{Deserialize, Serialize};

use super::{SUBDOMAIN_PATTERN, annotations, labels, shapes};

/// Additions to the pods of a cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(
        "!has(self.volumeMounts) || self.volumeMounts.all(mount, has(self.volumes) && \
         self.volumes.exists(volume, volume.name == mount.name))"
    )
    .message("must each name one of volumes")
    .field_path(".volumeMounts"),
    validation = mounts_known_volumes("initContainers"),
    validation = mounts_known_volumes("sidecars"),
    validation = Rule::new(
        "!has(self.sidecars) || !has(self.initContainers) || \
         self.sidecars.all(one, self.initContainers.all(other, one.name != other.name))"
    )
    .message("must have other names than initContainers")
    .field_path(".sidecars")
)]
pub struct Pod {
    /// Additional labels. Those of the operator cannot be set. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations. Those of the operator cannot be set. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
    /// Additional environment variables of the broker, as in Kubernetes' Pod. Those of the operator
    /// cannot be set. At most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::env")]
    pub env: Vec<EnvVar>,
    /// Additional volumes, as in Kubernetes' Pod: ConfigMaps, Secrets, PVCs, empty directories
    /// and volumes of CSI drivers. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::volumes")]
    pub volumes: Vec<Volume>,
    /// Paths at which the broker mounts the volumes, as in Kubernetes' Pod. At most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::volume_mounts")]
    pub volume_mounts: Vec<VolumeMount>,
    /// User and groups of the broker, as in Kubernetes' Pod. On OpenShift, a cluster that names no
    /// user or group gets those of its namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "shapes::security_context")]
    pub security_context: Option<PodSecurityContext>,
    /// An existing ServiceAccount for the pods. Its token is not mounted. Default: the operator
    /// creates one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub service_account_name: Option<String>,
    /// ConfigMaps and Secrets whose keys become environment variables of the broker. Those of the
    /// operator win. At most 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::env_from")]
    pub env_from: Vec<EnvFromSource>,
    /// Containers that run to their end before the broker starts, with its restricted privileges.
    /// At most 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::containers")]
    pub init_containers: Vec<Container>,
    /// Containers that start after `initContainers` and stop after the broker, with its restricted
    /// privileges. At most 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::containers")]
    pub sidecars: Vec<Container>,
    /// Additional settings of the resolver, as in Kubernetes' Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "shapes::dns_config")]
    pub dns_config: Option<PodDNSConfig>,
    /// Additional lines of `/etc/hosts`, as in Kubernetes' Pod. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "shapes::host_aliases")]
    pub host_aliases: Vec<HostAlias>,
    /// RuntimeClass of the pods. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub runtime_class_name: Option<String>,
    /// Scheduler of the pods. Default: that of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub scheduler_name: Option<String>,
}

/// Rule: additional containers mount only additional volumes, and so neither data nor tokens.
fn mounts_known_volumes(field: &str) -> Rule {
    Rule::new(format!(
        "!has(self.{field}) || self.{field}.all(it, !has(it.volumeMounts) || \
         it.volumeMounts.all(mount, has(self.volumes) && \
         self.volumes.exists(volume, volume.name == mount.name)))"
    ))
    .message("must mount only what volumes names")
    .field_path(format!(".{field}"))
}
