//! Additions to the pods of a cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EnvVar, PodSecurityContext, Volume, VolumeMount};
use kube::KubeSchema;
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
    .field_path(".volumeMounts")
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
    /// Additional volumes, as in Kubernetes' Pod: ConfigMaps, Secrets, claims, empty directories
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
}
