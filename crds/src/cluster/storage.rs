//! Settings for the disks of a cluster's brokers: their size, how they grow, and how long they are
//! kept.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use kube::core::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{SUBDOMAIN_PATTERN, annotations, labels};
use crate::Size;
use crate::rules::bytes_from;

/// The disks of the brokers: each broker has its own.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.storageClassName) || !has(oldSelf.storageClassName)")
        .message("cannot be removed: name the class that the disks should have")
        .field_path(".storageClassName"),
    validation = Rule::new(
        "!has(self.reserve) || \
         quantity(string(self.reserve)).compareTo(quantity(string(self.size))) < 0"
    )
    .message("must be smaller than size")
    .field_path(".reserve"),
    validation = Rule::new(
        "!has(self.autoExpand) || \
         quantity(string(self.autoExpand.max)).compareTo(quantity(string(self.size))) >= 0"
    )
    .message("must be at least size")
    .field_path(".autoExpand.max")
)]
pub struct Storage {
    /// Minimum size of each disk, as a quantity. At least 1Gi, default 10Gi. Can be raised at any
    /// time: disks grow while they are in use, even when they are full. Disks never shrink. A
    /// larger size that no disk has reached yet can be taken back, down to the size of the smallest
    /// disk.
    #[serde(default = "size")]
    #[x_kube(validation = bytes_from("1Gi"))]
    pub size: Size,
    /// StorageClass of the disks. Default: the default of the Kubernetes cluster. A change moves
    /// the data to new disks, with one additional broker, and deletes the old ones. Cannot be
    /// removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub storage_class_name: Option<String>,
    /// Free space below which a broker refuses publishes, as a quantity; consumers can still
    /// acknowledge messages. At least 16Mi, default 64Mi. A change restarts the brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from("16Mi"))]
    pub reserve: Option<Size>,
    /// Lets disks grow automatically when they fill up. Default: their size is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_expand: Option<AutoExpand>,
    /// Whether disks that no broker needs any more are deleted.
    #[serde(default)]
    pub retention: ClaimRetention,
    /// Additional labels of the claims, also of existing ones. A label that is removed here stays
    /// on these. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations of the claims, which are treated like `labels`. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
    /// VolumeAttributesClass that each claim gets once it is bound. Needs Kubernetes 1.34. Default:
    /// the claims keep what they have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub volume_attributes_class_name: Option<String>,
}

/// When and how far disks grow automatically. Each disk grows on its own.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoExpand {
    /// Size beyond which no disk grows automatically, as a quantity. At least `size`.
    #[x_kube(validation = bytes_from("1Gi"))]
    pub max: Size,
    /// Free space below which a disk grows, in percent of its size. 5 to 50, default 20.
    #[serde(default = "free_percent")]
    #[schemars(range(min = 5, max = 50))]
    pub free_percent: u32,
    /// Growth in one step, in percent of the disk's size, rounded up to whole Gi. 10 to 100,
    /// default 50: many storage providers allow a disk to grow only every few hours.
    #[serde(default = "step_percent")]
    #[schemars(range(min = 10, max = 100))]
    pub step_percent: u32,
}

/// Whether disks that no broker needs any more are deleted.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRetention {
    /// Applies to all disks when the BrokerCluster is deleted. Default: Retain. A BrokerCluster
    /// that is created again with the same name finds its messages on them.
    #[serde(default)]
    pub when_deleted: Keeping,
    /// Applies to the disks of brokers that are removed because `replicas` was lowered. Their
    /// messages have moved to the other brokers before. Default: Retain.
    #[serde(default)]
    pub when_scaled: Keeping,
}

/// Whether a claim, and with it the disk, is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Keeping {
    /// The claim stays until somebody deletes it.
    #[default]
    Retain,
    /// The operator deletes the claim.
    Delete,
}

/// Rule: a lowered size must not be below the size of any disk. It is a rule of the whole object,
/// because it compares the spec with the status.
pub(super) fn no_smaller_than_the_disks() -> Rule {
    Rule::new(
        "quantity(string(self.spec.storage.size)).compareTo(\
         quantity(string(oldSelf.spec.storage.size))) >= 0 || \
         !has(oldSelf.status) || !has(oldSelf.status.nodes) || \
         !oldSelf.status.nodes.exists(n, has(n.diskSize)) || \
         oldSelf.status.nodes.exists(n, has(n.diskSize) && \
         quantity(n.diskSize).compareTo(quantity(string(self.spec.storage.size))) <= 0)",
    )
    .message("disks can grow, not shrink: the smallest one has more")
    .field_path(".spec.storage.size")
}

fn size() -> Size {
    Size::new("10Gi")
}

const fn free_percent() -> u32 {
    20
}

const fn step_percent() -> u32 {
    50
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            size: size(),
            storage_class_name: None,
            reserve: None,
            auto_expand: None,
            retention: ClaimRetention::default(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            volume_attributes_class_name: None,
        }
    }
}
