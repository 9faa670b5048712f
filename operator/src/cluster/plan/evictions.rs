//! Decides which broker pods may be evicted now. Pure.
//!
//! Kubernetes counts only ready pods. A ready broker may still have to catch up, and a shard may
//! have lost replicas while all brokers serve. Promises, for three brokers or more: no broker that
//! serves may be evicted while that could cost a shard its majority, or while the operator restarts
//! or removes a broker itself. If exactly one broker does not serve, it may always be evicted.

use super::NODES_ASKED_MIN;
use crate::cluster::build::Evictions;
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Pod};
use crate::cluster::losses::surviving;

/// Decides the evictions; `desired` must have the present number of brokers.
pub(super) fn evictions(desired: &Desired, observed: &Observed) -> Evictions {
    let usual = Evictions::usual(desired.replicas);
    // Before the founding there is nothing to protect, and in a small cluster every eviction
    // interrupts the service.
    let few = (desired.replicas as usize) < NODES_ASKED_MIN;
    let Some(view) = surviving(desired, observed).filter(|_| !few) else {
        return usual;
    };
    let serves = |pod: &&Pod| pod.ready && !pod.leaving;
    let serving = observed.pods.iter().filter(serves).count();
    let missing = (desired.replicas as usize).saturating_sub(serving);
    let operation = observed.status.as_ref().and_then(|s| s.operation.as_ref());
    let has_spare = operation.is_none() && view.fragile(desired).is_empty();
    let votes_unready = |pod: &Pod| !pod.ready && !pod.leaving && observed.is_up(pod);
    match missing {
        0 if has_spare => usual,
        1 if !has_spare && observed.pods.iter().any(votes_unready) => Evictions::Nobody,
        1 => Evictions::Unready,
        _ => Evictions::Nobody,
    }
}
