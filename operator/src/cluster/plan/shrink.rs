//! Removes brokers that the spec no longer asks for: always the last one, one at a time. Pure.
//!
//! Promises: a broker's pod is removed only after the other brokers have confirmed that no shard
//! needs it. Each operation is recorded first. If `spec.replicas` is raised in the meantime, the
//! broker stays, unless the removal of its pod is recorded already. Afterwards its claim is deleted
//! or loses the node id.

use millrace_crds::{Keeping, OperationStatus};

use super::roll::listed;
use super::{MOVE_VOLUME, Plan, Record, Step, Waiting, hold, spread};
use crate::cluster::desired::{ClusterId, Desired, NODES_MAX};
use crate::cluster::facts::{
    Act, Answer, Claim, Node, Observed, Pod, Question, ReplicationWish, Said, View,
};
use crate::cluster::losses::{is_gone, surviving};
use crate::reasons;

/// Value of `status.operation.type` while a broker's replicas move to the others.
pub const EMPTY_NODE: &str = "EmptyNode";
/// Value of `status.operation.type` while the pod of a broker without replicas is removed.
pub const REMOVE_POD: &str = "RemovePod";

/// Ordinal of the broker whose pod is being removed. It is also the number of brokers that stay.
pub(in crate::cluster) fn leaving(desired: &Desired, observed: &Observed) -> Option<u32> {
    let operation = operation(observed).filter(|it| it.type_ == REMOVE_POD)?;
    ordinal(desired, operation)
}

/// Ordinal of the pod in an operation; `None` for the first broker, which is never removed.
fn ordinal(desired: &Desired, operation: &OperationStatus) -> Option<u32> {
    let ordinal = desired.key.ordinal(operation.pod.as_deref()?)?;
    (1..NODES_MAX).contains(&ordinal).then_some(ordinal)
}

/// Whether an operation is part of removing a broker.
pub(super) fn is_ours(operation: &OperationStatus) -> bool {
    [EMPTY_NODE, REMOVE_POD].contains(&operation.type_.as_str())
}

/// The question that the brokers have to answer before [`shrink`] can decide: whether the others
/// can do without a node that seems to have no replicas left.
pub(super) fn question(observed: &Observed) -> Option<Question> {
    let operation =
        operation(observed).filter(|it| [EMPTY_NODE, MOVE_VOLUME].contains(&&*it.type_))?;
    let node_id = operation.node_id.as_deref()?;
    let node = observed.view.as_ref()?.nodes.get(node_id)?;
    let may_be_empty = node.is_cordoned && holds(node) == 0;
    may_be_empty.then(|| Question::CanStop(node_id.to_owned()))
}

/// The next step of removing a broker; `made` is the number of brokers that exist now.
pub(super) fn shrink(desired: &Desired, observed: &Observed, made: u32) -> Plan {
    let Some(operation) = operation(observed).filter(|it| is_ours(it)) else {
        return match made > desired.replicas {
            true => begin(desired, observed, made - 1),
            false => Plan::default(),
        };
    };
    let pod = operation.pod.as_deref().unwrap_or_default();
    let node_id = operation.node_id.as_deref().unwrap_or_default();
    let Some(ordinal) = ordinal(desired, operation) else {
        return Plan::of(vec![Step::Record(Record::Finished)]);
    };
    let going = Going {
        desired,
        observed,
        pod,
        node_id,
    };
    if operation.type_ == REMOVE_POD {
        return going.remove(ordinal);
    }
    if ordinal < desired.replicas || ordinal + 1 != made || is_gone(desired, observed, node_id) {
        return going.call_off();
    }
    going.empty()
}

/// The broker that is being removed.
struct Going<'a> {
    desired: &'a Desired,
    observed: &'a Observed,
    pod: &'a str,
    node_id: &'a str,
}

impl Going<'_> {
    /// Moves the replicas to other brokers, and records the removal of the pod when none is left.
    fn empty(&self) -> Plan {
        let (pod, node_id) = (self.pod, self.node_id);
        let Some(view) = &self.observed.view else {
            return waits("no broker tells of its shards".to_owned());
        };
        let removing = Step::Record(Record::Removing {
            pod: pod.to_owned(),
            node_id: node_id.to_owned(),
            message: "it has no replicas left".to_owned(),
        });
        let Some(node) = view.nodes.get(node_id) else {
            // A user removed the node from the cluster, which the brokers allow only without
            // replicas.
            return Plan::of(vec![removing]);
        };
        if !node.is_cordoned {
            return Plan::of(vec![steer(Act::Cordon, node_id)]);
        }
        let left = holds(node);
        if left > 0 {
            return waits(format!(
                "pod {pod} is being removed: {left} of its copies of shards have yet to move"
            ));
        }
        match &self.observed.answer {
            Some((Question::CanStop(asked), Answer::Yes)) if asked == node_id => {
                Plan::of(vec![removing])
            }
            Some((Question::CanStop(asked), Answer::No(missing))) if asked == node_id => {
                waits(format!("pod {pod} is still needed: {}", listed(missing)))
            }
            _ => waits(format!(
                "no broker answered whether pod {pod} may be removed"
            )),
        }
    }

    /// Cancels the removal of a broker, because the spec asks for it again or it has another disk.
    fn call_off(&self) -> Plan {
        let mut steps = Vec::new();
        let view = self.observed.view.as_ref();
        if view.is_none_or(|view| view.nodes.contains_key(self.node_id)) {
            steps.push(steer(Act::Uncordon, self.node_id));
        }
        steps.push(Step::Record(Record::Finished));
        Plan::of(steps)
    }

    /// Waits until the smaller StatefulSet has removed the pod. Then removes the node from the
    /// cluster, and removes the node id from its claim or deletes the claim.
    fn remove(&self, ordinal: u32) -> Plan {
        let (pod, node_id) = (self.pod, self.node_id);
        if self.observed.pods.iter().any(|it| it.name == pod) {
            return waits(format!("pod {pod} has no replicas left and is stopping"));
        }
        let Some(view) = &self.observed.view else {
            return waits("no broker tells of its shards".to_owned());
        };
        let mut steps = Vec::new();
        if view.nodes.contains_key(node_id) {
            steps.push(steer(Act::Forget, node_id));
        }
        let mut claims = self.observed.claims.iter();
        let is_its =
            |claim: &&Claim| claim.ordinal == ordinal && claim.node_id.as_deref() == Some(node_id);
        let keeping = |claim| match spread::is_temporary(self.desired, self.observed, claim) {
            true => Keeping::Delete,
            false => self.desired.disk.when_scaled,
        };
        let claim = claims.find(is_its);
        steps.extend(claim.and_then(|claim| part_with(claim, keeping(claim))));
        steps.push(Step::Record(Record::Finished));
        Plan::of(steps)
    }
}

