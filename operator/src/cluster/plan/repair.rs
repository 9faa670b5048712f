//! Puts repairs before all other operations, and reports those that need a person. Pure.
//!
//! Promises: a recovery comes first, then the replacement of a node; either takes over an operation
//! that is in progress. A blocked replacement and a lost shard hold up no other work.

use super::founding::is_founded;
use super::shrink::steer;
use super::{
    Plan, RECOVER, RESTART_POD, Record, Step, Waiting, only_copies, recover, replace, roll,
};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Act, Leader, Node, Observed, View};
use crate::cluster::losses::{has_no_data, is_lost};
use crate::cluster::object::Kind;
use crate::reasons;

/// Reasons of work that goes on beside a blocked replacement.
const OF_MAINTENANCE: [&str; 10] = [
    reasons::APPLYING,
    reasons::RESTARTING,
    reasons::RESTART_BLOCKED,
    reasons::RESTART_STALLED,
    reasons::RESTART_PENDING,
    reasons::AWAITING_WINDOW,
    reasons::SCALING_DOWN,
    reasons::SCALE_DOWN_BLOCKED,
    reasons::REPLACING,
    reasons::MOVING_VOLUMES,
];

/// The next step of a repair or, if there is none, of the rolling restart.
pub(super) fn or_roll(desired: &Desired, observed: &Observed) -> Plan {
    match next(desired, observed) {
        None => roll::roll(desired, observed),
        // The repair may wait for a broker that starts only after a change of its pod.
        Some(waits) if waits.steps.is_empty() => {
            let mut steps = roll::roll(desired, observed).steps;
            // A step that fails would hide in status what the repair waits for.
            let steers = steps.iter().any(|it| matches!(it, Step::Steer { .. }));
            if steers && steerable(observed).is_none() {
                steps.clear();
            }
            Plan { steps, ..waits }
        }
        Some(repair) => repair,
    }
}

/// The next step of a repair, while the API server refuses something that the pods need. Other
/// operations wait, because the StatefulSet would create the same pods again.
pub(super) fn without_changes(desired: &Desired, observed: &Observed) -> Plan {
    let set = (Kind::StatefulSet, desired.key.stateful_set());
    let can_repair =
        observed.objects.contains_key(&set) && !desired.hibernates && is_founded(desired, observed);
    let mut plan = can_repair
        .then(|| next(desired, observed))
        .flatten()
        .unwrap_or_default();
    plan.waiting.get_or_insert_with(|| Waiting {
        reason: reasons::APPLYING,
        message: "restarts and scaling wait for an object that the pods need".to_owned(),
    });
    plan
}

fn next(desired: &Desired, observed: &Observed) -> Option<Plan> {
    total_loss(desired, observed)
        .map(Plan::waiting)
        .or_else(|| recover::recover(desired, observed))
        .or_else(|| replace::replace(desired, observed))
}

/// Adds to a plan what holds up no other work: the removal of nodes that are gone, and reports of
/// blocked replacements and lost shards.
pub(super) fn beside(desired: &Desired, observed: &Observed, plan: &mut Plan) {
    let other = plan.waiting.as_ref();
    if other.is_some_and(|it| !OF_MAINTENANCE.contains(&it.reason)) {
        return;
    }
    let lost = only_copies::renew(desired, observed);
    if plan.steps.is_empty() {
        plan.steps = lost.steps;
        plan.steps.extend(replace::retire(desired, observed));
    }
    let mut all = replace::obstacles(desired, observed);
    all.extend(plan.waiting.take());
    all.extend(lost.waiting);
    all.sort_by_key(|it| it.reason != reasons::LOSS_UNCONFIRMED);
    plan.waiting = all.into_iter().reduce(|first, next| Waiting {
        message: format!("{}; also: {}", first.message, next.message),
        ..first
    });
}

/// Reports a cluster that had data, and has no disk with any left.
pub(super) fn total_loss(desired: &Desired, observed: &Observed) -> Option<Waiting> {
    let is_empty = (0..desired.replicas).all(|ordinal| has_no_data(desired, observed, ordinal));
    (is_empty && is_founded(desired, observed)).then(|| Waiting {
        reason: reasons::DATA_LOST,
        message: format!(
            "cluster {} had data, but every disk is empty or named in spec.replaceNodes. Bring the \
             volumes back, or delete the BrokerCluster and its PVCs and create it again: with \
             spec.restore to begin with a backup, or without to begin empty",
            desired.cluster_id.as_str()
        ),
    })
}

/// Takes back the drain or cordon of the recorded operation. A recovery has overwritten the record
/// of the operation before it, so it takes them back on all nodes.
pub(super) fn release(desired: &Desired, observed: &Observed) -> Vec<Step> {
    let Some(operation) = observed
        .status
        .as_ref()
        .and_then(|it| it.operation.as_ref())
    else {
        return Vec::new();
    };
    let is_affected = |(id, _): &(&String, &Node)| {
        (operation.type_ == RECOVER || operation.node_id.as_ref() == Some(id))
            && !is_lost(desired, observed, id)
    };
    let nodes = observed.view.iter().flat_map(|view| &view.nodes);
    let steps = nodes.filter(is_affected).flat_map(|(id, node)| {
        let undrain = node.is_drained.then(|| steer(Act::Undrain, id));
        let was_emptied = node.is_cordoned && operation.type_ != RESTART_POD;
        [undrain, was_emptied.then(|| steer(Act::Uncordon, id))]
    });
    steps.flatten().collect()
}

/// Ends the recorded operation, and leaves no node drained or cordoned by it.
pub(super) fn finish(desired: &Desired, observed: &Observed) -> Plan {
    let mut steps = release(desired, observed);
    steps.push(Step::Record(Record::Finished));
    Plan::of(steps)
}

/// The view if the metadata shard has a leader, which every action on a node needs.
pub(super) fn steerable(observed: &Observed) -> Option<&View> {
    let view = observed.view.as_ref()?;
    (view.shards.get(&0)?.leader != Leader::Nobody).then_some(view)
}

/// Numbers of shards for a message. The list is bounded, so that a command after it is never cut.
pub(super) fn numbers(shards: impl IntoIterator<Item = u32>) -> String {
    const LISTED_MAX: usize = 32;
    let mut shards = shards.into_iter().map(|it| it.to_string());
    let first: Vec<String> = shards.by_ref().take(LISTED_MAX).collect();
    match shards.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
