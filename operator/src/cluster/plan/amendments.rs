//! Adds to existing claims and Secrets what the spec asks for, and guards the claims and the CA's
//! Secret against pruning. Pure.
//!
//! The guards are not in the claim template: after a rollback, a released operator could not apply
//! such a StatefulSet. Nor is the VolumeAttributesClass, which an older API server drops there.

use millrace_crds::Reconcile;
use serde_json::json;

use super::{Plan, Step};
use crate::cluster::certificates::AuthorityState;
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Claim, Observed};

pub(super) fn amendments(desired: &Desired, observed: &Observed, plan: &Plan) -> Vec<Step> {
    if desired.reconcile != Reconcile::Active {
        return Vec::new();
    }
    let (known, mut steps) = (&observed.certificates, Vec::new());
    if matches!(known.authority, AuthorityState::Present { .. }) && !known.missing_guards.is_empty()
    {
        let patch = json!({ "metadata": { "annotations": known.missing_guards } });
        steps.push(Step::AmendSecret(desired.key.authority_secret(), patch));
    }
    for name in &observed.unlabelled_secrets {
        let patch = json!({ "metadata": { "labels": desired.labels } });
        steps.push(Step::AmendSecret(name.clone(), patch));
    }
    let id = Some(desired.cluster_id.as_str());
    let ours = observed
        .claims
        .iter()
        .filter(|it| !it.leaving && it.cluster_id.as_deref() == id);
    steps.extend(ours.clone().filter_map(|claim| metadata(desired, claim)));
    // Kubernetes may refuse the class for good, which must not hide what other work waits for.
    if plan.waiting.is_some() || !plan.steps.is_empty() {
        return steps;
    }
    let class = &desired.disk.attributes_class;
    let lacks =
        |it: &&Claim| class.is_some() && it.volume.is_there() && it.attributes_class != *class;
    let patch = json!({ "spec": { "volumeAttributesClassName": class } });
    steps.extend(
        ours.filter(lacks)
            .map(|it| Step::AmendClaim(it.name.clone(), patch.clone())),
    );
    steps
}

fn metadata(desired: &Desired, claim: &Claim) -> Option<Step> {
    let mut labels = desired.disk.labels.clone();
    labels.retain(|key, value| claim.labels.get(key) != Some(value));
    let mut annotations = claim.missing_guards.clone();
    annotations.extend(desired.disk.annotations.clone());
    annotations.retain(|key, value| claim.annotations.get(key) != Some(value));
    (!labels.is_empty() || !annotations.is_empty()).then(|| {
        let patch = json!({ "metadata": { "labels": labels, "annotations": annotations } });
        Step::AmendClaim(claim.name.clone(), patch)
    })
}
