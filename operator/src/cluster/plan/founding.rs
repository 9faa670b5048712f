//! Founds a cluster. Pure.
//!
//! Promises: the founding record is in status before any broker gets it; every founder gets the
//! same record; a cluster that was ever founded is not founded again, whatever disks were lost.
//! Brokers with empty disks that are no founders join by themselves.

use std::collections::BTreeMap;

use millrace_crds::{FounderStatus, FoundingStatus};

use super::{Plan, Record, Step, Waiting, restore};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Pod, Said};
use crate::reasons;

/// Progress of the founding.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum FoundingStage {
    /// The cluster is founded.
    Founded,
    /// These steps come next.
    Due(Vec<Step>),
    /// A broker restores the backup that the cluster is founded from.
    Restoring(Plan),
    /// The founding waits for brokers that do not answer or belong to another cluster.
    Waiting(Waiting),
}

/// Decides the next step of the founding.
pub(super) fn stage(desired: &Desired, observed: &Observed) -> FoundingStage {
    if let Some(waiting) = strangers(desired, observed) {
        return FoundingStage::Waiting(waiting);
    }
    if let Some(stage) = restore::stage(desired, observed) {
        return stage;
    }
    let recorded = observed.status.as_ref().and_then(|s| s.founding.as_ref());
    match recorded {
        Some(founding) if founding.done => FoundingStage::Founded,
        Some(founding) => carry_on(desired, observed, founding),
        None if is_founded(desired, observed) => FoundingStage::Founded,
        None => begin(desired, observed),
    }
}

/// Whether the cluster was ever founded, according to status, claims and brokers.
pub(in crate::cluster) fn is_founded(desired: &Desired, observed: &Observed) -> bool {
    let recorded = observed.status.as_ref().and_then(|s| s.founding.as_ref());
    // Operators up to 0.3.0 recorded no adoption, but only members report a level or votes.
    let has_served = observed.status.as_ref().is_some_and(|status| {
        status.feature_level.is_some() || status.nodes.iter().any(|node| node.votes.is_some())
    });
    recorded.map_or(has_served, |founding| founding.done) || is_member_known(desired, observed)
}

/// The record for a cluster that has adopted the claims of an earlier one, and so does not know its
/// founders. It outlasts the claims.
pub(in crate::cluster) fn adoption(
    desired: &Desired,
    observed: &Observed,
) -> Option<FoundingStatus> {
    is_founded(desired, observed).then(|| FoundingStatus {
        done: true,
        ..with_founders(desired, Vec::new())
    })
}

fn is_member_known(desired: &Desired, observed: &Observed) -> bool {
    let id = desired.cluster_id.as_str();
    let ours = observed.claims.iter();
    let mut ours = ours.filter(|claim| claim.cluster_id.as_deref() == Some(id));
    let is_member =
        |said: &Said| matches!(said, Said::Member { cluster_id, .. } if cluster_id == id);
    ours.any(|claim| claim.node_id.is_some()) || observed.brokers.values().any(is_member)
}

/// Finds a broker that belongs to another cluster, or two brokers with the same node id.
fn strangers(desired: &Desired, observed: &Observed) -> Option<Waiting> {
    let id = desired.cluster_id.as_str();
    let mut seen: BTreeMap<&str, &str> = BTreeMap::new();
    for (pod, said) in &observed.brokers {
        if let Said::Member { cluster_id, .. } = said
            && cluster_id != id
        {
            return Some(Waiting {
                reason: reasons::WRONG_CLUSTER,
                message: format!("pod {pod} belongs to cluster {cluster_id:?}, not to {id:?}"),
            });
        }
        let before = said.node_id().and_then(|node| seen.insert(node, pod));
        if let Some(other) = before {
            return Some(Waiting {
                reason: reasons::IDENTITY_CONFLICT,
                message: format!(
                    "pods {other} and {pod} have the same node id: one disk is a copy of the other"
                ),
            });
        }
    }
    None
}

