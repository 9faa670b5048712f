//! Moves the disks to another StorageClass, one broker at a time, or the disk that `spread` has
//! chosen to another machine. Pure.
//!
//! The cluster gets one more broker first, so that no shard has fewer copies during the move. A
//! broker hands all its replicas over, and `replace` then gives it an empty disk. In the end,
//! `shrink` removes the additional broker.
//!
//! Promises: only a change of the spec changes the class, never an adopted or restored claim of
//! another. A claim is deleted only if it has no volume, or its broker has no replicas.

use super::repair::{finish, steerable};
use super::replace::{claim_of, empty, member};
use super::roll::listed;
use super::shrink::{holds, operation, restless, steer};
use super::{Plan, Record, Step, Waiting, hold, is_seen_by_its_controller, spread};
use crate::cluster::desired::{Desired, NODES_MAX};
use crate::cluster::facts::{Act, Claim, Observed, Question};
use crate::cluster::losses::{blockers, surviving};
use crate::cluster::object::Kind;
use crate::reasons;

/// Value of `status.operation.type` while a broker's replicas leave a disk of the old class.
pub const MOVE_VOLUME: &str = "MoveVolume";

/// Records a change of the class, which shows only until the StatefulSet is created again.
pub(super) fn begin(desired: &Desired, observed: &Observed) -> Option<Step> {
    let class = desired.disk.class.as_deref()?;
    let before = target(observed).or_else(|| last_class(desired, observed))?;
    (before != class).then(|| Step::Record(Record::MovingTo(Some(class.to_owned()))))
}

/// The class that the StatefulSet has or last had; empty for the default class.
pub(in crate::cluster) fn last_class<'a>(
    desired: &Desired,
    observed: &'a Observed,
) -> Option<&'a str> {
    let set = (Kind::StatefulSet, desired.key.stateful_set());
    let Some(set) = observed.objects.get(&set) else {
        return observed.status.as_ref()?.storage_class_name.as_deref();
    };
    let class = set["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"].as_str();
    Some(class.unwrap_or_default())
}

/// Names of the pods that exist only for a move. `desired` must have the present number of brokers.
pub(super) fn helpers(desired: &Desired, observed: &Observed) -> Vec<String> {
    let is_moving = target(observed).or(spread::moving(observed)).is_some();
    let beyond = (desired.replicas_asked..desired.replicas).filter(|_| is_moving);
    beyond.map(|ordinal| desired.key.pod(ordinal)).collect()
}

/// The number of brokers that a move needs; `None` if no data has to move.
pub(in crate::cluster) fn size_while_moving(desired: &Desired, observed: &Observed) -> Option<u32> {
    let has_data = due(desired, observed).any(|claim| claim.node_id.is_some());
    has_data.then(|| NODES_MAX.min(desired.replicas_asked + 1))
}

/// Deletes a claim of another class that never got a volume, as after a typing error in the class.
pub(super) fn unbound(desired: &Desired, observed: &Observed) -> Option<Plan> {
    target(observed).and(desired.disk.class.as_ref())?;
    if !is_seen_by_its_controller(observed, &desired.key.stateful_set()) {
        return Some(waits(
            "the StatefulSet controller has not seen the change yet",
        ));
    }
    let claim = observed.claims.iter().find(|claim| {
        let is_ours = claim.cluster_id.as_deref() == Some(desired.cluster_id.as_str());
        let is_unused = claim.node_id.is_none() && !claim.volume.is_there();
        is_ours && is_unused && claim.class != desired.disk.class
    })?;
    Some(empty(desired, observed, claim))
}

/// The next step of the move; `None` if there is none, or the removal of a broker has to end first.
/// `desired` must have the present number of brokers.
pub(super) fn next(desired: &Desired, observed: &Observed) -> Option<Plan> {
    if let Some(operation) = operation(observed) {
        let pod = operation.pod.as_deref().unwrap_or_default();
        let node_id = operation.node_id.as_deref().unwrap_or_default();
        return (operation.type_ == MOVE_VOLUME).then(|| evacuate(desired, observed, pod, node_id));
    }
    let class = target(observed);
    let Some(claim) = due(desired, observed).next() else {
        return class.map(|_| Plan::of(vec![Step::Record(Record::MovingTo(None))]));
    };
    if class.is_none()
        && absent(desired, observed).is_some()
        && let Some(plan) = spread::give_up(observed)
    {
        return Some(plan);
    }
    let what = match class {
        Some(class) => format!("PVC {} has to move to StorageClass {class}", claim.name),
        None => format!("PVC {} has to move off a shared machine", claim.name),
    };
    let pod = desired.key.pod(claim.ordinal);
    if let Some(why) = obstacle(desired, observed) {
        return Some(waits(&format!(
            "{what}, which needs {} brokers: {why}",
            desired.replicas
        )));
    }
    if let Some(held) = class.and_then(|_| hold::window(desired, observed, &what)) {
        return Some(Plan::waiting(held));
    }
    let node_id = member(observed, &pod)?;
    Some(Plan::of(vec![Step::Record(Record::MovingVolume {
        pod,
        node_id,
    })]))
}

