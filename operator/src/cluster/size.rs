//! Decides how many brokers a cluster should have now. Pure.
//!
//! Promises: a smaller `spec.replicas` alone removes no broker that belongs to the cluster or may
//! belong to it, because its replicas would be lost. The broker is removed after they have moved.

use millrace_crds::FoundingStatus;

use super::desired::{Desired, NODES_MAX};
use super::facts::{Claim, Observed, Said};
use super::object::Kind;
use super::plan::{leaving_broker, size_while_moving};

/// The number of broker pods that should exist: `spec.replicas`, or more while further brokers hold
/// data or the disks move to another StorageClass. Hibernation does not change it.
#[must_use]
pub fn size(desired: &Desired, observed: &Observed) -> u32 {
    if let Some(before) = leaving_broker(desired, observed) {
        return before;
    }
    let held = (desired.replicas..NODES_MAX)
        .rev()
        .find(|ordinal| is_held(desired, observed, *ordinal));
    let held = held.map_or(desired.replicas, |last| last + 1);
    held.max(size_while_moving(desired, observed).unwrap_or_default())
}

/// Replicas of the existing StatefulSet; 0 if there is none.
fn made(desired: &Desired, observed: &Observed) -> u64 {
    let key = (Kind::StatefulSet, desired.key.stateful_set());
    let set = observed.objects.get(&key);
    let replicas = set.and_then(|set| set["spec"]["replicas"].as_u64());
    replicas.unwrap_or_default()
}

/// Whether the broker with this ordinal belongs to the cluster, or may because it does not answer.
fn is_held(desired: &Desired, observed: &Observed, ordinal: u32) -> bool {
    let named = |claim: &Claim| {
        let ours = claim.cluster_id.as_deref() == Some(desired.cluster_id.as_str());
        claim.ordinal == ordinal && ours && claim.node_id.is_some()
    };
    if observed.claims.iter().any(named) {
        return true;
    }
    if u64::from(ordinal) >= made(desired, observed) {
        return false;
    }
    match observed.brokers.get(&desired.key.pod(ordinal)) {
        None => false,
        Some(Said::Nothing(_) | Said::Member { .. }) => true,
        Some(Said::Empty { node_id }) => {
            let founding = observed.status.as_ref().and_then(|s| s.founding.as_ref());
            founding.is_some_and(|founding| is_founder(founding, node_id))
        }
    }
}

fn is_founder(founding: &FoundingStatus, node_id: &str) -> bool {
    let mut founders = founding.founders.iter();
    founders.any(|founder| founder.node_id == node_id)
}