/// Begins the founding if every wanted broker answers and has an empty disk.
fn begin(desired: &Desired, observed: &Observed) -> FoundingStage {
    let founding = match record(desired, observed) {
        Ok(founding) => founding,
        Err(waiting) => return FoundingStage::Waiting(waiting),
    };
    let mut steps = vec![Step::Record(Record::Founding(founding.clone()))];
    steps.extend(tell(observed, &founding));
    FoundingStage::Due(steps)
}

/// The founding record for the wanted brokers, or why there can be none yet.
pub(super) fn record(desired: &Desired, observed: &Observed) -> Result<FoundingStatus, Waiting> {
    let mut founders = Vec::new();
    let mut missing = Vec::new();
    for ordinal in 0..desired.replicas {
        let name = desired.key.pod(ordinal);
        match said(observed, &name) {
            Some(Said::Empty { node_id }) => founders.push(FounderStatus {
                node_id: node_id.clone(),
                address: desired.key.peer_address(&name),
            }),
            _ => missing.push(name),
        }
    }
    if !missing.is_empty() {
        return Err(Waiting {
            reason: reasons::FOUNDING,
            message: format!(
                "{} brokers are to bootstrap the cluster; waiting until these answer: {}",
                desired.replicas,
                missing.join(", ")
            ),
        });
    }
    Ok(with_founders(desired, founders))
}

fn with_founders(desired: &Desired, founders: Vec<FounderStatus>) -> FoundingStatus {
    FoundingStatus {
        shards: i32::try_from(desired.shards).unwrap_or(i32::MAX),
        replication: i32::try_from(desired.replication).unwrap_or(i32::MAX),
        founders,
        done: false,
    }
}

/// Sends the recorded founding to founders that do not have it, and completes it when all do.
fn carry_on(desired: &Desired, observed: &Observed, founding: &FoundingStatus) -> FoundingStage {
    let due: Vec<Step> = tell(observed, founding).collect();
    if !due.is_empty() {
        return FoundingStage::Due(due);
    }
    let is_told = |founder: &&FounderStatus| {
        let mut all = observed.brokers.values();
        all.any(|said| said.node_id() == Some(&founder.node_id))
    };
    let (told, missing): (Vec<&FounderStatus>, Vec<&FounderStatus>) =
        founding.founders.iter().partition(is_told);
    let Some(first) = missing.first() else {
        return FoundingStage::Due(vec![Step::Record(Record::Founded)]);
    };
    let everybody_answers = (0..desired.replicas).all(|ordinal| {
        let said = said(observed, &desired.key.pod(ordinal));
        said.is_some_and(|said| said.node_id().is_some())
    });
    if !everybody_answers {
        return FoundingStage::Waiting(Waiting {
            reason: reasons::FOUNDING,
            message: format!("waiting until the broker at {} answers", first.address),
        });
    }
    if told.len() * 2 > founding.founders.len() {
        // A majority has the record, so the founding is complete. A founder that has lost its disk
        // joins as a new node.
        return FoundingStage::Due(vec![Step::Record(Record::Founded)]);
    }
    FoundingStage::Waiting(Waiting {
        reason: reasons::FOUNDER_LOST,
        message: format!(
            "node {} lost its disk before the cluster was bootstrapped, and no majority is left; \
             delete the cluster and its PVCs and create it again",
            first.node_id
        ),
    })
}

/// One step for each founder whose disk is still empty.
fn tell<'a>(
    observed: &'a Observed,
    founding: &'a FoundingStatus,
) -> impl Iterator<Item = Step> + 'a {
    let is_founder = |node: &str| founding.founders.iter().any(|f| f.node_id == node);
    let empty = observed.brokers.iter().filter_map(move |(pod, said)| {
        let Said::Empty { node_id } = said else {
            return None;
        };
        is_founder(node_id).then_some(pod)
    });
    empty.map(|pod| Step::Bootstrap {
        pod: pod.clone(),
        founding: founding.clone(),
    })
}

/// What the broker in a pod reports; `None` if the pod is missing or being deleted.
fn said<'a>(observed: &'a Observed, name: &str) -> Option<&'a Said> {
    let stays = |pod: &&Pod| pod.name == name && !pod.leaving;
    observed.pods.iter().find(stays)?;
    observed.brokers.get(name)
}
