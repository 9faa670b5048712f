//! The StatefulSet, through which each broker pod keeps its name and its disk.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use super::{meta, pod};
use crate::cluster::claim::STORAGE;
use crate::cluster::desired::Desired;
use crate::{hash, labels, names};

/// Number of old revisions that Kubernetes keeps. The operator never rolls back to one.
const REVISIONS_KEPT: i32 = 2;

/// Builds the StatefulSet. `OnDelete`, because only the operator knows when a broker may stop.
/// `Parallel`, because brokers wait for each other before they are ready, and an ordered start
/// would never get past the first. The claims are retained when the StatefulSet is deleted or
/// scaled down.
pub(super) fn stateful_set(desired: &Desired) -> StatefulSet {
    StatefulSet {
        metadata: meta(desired, desired.key.stateful_set()),
        spec: Some(StatefulSetSpec {
            replicas: match desired.hibernates {
                true => Some(0),
                false => i32::try_from(desired.replicas).ok(),
            },
            service_name: Some(desired.key.nodes_service()),
            pod_management_policy: Some("Parallel".to_owned()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".to_owned()),
                ..StatefulSetUpdateStrategy::default()
            }),
            revision_history_limit: Some(REVISIONS_KEPT),
            persistent_volume_claim_retention_policy: Some(
                StatefulSetPersistentVolumeClaimRetentionPolicy {
                    when_deleted: Some("Retain".to_owned()),
                    when_scaled: Some("Retain".to_owned()),
                },
            ),
            selector: LabelSelector {
                match_labels: Some(labels::selector(&desired.key)),
                ..LabelSelector::default()
            },
            template: pod::template(desired),
            volume_claim_templates: Some(vec![claim(desired)]),
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    }
}

/// Builds the claim template. Kubernetes allows no change of it, so that a different template means
/// deleting the StatefulSet and creating it again.
fn claim(desired: &Desired) -> PersistentVolumeClaim {
    let id = desired.cluster_id.as_str().to_owned();
    let (mut all_labels, mut annotations) = (
        desired.disk.labels.clone(),
        desired.disk.annotations.clone(),
    );
    if !all_labels.is_empty() || !annotations.is_empty() {
        let hash = hash::of_json(&(&all_labels, &annotations));
        annotations.insert(labels::METADATA_HASH.to_owned(), hash);
    }
    all_labels.extend(labels::common(&desired.key));
    annotations.insert(labels::CLUSTER_ID.to_owned(), id);
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(names::DATA_VOLUME.to_owned()),
            labels: Some(all_labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
            storage_class_name: desired.disk.class.clone(),
            resources: Some(VolumeResourceRequirements {
                requests: Some(BTreeMap::from([(
                    STORAGE.to_owned(),
                    desired.disk.size.quantity(),
                )])),
                ..VolumeResourceRequirements::default()
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        ..PersistentVolumeClaim::default()
    }
}