/// Deletes the claim of a removed node, or removes the node id from it, as `spec.storage.retention`
/// says.
fn part_with(claim: &Claim, keeping: Keeping) -> Option<Step> {
    let name = claim.name.clone();
    if keeping == Keeping::Delete {
        let uid = claim.uid.clone();
        return (!claim.leaving).then_some(Step::DeleteClaim { claim: name, uid });
    }
    let id = claim.cluster_id.as_deref();
    let id = id.and_then(ClusterId::parse)?;
    Some(Step::Release { claim: name, id })
}

/// Begins to remove the last broker if all others are healthy.
fn begin(desired: &Desired, observed: &Observed, ordinal: u32) -> Plan {
    let pod = desired.key.pod(ordinal);
    let blocked = |why: String| {
        let message = format!(
            "pod {pod} cannot be removed yet, although spec.replicas is {}: {why}",
            desired.replicas
        );
        let reason = reasons::SCALE_DOWN_BLOCKED;
        Plan::waiting(Waiting { reason, message })
    };
    if let Some(asked) = observed.asked.as_ref().filter(|it| it.copies > ordinal) {
        let ReplicationWish { by, copies } = asked;
        return blocked(format!("{by} asks for {copies} copies of its messages"));
    }
    let Some(node_id) = node_in(observed, &pod, ordinal) else {
        return blocked("its node id is not known".to_owned());
    };
    let stays = |n: &u32| {
        let name = desired.key.pod(*n);
        let is_well = |pod: &Pod| pod.name == name && pod.ready && !pod.leaving;
        !observed.pods.iter().any(is_well)
    };
    if let Some(down) = (0..ordinal).find(stays) {
        return blocked(format!("pod {} is not ready", desired.key.pod(down)));
    }
    let Some(view) = &surviving(desired, observed) else {
        return blocked("no broker tells of its shards".to_owned());
    };
    if let Some(restless) = restless(view) {
        return blocked(restless);
    }
    if let Some(held) = hold::window(desired, observed, &format!("to remove: {pod}")) {
        return Plan::waiting(held);
    }
    let message = format!("spec.replicas is {}", desired.replicas);
    let record = Record::Emptying {
        pod,
        node_id: node_id.clone(),
        message,
    };
    Plan::of(vec![Step::Record(record), steer(Act::Cordon, &node_id)])
}

/// Why no replica should move now; `None` if no shard is changing.
pub(super) fn restless(view: &View) -> Option<String> {
    let leaderless = view.leaderless();
    if !leaderless.is_empty() {
        return Some(format!(
            "shards without a leader: {}",
            leaderless.join(", ")
        ));
    }
    let mut shards = view.shards.iter();
    let (number, _) = shards.find(|(_, shard)| shard.is_changing)?;
    Some(format!("the replicas of shard {number} are changing"))
}

/// Id of the node in a pod. While the broker does not answer, the id is read from its claim.
fn node_in(observed: &Observed, pod: &str, ordinal: u32) -> Option<String> {
    if let Some(Said::Member { node_id, .. }) = observed.brokers.get(pod) {
        return Some(node_id.clone());
    }
    let mut claims = observed.claims.iter();
    claims
        .find(|claim| claim.ordinal == ordinal)?
        .node_id
        .clone()
}

/// Number of replicas on a node.
pub(super) const fn holds(node: &Node) -> u32 {
    node.votes.saturating_add(node.learns)
}

pub(super) fn operation(observed: &Observed) -> Option<&OperationStatus> {
    observed.status.as_ref()?.operation.as_ref()
}

pub(super) fn steer(act: Act, node_id: &str) -> Step {
    let node_id = node_id.to_owned();
    Step::Steer { act, node_id }
}

fn waits(message: String) -> Plan {
    let reason = reasons::SCALING_DOWN;
    Plan::waiting(Waiting { reason, message })
}
