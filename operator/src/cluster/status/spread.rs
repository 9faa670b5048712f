//! Finds brokers that one failure would take together. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use millrace_crds::{BrokerClusterStatus, NodeStatus, Spread, SpreadingStatus};

use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Pod};
use crate::cluster::sharing;

/// The next value of `status.spreading`. Only a change of the members makes a move due, so neither
/// a new cluster nor a new operator begins one.
pub(super) fn spreading(
    desired: &Desired,
    observed: &Observed,
    status: &BrokerClusterStatus,
) -> Option<SpreadingStatus> {
    let known = status.spreading.clone();
    if known.as_ref().is_some_and(|it| it.uid.is_some()) {
        return known;
    }
    let pairs = sharing::pairs(desired, observed);
    if desired.spread != Spread::Preferred || (pairs == 0 && sharing::is_placed(desired, observed))
    {
        return None;
    }
    let before = observed.status.as_ref()?;
    let ids = |nodes: &[NodeStatus]| -> Vec<Option<String>> {
        nodes.iter().map(|it| it.node_id.clone()).collect()
    };
    let members = ids(&before.nodes);
    let has_changed = before.founding.as_ref().is_some_and(|it| it.done)
        && desired.replicas_asked >= sharing::BROKERS_MIN
        && before.spreading.iter().all(|it| it.uid.is_none())
        && members.iter().any(Option::is_some)
        && members != ids(&status.nodes);
    let (since, uid) = (Time(observed.now), None);
    known.or(has_changed.then_some(SpreadingStatus { since, pairs, uid }))
}

/// Warns if `spec.replaceLostAfter` cannot work.
pub(super) fn unreadable(desired: &Desired, observed: &Observed) -> Option<String> {
    let text = "spec.replaceLostAfter has no effect: the operator may not get and list Nodes, or \
                get PersistentVolumes. Give its ServiceAccount a ClusterRole with these rights";
    let is_wanted = desired.replace_lost_after.is_some();
    (is_wanted && observed.placement.is_forbidden).then(|| text.to_owned())
}

/// Names the machine or else the zone with most brokers, if others are known.
pub(super) fn majority_together(desired: &Desired, observed: &Observed) -> Option<String> {
    let within = |what: &str, others: &BTreeSet<String>, place: fn(&Pod) -> Option<&String>| {
        let mut places = BTreeMap::<&String, Vec<&str>>::new();
        for pod in &observed.pods {
            let stays = desired
                .key
                .ordinal(&pod.name)
                .is_some_and(|it| it < desired.replicas);
            if let Some(place) = place(pod).filter(|_| stays) {
                places.entry(place).or_default().push(&pod.name);
            }
        }
        let is_majority = |pods: &[&str]| pods.len() > desired.replicas as usize / 2;
        let (place, pods) = places.iter().find(|(_, pods)| is_majority(pods))?;
        (places.len() > 1 || others.iter().any(|it| it != *place)).then(|| {
            let pods = pods.join(", ");
            format!(
                "{what} {place} has most brokers, so its failure would stop the cluster: {pods}"
            )
        })
    };
    let usable = &observed.placement.usable;
    within("machine", usable, |pod| pod.machine.as_ref())
        .or_else(|| within("zone", &BTreeSet::new(), |pod| pod.zone.as_ref()))
}
