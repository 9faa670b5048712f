//! Tells each broker what Kubernetes decides only after its pod was created: its zone, and its
//! address for clients outside. Pure.

use super::Step;
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::outside;
use crate::labels;

/// One step for each annotation that is missing or outdated.
pub(super) fn whereabouts(desired: &Desired, observed: &Observed) -> Vec<Step> {
    let mut steps = Vec::new();
    for pod in observed.pods.iter().filter(|pod| !pod.leaving) {
        let annotate = |key, value| Step::Annotate {
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            key,
            value,
        };
        let machine = pod
            .machine
            .as_ref()
            .and_then(|it| observed.machines.get(it));
        if let Some(machine) = machine.filter(|_| desired.tells_zone && !pod.knows_zone) {
            steps.push(annotate(
                labels::MACHINE_ZONE.to_owned(),
                machine.zone.clone(),
            ));
        }
        for listener @ (kind, _) in outside::listeners(desired) {
            let ordinal = desired.key.ordinal(&pod.name);
            let address = ordinal.and_then(|it| outside::address(desired, observed, listener, it));
            let address = address.map(|address| address.to_string());
            let news = address.filter(|it| pod.advertised.get(kind.name) != Some(it));
            steps.extend(news.map(|address| annotate(labels::advertised(kind.name), address)));
        }
    }
    steps
}