/// The lines for `status.pending`.
pub(super) fn pending(desired: &Desired, observed: &Observed) -> Vec<String> {
    let is_due = target(observed).is_some() || begin(desired, observed).is_some();
    let claims = outdated(desired, observed).filter(|_| is_due);
    claims
        .map(|it| format!("move all copies away from PVC {}, and replace it", it.name))
        .collect()
}

/// Why no broker may begin to hand its replicas over; `None` if one may.
pub(super) fn obstacle(desired: &Desired, observed: &Observed) -> Option<String> {
    absent(desired, observed).or_else(|| match surviving(desired, observed) {
        Some(view) => restless(&view),
        None => Some("no broker has reported the shards".to_owned()),
    })
}

/// Why the first broker that does not serve is missing.
fn absent(desired: &Desired, observed: &Observed) -> Option<String> {
    for name in (0..desired.replicas).map(|ordinal| desired.key.pod(ordinal)) {
        let pod = observed.pods.iter().find(|pod| pod.name == name);
        if !pod.is_some_and(|it| it.ready && !it.leaving) || member(observed, &name).is_none() {
            let trouble = pod.and_then(|it| it.trouble.as_ref());
            return Some(
                trouble.map_or(format!("pod {name} is not ready"), |it| it.message.clone()),
            );
        }
    }
    None
}

fn evacuate(desired: &Desired, observed: &Observed, pod: &str, node_id: &str) -> Plan {
    let replacing = Step::Record(Record::Replacing {
        pod: pod.to_owned(),
        node_id: node_id.to_owned(),
        message: match target(observed) {
            Some(_) => "spec.storage.storageClassName has changed".to_owned(),
            None => "it shares its machine with another broker".to_owned(),
        },
    });
    let Some(claim) = claim_of(observed, node_id).filter(|claim| !claim.leaving) else {
        return Plan::of(vec![replacing]);
    };
    let Some(view) = steerable(observed).and_then(|_| surviving(desired, observed)) else {
        return waits("the brokers have no majority, or do not answer");
    };
    let is_due = due(desired, observed).any(|it| it == claim);
    let Some(node) = view.nodes.get(node_id).filter(|_| is_due) else {
        return finish(desired, observed);
    };
    if !node.is_cordoned {
        return Plan::of(vec![steer(Act::Cordon, node_id)]);
    }
    let question = Question::CanStop(node_id.to_owned());
    let why = match (
        holds(node),
        blockers(desired, observed, &question).as_deref(),
    ) {
        (0, Some([])) => restless(&view),
        (0, Some(objections)) => Some(listed(objections)),
        (0, None) => Some("no broker has confirmed that".to_owned()),
        (left, _) => Some(format!("{left} replicas have yet to move")),
    };
    if let Some(why) = why {
        return waits(&format!(
            "PVC {} is replaced once it is empty: {why}",
            claim.name
        ));
    }
    let (claim, uid) = (claim.name.clone(), claim.uid.clone());
    Plan::of(vec![Step::DeleteClaim { claim, uid }, replacing])
}

/// The claims that have yet to be replaced.
fn due<'a>(desired: &'a Desired, observed: &'a Observed) -> impl Iterator<Item = &'a Claim> {
    let shared = observed.claims.iter().filter(|claim| {
        claim.ordinal < desired.replicas_asked && spread::moving(observed) == Some(&claim.uid)
    });
    let outdated = outdated(desired, observed).filter(|_| target(observed).is_some());
    outdated.chain(shared)
}

/// The claims of another class whose brokers stay.
fn outdated<'a>(desired: &'a Desired, observed: &'a Observed) -> impl Iterator<Item = &'a Claim> {
    observed.claims.iter().filter(|claim| {
        let class = &desired.disk.class;
        claim.ordinal < desired.replicas_asked && class.is_some() && claim.class != *class
    })
}

fn target(observed: &Observed) -> Option<&str> {
    observed.status.as_ref()?.moving_to_storage_class.as_deref()
}

fn waits(message: &str) -> Plan {
    Plan::waiting(Waiting {
        reason: reasons::MOVING_VOLUMES,
        message: message.to_owned(),
    })
}
