//! Decides which optional objects of a cluster are deleted. Pure.

use serde_json::Value;

use super::Step;
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::object::{Kind, Object};

/// Deletes NetworkPolicy, budget and Services that the operator made for the cluster, and that are
/// not `wanted`. Those of another owner stay, whatever labels they have.
pub(super) fn left(desired: &Desired, observed: &Observed, wanted: &[Object]) -> Vec<Step> {
    let left = observed.objects.iter().filter_map(|((kind, name), there)| {
        let meta = &there["metadata"];
        let mut owners = meta["ownerReferences"].as_array().into_iter().flatten();
        let is_left = matches!(
            kind,
            Kind::NetworkPolicy | Kind::PodDisruptionBudget | Kind::Service
        ) && !wanted.iter().any(|it| it.kind == *kind && it.name == *name)
            && owners.any(|owner| owner["uid"] == desired.owner.uid.as_str())
            && meta["deletionTimestamp"] == Value::Null;
        is_left.then(|| Step::Delete {
            kind: *kind,
            name: name.clone(),
            uid: meta["uid"].as_str().unwrap_or_default().to_owned(),
        })
    });
    left.collect()
}
