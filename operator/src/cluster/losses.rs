//! Finds the nodes and shards that are lost for good. Pure.
//!
//! Promises: silence alone never makes a node lost, however long it lasts. A node is lost if no
//! volume of the cluster can be its disk, or if it is silent and `spec.replaceNodes` names it.

use std::collections::BTreeSet;

use super::desired::Desired;
use super::facts::{Answer, Blocker, Claim, Leader, Observed, Question, Said, Shard, View};
use super::size::size;

/// True if a node is not expected to return.
pub(super) fn is_lost(desired: &Desired, observed: &Observed, node_id: &str) -> bool {
    let is_named = desired.replace_nodes.iter().any(|it| it == node_id);
    (is_named && report(observed, node_id).is_none()) || is_gone(desired, observed, node_id)
}

/// True if no volume of the cluster can be the disk of a node.
pub(super) fn is_gone(desired: &Desired, observed: &Observed, node_id: &str) -> bool {
    if report(observed, node_id).is_some() {
        return false;
    }
    let is_silent = |ordinal: u32| {
        let said = observed.brokers.get(&desired.key.pod(ordinal));
        said.and_then(Said::node_id).is_none()
    };
    let names_it = |it: &Claim| it.node_id.as_deref() == Some(node_id) && is_silent(it.ordinal);
    // A claim without a node id may have been restored from a snapshot, or be about to.
    let may_have_it = |ordinal: u32| match claim(observed, ordinal) {
        Some(claim) if claim.node_id.is_some() => false,
        Some(claim) if claim.volume.given > 0 => true,
        _ => {
            let pod = desired.key.pod(ordinal);
            let mut last = observed.status.iter().flat_map(|status| &status.nodes);
            last.any(|it| it.pod == pod && it.node_id.as_deref() == Some(node_id))
        }
    };
    !observed.claims.iter().any(names_it)
        && !(0..size(desired, observed)).any(|it| is_silent(it) && may_have_it(it))
}

/// True if the pod with this ordinal has an empty disk, or that of a lost node.
pub(super) fn has_no_data(desired: &Desired, observed: &Observed, ordinal: u32) -> bool {
    match observed.brokers.get(&desired.key.pod(ordinal)) {
        Some(Said::Empty { .. }) => true,
        Some(Said::Member { .. }) => false,
        None | Some(Said::Nothing(_)) => claim(observed, ordinal)
            .and_then(|claim| claim.node_id.as_deref())
            .is_some_and(|node_id| is_lost(desired, observed, node_id)),
    }
}

/// Numbers of the data shards whose voters are all lost.
pub(super) fn lost_shards(desired: &Desired, observed: &Observed) -> BTreeSet<u32> {
    let has_no_copy = |shard: &Shard| {
        shard.leader == Leader::Nobody
            && !shard.voters.is_empty()
            && shard.voters.iter().all(|it| is_lost(desired, observed, it))
    };
    // Every node has a copy of the metadata shard, with or without a vote.
    let data = observed.view.iter().flat_map(|view| view.shards.range(1..));
    let lost = data.filter(|(_, shard)| has_no_copy(shard));
    lost.map(|(number, _)| *number).collect()
}

/// The view without lost shards, and without the nodes that remain only for them. Maintenance can
/// do such shards no harm, and must not wait for them.
pub(super) fn surviving(desired: &Desired, observed: &Observed) -> Option<View> {
    let mut view = observed.view.clone()?;
    let lost = lost_shards(desired, observed);
    let lost: Vec<Shard> = lost
        .iter()
        .filter_map(|it| view.shards.remove(it))
        .collect();
    for node_id in lost.iter().flat_map(|shard| &shard.voters) {
        if !view.shards.values().any(|it| it.voters.contains(node_id)) {
            view.nodes.remove(node_id);
        }
    }
    Some(view)
}

/// The objections in the brokers' answer to a question, without those of lost shards; `None` if
/// they have not answered that question.
pub(super) fn blockers(
    desired: &Desired,
    observed: &Observed,
    question: &Question,
) -> Option<Vec<Blocker>> {
    let (_, answer) = observed
        .answer
        .as_ref()
        .filter(|(asked, _)| asked == question)?;
    let Answer::No(blockers) = answer else {
        return Some(Vec::new());
    };
    let lost = lost_shards(desired, observed);
    let counts = |it: &&Blocker| match it {
        Blocker::NoLeader(shard, _) | Blocker::OnlyCopy(shard, _) => !lost.contains(shard),
        Blocker::Leads(_) | Blocker::Other(_) => true,
    };
    Some(blockers.iter().filter(counts).cloned().collect())
}

/// What the node with this id reports of itself; `None` if it answers in no pod.
pub(super) fn report<'a>(observed: &'a Observed, node_id: &str) -> Option<&'a Said> {
    let mut brokers = observed.brokers.values();
    brokers.find(|said| said.node_id() == Some(node_id))
}

fn claim(observed: &Observed, ordinal: u32) -> Option<&Claim> {
    observed.claims.iter().find(|it| it.ordinal == ordinal)
}
