//! Counts the brokers that serve, and decides whether they have a majority of the votes. Pure.

use super::Inputs;
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Claim, Observed, Pod, Said, View};
use crate::cluster::losses::surviving;
use crate::cluster::size::size;
use crate::reasons;

/// The brokers of a cluster, as the conditions count them.
#[derive(Clone, Debug, Default)]
pub(super) struct Crew {
    /// Number of broker pods that should exist.
    pub(super) size: usize,
    /// Number of nodes with a vote; at least 1.
    pub(super) voters: usize,
    /// Number of nodes with a vote that serve.
    pub(super) serving: usize,
    /// Why each of the other pods does not serve.
    pub(super) down: Vec<String>,
    /// Number of pods in `down` that only wait until their old replicas have been replaced.
    pub(super) outdated: usize,
}

impl Crew {
    /// Whether the nodes that serve have a majority of the votes.
    pub(super) fn is_enough(&self) -> bool {
        self.serving > self.voters / 2
    }

    /// Describes the missing brokers, for a condition.
    pub(super) fn shortage(&self) -> String {
        let Self { size, down, .. } = self;
        let up = size.saturating_sub(down.len());
        format!("{up} of {size} brokers serve; {}", down.join("; "))
    }
}

/// Counts the brokers; `None` if they were not observed.
pub(super) fn crew(inputs: Inputs<'_>) -> Option<Crew> {
    let (desired, observed) = (inputs.desired?, inputs.observed?);
    let brokers = size(desired, observed);
    let mut down = Vec::new();
    let (mut serving, mut outdated) = (0, 0);
    for ordinal in 0..brokers {
        let name = desired.key.pod(ordinal);
        let pod = observed.pods.iter().find(|pod| pod.name == name);
        match pod {
            Some(pod) if pod.ready && !pod.leaving => {
                serving += usize::from(votes(observed, pod, ordinal));
            }
            Some(pod) => match old_replicas(observed, pod) {
                Some(why) => {
                    outdated += 1;
                    down.push(why);
                }
                None => down.push(why(pod)),
            },
            None => down.push(match observed.missing.get(&name) {
                Some(trouble) => trouble.message.clone(),
                None => format!("there is no pod {name}"),
            }),
        }
    }
    Some(Crew {
        size: brokers as usize,
        voters: voters(desired, observed).max(1),
        serving,
        down,
        outdated,
    })
}

/// Why a pod with an outdated disk does not serve yet; `None` for other pods.
fn old_replicas(observed: &Observed, pod: &Pod) -> Option<String> {
    let said = observed.brokers.get(&pod.name).filter(|_| !pod.leaving)?;
    (!said.outdated().is_empty()).then(|| {
        format!(
            "pod {} has an old disk, as after the restore of a snapshot: its replicas do not vote, \
             and the other brokers replace them",
            pod.name
        )
    })
}

/// How to repair the first pod that may have lost its machine. Only a person can know that it has.
pub(super) fn remedy(inputs: Inputs<'_>) -> Option<String> {
    let (desired, observed) = (inputs.desired?, inputs.observed?);
    observed.pods.iter().find_map(|pod| {
        let name = &pod.name;
        let is_silent = observed.brokers.get(name).and_then(Said::node_id).is_none();
        if pod.leaving {
            return (is_silent && !pod.ready).then(|| {
                format!(
                    "If the machine of pod {name} is gone, delete its Node or taint it with \
                     node.kubernetes.io/out-of-service"
                )
            });
        }
        pod.trouble
            .as_ref()
            .filter(|it| it.reason == reasons::POD_UNSCHEDULABLE)?;
        let ordinal = desired.key.ordinal(name)?;
        let claim = observed.claims.iter().find(|it| it.ordinal == ordinal)?;
        let action = match &claim.node_id {
            Some(id) if desired.replace_nodes.contains(id) => return None,
            Some(id) => format!("add {id} to spec.replaceNodes"),
            None if claim.volume.given == 0 => return None,
            None => format!("delete PVC {} and the pod", claim.name),
        };
        Some(format!(
            "If the volume of pod {name} is lost for good, {action}"
        ))
    })
}

/// Why a pod does not serve.
pub(super) fn why(pod: &Pod) -> String {
    let name = &pod.name;
    match (&pod.trouble, &pod.waits_for) {
        _ if pod.leaving => format!("pod {name} is stopping"),
        (Some(trouble), _) => trouble.message.clone(),
        (None, Some(what)) => format!("pod {name} waits for its {what}"),
        (None, None) => format!("pod {name} is not ready"),
    }
}

fn voters(desired: &Desired, observed: &Observed) -> usize {
    let seen = |view: &View| view.nodes.values().filter(|node| node.votes > 0).count();
    match surviving(desired, observed).as_ref().map(seen) {
        Some(count) if count > 0 => count,
        _ => observed
            .claims
            .iter()
            .filter(|claim| claim.node_id.is_some())
            .count(),
    }
}

/// Whether the node in a pod has a vote. Assumed if no broker reports the votes.
fn votes(observed: &Observed, pod: &Pod, ordinal: u32) -> bool {
    let claimed = |claim: &&Claim| claim.ordinal == ordinal;
    let node = match observed.brokers.get(&pod.name).and_then(Said::node_id) {
        Some(node) => Some(node),
        None => {
            let claim = observed.claims.iter().find(claimed);
            claim.and_then(|claim| claim.node_id.as_deref())
        }
    };
    let (Some(node), Some(view)) = (node, &observed.view) else {
        return true;
    };
    let told = view.nodes.values().any(|node| node.votes > 0);
    !told || view.nodes.get(node).is_some_and(|node| node.votes > 0)
}
