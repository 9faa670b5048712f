//! Gives a broker whose disk is lost an empty one. Pure.
//!
//! Promises: a node loses its claim only if `spec.replaceNodes` names it, it does not serve, and
//! the other brokers have confirmed that they can do without it. The operation is recorded first.
//! The new disk is a new node. If it has the old node's address, the brokers replace the replicas
//! of the old node by themselves; otherwise the operator cordons the old node. The operator never
//! deletes a pod by force. If a pod cannot stop because its machine is gone, Kubernetes removes it
//! once the Node is deleted or tainted as out of service.

use super::roll::listed;
use super::shrink::{holds, steer};
use super::{Plan, Record, Step, Waiting};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Act, Answer, Claim, Observed, Pod, Question, Said};
use crate::reasons;

/// Value of `status.operation.type` while a broker gets an empty disk.
pub const REPLACE_NODE: &str = "ReplaceNode";

/// Progress of a replacement.
enum ReplaceAction<'a> {
    /// The spec names the node with this id, which still has this claim.
    Begin(&'a Claim, &'a str),
    /// The operation is recorded; this claim and its pod are to be deleted.
    Empty(&'a Claim),
    /// The old claim is gone; the pod of this name is to return with an empty disk. The other name
    /// is the id of the lost node.
    Return(&'a str, &'a str),
}

/// The question that the brokers have to answer before [`replace`] can decide.
pub(super) fn question(desired: &Desired, observed: &Observed) -> Option<Question> {
    match turn(desired, observed)? {
        ReplaceAction::Begin(claim, node_id) => {
            let pod = desired.key.pod(claim.ordinal);
            (!serves(observed, &pod)).then(|| Question::CanStop(node_id.to_owned()))
        }
        ReplaceAction::Empty(_) => None,
        ReplaceAction::Return(pod, _) => member(observed, pod).map(Question::CaughtUp),
    }
}

/// The next step of a replacement; `None` if no node is to be replaced.
pub(super) fn replace(desired: &Desired, observed: &Observed) -> Option<Plan> {
    Some(match turn(desired, observed)? {
        ReplaceAction::Begin(claim, node_id) => begin(desired, observed, claim, node_id),
        ReplaceAction::Empty(claim) => empty(desired, observed, claim),
        ReplaceAction::Return(pod, lost) => come_back(observed, pod, lost),
    })
}

/// Whether a replacement is recorded in status.
pub(super) fn is_under_way(observed: &Observed) -> bool {
    under_way(observed).is_some()
}

/// Names of the pod and of the lost node in the recorded replacement.
fn under_way(observed: &Observed) -> Option<(&str, &str)> {
    let operation = observed.status.as_ref()?.operation.as_ref()?;
    let is_ours = operation.type_ == REPLACE_NODE;
    let names = operation.pod.as_deref().zip(operation.node_id.as_deref());
    names.filter(|_| is_ours)
}

fn turn<'a>(desired: &'a Desired, observed: &'a Observed) -> Option<ReplaceAction<'a>> {
    let claim_of = |node_id: &str| {
        let mut claims = observed.claims.iter();
        claims.find(|claim| claim.node_id.as_deref() == Some(node_id))
    };
    if let Some((pod, node_id)) = under_way(observed) {
        return Some(
            claim_of(node_id).map_or(ReplaceAction::Return(pod, node_id), ReplaceAction::Empty),
        );
    }
    let operation = observed.status.as_ref().and_then(|s| s.operation.as_ref());
    if operation.is_some() {
        return None;
    }
    let mut named = desired.replace_nodes.iter();
    named.find_map(|node_id| Some(ReplaceAction::Begin(claim_of(node_id)?, node_id)))
}

fn serves(observed: &Observed, pod: &str) -> bool {
    let mut pods = observed.pods.iter();
    pods.any(|it| it.name == pod && it.ready && !it.leaving)
}

