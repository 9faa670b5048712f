//! What the operator knows about a PersistentVolumeClaim: to which cluster and node its data
//! belongs, and how large its volume is. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff::Timestamp;
use millrace_crds::Quantity as Amount;

use crate::labels;

/// The claim of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// Name of the claim: `data-`, then the name of the pod.
    pub name: String,
    /// Uid, a precondition of deletion: a claim created again under the same name is never deleted
    /// by mistake.
    pub uid: String,
    /// Time at which the claim was created.
    pub created_at: Option<Timestamp>,
    /// Name of the PersistentVolume, once the claim is bound.
    pub bound_to: Option<String>,
    /// Ordinal of the pod that uses the claim.
    pub ordinal: u32,
    /// Id of the cluster whose data the claim holds, from its annotation.
    pub cluster_id: Option<String>,
    /// Id of the node whose disk the claim is, from its annotation. Set once the node belongs to
    /// the cluster.
    pub node_id: Option<String>,
    /// Value of [`labels::DELETE_WITH`]: the cluster that the claim is deleted with.
    pub heir: Option<String>,
    /// True while Kubernetes deletes the claim.
    pub leaving: bool,
    /// Requested and present size of the volume.
    pub volume: Volume,
    /// All labels.
    pub labels: BTreeMap<String, String>,
    /// All annotations.
    pub annotations: BTreeMap<String, String>,
    /// Result of [`labels::missing_prune_guards`].
    pub missing_guards: BTreeMap<String, String>,
    /// The StorageClass.
    pub class: Option<String>,
    /// The VolumeAttributesClass that the claim asks for.
    pub attributes_class: Option<String>,
}

/// The volume of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Bytes that the claim requests.
    pub asked: u64,
    /// Bytes that the volume has; 0 until it is provisioned.
    pub given: u64,
    /// Why the volume does not grow to the requested size, as Kubernetes reports it.
    pub trouble: Option<String>,
    /// True if the storage driver can expand the volume only while no pod uses it.
    pub is_offline: bool,
    /// Resource version of the claim. A resize names it, so that the API server refuses the write
    /// if the claim has changed since.
    pub version: String,
}

impl Claim {
    /// Extracts the facts from the API server's object.
    #[must_use]
    pub(super) fn read(claim: &PersistentVolumeClaim, ordinal: u32) -> Self {
        let meta = &claim.metadata;
        let annotations = meta.annotations.as_ref();
        let annotation = |key: &str| annotations.and_then(|all| all.get(key).cloned());
        Self {
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            created_at: meta.creation_timestamp.as_ref().map(|at| at.0),
            bound_to: claim.spec.as_ref().and_then(|it| it.volume_name.clone()),
            ordinal,
            node_id: annotation(labels::NODE_ID),
            cluster_id: annotation(labels::CLUSTER_ID),
            heir: annotation(labels::DELETE_WITH),
            leaving: meta.deletion_timestamp.is_some(),
            volume: Volume::read(claim),
            labels: meta.labels.clone().unwrap_or_default(),
            annotations: annotations.cloned().unwrap_or_default(),
            missing_guards: labels::missing_prune_guards(meta),
            class: claim
                .spec
                .as_ref()
                .and_then(|it| it.storage_class_name.clone()),
            attributes_class: claim
                .spec
                .as_ref()
                .and_then(|it| it.volume_attributes_class_name.clone()),
        }
    }
}

impl Volume {
    /// Bytes above the present capacity that a claim requests after its growth was taken back.
    /// Kubernetes allows a lower request only if it still exceeds the capacity. The provider rounds
    /// the difference up or fails at it; [`Volume::is_growing`] ignores it.
    pub const EXCESS: u64 = 1 << 20;

    /// Whether the volume is provisioned.
    #[must_use]
    pub const fn is_there(&self) -> bool {
        self.given > 0
    }

    /// Whether the claim requests more than the volume has, beyond [`Volume::EXCESS`].
    #[must_use]
    pub const fn is_growing(&self) -> bool {
        self.is_there() && self.asked > self.given + Self::EXCESS
    }

    /// Bytes that the volume has or, while it is provisioned or grows, will have.
    #[must_use]
    pub fn size(&self) -> u64 {
        match self.is_there() && !self.is_growing() {
            true => self.asked.min(self.given),
            false => self.asked,
        }
    }

