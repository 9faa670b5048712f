//! Finds a majority of the brokers that one failure would take. Pure.

use std::collections::BTreeMap;

use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Pod};

/// Names the machine or else the zone with most brokers, if the others show that there are more.
pub(super) fn majority_together(desired: &Desired, observed: &Observed) -> Option<String> {
    let within = |what: &str, place: fn(&Pod) -> Option<&String>| {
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
        (places.len() > 1).then(|| {
            let pods = pods.join(", ");
            format!(
                "{what} {place} has most brokers, so its failure would stop the cluster: {pods}"
            )
        })
    };
    within("machine", |pod| pod.machine.as_ref())
        .or_else(|| within("zone", |pod| pod.zone.as_ref()))
}