fn begin(desired: &Desired, observed: &Observed, claim: &Claim, node_id: &str) -> Plan {
    let pod = desired.key.pod(claim.ordinal);
    let blocked = |why: String| {
        let message = format!("node {node_id} in pod {pod} is not replaced: {why}");
        let reason = reasons::REPLACE_BLOCKED;
        Plan::waiting(Waiting { reason, message })
    };
    if serves(observed, &pod) {
        return blocked("it serves, and only a lost node gets an empty disk".to_owned());
    }
    match &observed.answer {
        Some((Question::CanStop(asked), Answer::Yes)) if asked == node_id => {}
        Some((Question::CanStop(asked), Answer::No(missing))) if asked == node_id => {
            return blocked(listed(missing));
        }
        _ => return blocked("no broker answered whether the others can do without it".to_owned()),
    }
    let record = Record::Replacing {
        pod,
        node_id: node_id.to_owned(),
        message: "spec.replaceNodes names its node".to_owned(),
    };
    let mut plan = empty(desired, observed, claim);
    plan.steps.insert(0, Step::Record(record));
    plan
}

/// Deletes the claim before the pod, because the next pod would use the claim otherwise.
fn empty(desired: &Desired, observed: &Observed, claim: &Claim) -> Plan {
    let name = desired.key.pod(claim.ordinal);
    let mut steps = Vec::new();
    if !claim.leaving {
        steps.push(Step::DeleteClaim {
            claim: claim.name.clone(),
            uid: claim.uid.clone(),
        });
    }
    let pod = observed.pods.iter().find(|pod| pod.name == name);
    if let Some(pod) = pod.filter(|pod| !pod.leaving) {
        steps.push(Step::RestartPod {
            name: pod.name.clone(),
            uid: pod.uid.clone(),
            message: "it gets an empty disk".to_owned(),
        });
    }
    match steps.is_empty() {
        true => stops(&name),
        false => Plan::of(steps),
    }
}

fn stops(pod: &str) -> Plan {
    waits(format!(
        "pod {pod} is stopping; if its machine is gone, delete the Node or taint it with \
         node.kubernetes.io/out-of-service"
    ))
}

fn come_back(observed: &Observed, name: &str, lost: &str) -> Plan {
    let pod = observed.pods.iter().find(|pod| pod.name == name);
    let why = match pod {
        None => format!("pod {name} is being created again"),
        Some(Pod { leaving: true, .. }) => return stops(name),
        Some(pod) => match (&pod.trouble, member(observed, name)) {
            (Some(trouble), None) => trouble.message.clone(),
            (None, None) => format!("pod {name} joins with an empty disk"),
            (_, Some(node_id)) => match &observed.answer {
                Some((Question::CaughtUp(asked), Answer::Yes)) if *asked == node_id => {
                    return part_with(observed, lost);
                }
                Some((Question::CaughtUp(asked), Answer::No(missing))) if *asked == node_id => {
                    format!("pod {name} is catching up: {}", listed(missing))
                }
                _ => format!("no broker answered whether pod {name} has caught up"),
            },
        },
    };
    waits(why)
}

/// Asks the other brokers to replace the replicas of the lost node, and to forget the node.
fn part_with(observed: &Observed, lost: &str) -> Plan {
    let node = observed.view.as_ref().and_then(|view| view.nodes.get(lost));
    let finished = Step::Record(Record::Finished);
    match node {
        None => Plan::of(vec![finished]),
        Some(node) if !node.is_cordoned => Plan::of(vec![steer(Act::Cordon, lost)]),
        Some(node) if holds(node) > 0 => waits(format!(
            "{} replicas of the lost node {lost} have yet to be replaced",
            holds(node)
        )),
        Some(_) => Plan::of(vec![steer(Act::Forget, lost), finished]),
    }
}

/// Id of the node in a pod, once the broker belongs to the cluster.
fn member(observed: &Observed, pod: &str) -> Option<String> {
    match observed.brokers.get(pod)? {
        Said::Member { node_id, .. } => Some(node_id.clone()),
        Said::Empty { .. } | Said::Nothing(_) => None,
    }
}

fn waits(message: String) -> Plan {
    let reason = reasons::REPLACING;
    Plan::waiting(Waiting { reason, message })
}