    fn read(claim: &PersistentVolumeClaim) -> Self {
        let spec = claim.spec.as_ref();
        let requests = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        let status = claim.status.as_ref();
        let capacity = status.and_then(|status| status.capacity.as_ref());
        Self {
            asked: bytes(requests.and_then(|requests| requests.get(STORAGE))),
            given: bytes(capacity.and_then(|capacity| capacity.get(STORAGE))),
            trouble: status.and_then(trouble),
            is_offline: status
                .and_then(failure)
                .is_some_and(|said| said.contains(IN_USE)),
            version: claim.metadata.resource_version.clone().unwrap_or_default(),
        }
    }
}

/// Name of the resource in a claim's requests and capacity.
pub(super) const STORAGE: &str = "storage";

fn bytes(quantity: Option<&Quantity>) -> u64 {
    let amount = quantity.and_then(|quantity| Amount::parse(&quantity.0));
    amount.and_then(Amount::whole).unwrap_or_default()
}

/// gRPC code by which a CSI driver refuses to expand a volume that is in use.
const IN_USE: &str = "FailedPrecondition";

/// Message of a failed expansion that Kubernetes keeps retrying.
fn failure(status: &PersistentVolumeClaimStatus) -> Option<String> {
    said(status, &["ControllerResizeError", "NodeResizeError"])
}

/// Why Kubernetes could not expand the volume.
fn trouble(status: &PersistentVolumeClaimStatus) -> Option<String> {
    if let Some(failed) = failure(status) {
        return Some(failed);
    }
    let states = status.allocated_resource_statuses.as_ref();
    let state = states.and_then(|states| states.get(STORAGE))?;
    // Kubernetes has given up on the expansion, and no condition contains the reason any more.
    let is_final = state.ends_with("Infeasible");
    is_final.then(|| "the storage provider cannot make it that large".to_owned())
}

/// Message of the first condition that has one of these types and is true.
fn said(status: &PersistentVolumeClaimStatus, types: &[&str]) -> Option<String> {
    let mut conditions = status.conditions.iter().flatten();
    let found = conditions.find(|it| types.contains(&it.type_.as_str()) && it.status == "True");
    found.map(|condition| condition.message.clone().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(status: &Value) -> Volume {
        let claim = json!({
            "metadata": { "name": "data-main-0", "resourceVersion": "7" },
            "spec": { "resources": { "requests": { "storage": "20Gi" } } },
            "status": status,
        });
        Claim::read(&serde_json::from_value(claim).unwrap(), 0).volume
    }

    #[test]
    fn a_claim_without_a_volume_has_nothing_yet() {
        let volume = read(&json!({ "phase": "Pending" }));

        assert!(!volume.is_there());
        assert_eq!((volume.asked, volume.version.as_str()), (20 << 30, "7"));
    }

    #[test]
    fn what_failed_to_grow_says_why() {
        let capacity = json!({ "storage": "10Gi" });
        let failed = json!({ "capacity": capacity, "conditions": [
            { "type": "Resizing", "status": "True" },
            { "type": "NodeResizeError", "status": "True", "message": "no space in the pool" },
        ] });
        let in_use = json!({ "capacity": capacity, "conditions": [{
            "type": "ControllerResizeError", "status": "True",
            "message": "rpc error: code = FailedPrecondition desc = volume is published",
        }] });
        let given_up = json!({
            "capacity": capacity,
            "allocatedResourceStatuses": { "storage": "ControllerResizeInfeasible" },
        });
        let grows = json!({
            "capacity": capacity,
            "allocatedResourceStatuses": { "storage": "NodeResizeInProgress" },
            "conditions": [{ "type": "FileSystemResizePending", "status": "True" }],
        });

        assert_eq!(
            read(&failed).trouble.as_deref(),
            Some("no space in the pool")
        );
        assert!(read(&given_up).trouble.is_some());
        let is_offline = [&failed, &in_use].map(|status| read(status).is_offline);
        assert_eq!(is_offline, [false, true]);
        assert_eq!(read(&grows).trouble, None);
        assert_eq!(read(&grows).given, 10 << 30);
    }
}
