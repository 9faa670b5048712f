//! Gives a broker whose disk is lost an empty one. Pure.
//!
//! Promises: a node loses its claim only if `spec.replaceNodes` names it or `stranded` gives it up,
//! it does not serve, and the other brokers have confirmed that they can do without it. If the
//! claim has the only copy of a shard, `spec.recover` has to confirm that loss, too. The operation
//! is recorded first.
//! The new disk is a new node. If it has the old node's address, the brokers replace the replicas
//! of the old node by themselves; otherwise the operator cordons the old node. The operator never
//! deletes a pod by force. If a pod cannot stop because its machine is gone, Kubernetes removes it
//! once the Node is deleted or tainted as out of service.

use millrace_crds::OperationStatus;

use super::only_copies::OnlyCopies;
use super::recover::STARTS_WITHIN;
use super::repair::{release, steerable};
use super::roll::listed;
use super::shrink::{holds, steer};
use super::{Plan, RESTART_POD, Record, Step, Waiting, stranded};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Act, Claim, Observed, Pod, Question, Said};
use crate::cluster::losses::{blockers, is_gone, is_lost, report, surviving};
use crate::reasons;

/// Value of `status.operation.type` while a broker gets an empty disk.
pub const REPLACE_NODE: &str = "ReplaceNode";

/// A node that `spec.replaceNodes` names or whose volume is stranded, and that still has a claim.
struct Entry<'a> {
    desired: &'a Desired,
    observed: &'a Observed,
    node_id: &'a str,
    claim: &'a Claim,
    pod: String,
}

/// The question that the brokers have to answer before [`replace`] can decide.
pub(super) fn question(desired: &Desired, observed: &Observed) -> Option<Question> {
    match entries(desired, observed).find(|entry| entry.check().is_ok()) {
        Some(entry) => entry.question(),
        None => member(observed, under_way(observed)?.0).map(Question::CaughtUp),
    }
}

/// The next step of a replacement; `None` if none is in progress or can begin.
pub(super) fn replace(desired: &Desired, observed: &Observed) -> Option<Plan> {
    if let Some(claim) = leaving(observed) {
        return Some(empty(desired, observed, claim));
    }
    // The next replacement does not wait for the last one, whose replicas may be unable to move
    // while another node is lost.
    let begun = entries(desired, observed).find_map(|entry| entry.begin().ok());
    let unused = || {
        let is_due = |it: &&Claim| stranded::obstacle(desired, observed, it).is_none();
        let claim = nameless(desired, observed).find(is_due)?;
        Some(empty(desired, observed, claim))
    };
    begun.or_else(unused).or_else(|| {
        let (pod, lost) = under_way(observed)?;
        Some(match claim_of(observed, lost) {
            // The operator stopped before it deleted the claim, and may not delete it any more.
            Some(_) => Plan::of(vec![Step::Record(Record::Finished)]),
            None => come_back(desired, observed, pod, lost),
        })
    })
}

/// Why replacements wait.
pub(super) fn obstacles(desired: &Desired, observed: &Observed) -> Vec<Waiting> {
    let open = entries(desired, observed).filter(|it| leaving(observed) != Some(it.claim));
    let unused = nameless(desired, observed);
    let unused = unused.filter_map(|claim| stranded::obstacle(desired, observed, claim));
    open.filter_map(|entry| entry.begin().err())
        .chain(unused)
        .collect()
}

/// True if `spec.recover` confirms the loss of a claim that still exists.
pub(super) fn is_confirmed(desired: &Desired, observed: &Observed) -> bool {
    entries(desired, observed).any(|entry| entry.check().is_ok_and(|lost| !lost.shards.is_empty()))
}

/// Removes a node whose disk is gone from the cluster. The brokers do that by themselves only if a
/// new node takes its address. Waits for all pods, so that the shards keep their number of copies.
pub(super) fn retire(desired: &Desired, observed: &Observed) -> Option<Step> {
    let mut pods = (0..desired.replicas).map(|ordinal| desired.key.pod(ordinal));
    if !pods.all(|pod| member(observed, &pod).is_some()) {
        return None;
    }
    let nodes = steerable(observed)?.nodes.keys();
    let mut gone = nodes.filter(|node_id| is_gone(desired, observed, node_id));
    gone.find_map(|node_id| removal(observed, node_id))
}

fn operation<'a>(observed: &'a Observed, type_: &str) -> Option<&'a OperationStatus> {
    let operation = observed.status.as_ref()?.operation.as_ref();
    operation.filter(|operation| operation.type_ == type_)
}

/// Names of the pod and of the lost node in the recorded replacement.
pub(super) fn under_way(observed: &Observed) -> Option<(&str, &str)> {
    let operation = operation(observed, REPLACE_NODE)?;
    operation.pod.as_deref().zip(operation.node_id.as_deref())
}

/// The claim of the recorded replacement, while Kubernetes deletes it.
fn leaving(observed: &Observed) -> Option<&Claim> {
    claim_of(observed, under_way(observed)?.1).filter(|claim| claim.leaving)
}

pub(super) fn claim_of<'a>(observed: &'a Observed, node_id: &str) -> Option<&'a Claim> {
    let mut claims = observed.claims.iter();
    claims.find(|claim| claim.node_id.as_deref() == Some(node_id))
}

/// Stranded claims whose broker has never joined, or was removed.
fn nameless<'a>(desired: &'a Desired, observed: &'a Observed) -> impl Iterator<Item = &'a Claim> {
    stranded::claims(desired, observed).filter(|claim| claim.node_id.is_none())
}

fn entries<'a>(desired: &'a Desired, observed: &'a Observed) -> impl Iterator<Item = Entry<'a>> {
    let lost = stranded::claims(desired, observed).filter_map(|claim| claim.node_id.as_ref());
    let lost = lost.filter(|node_id| !desired.replace_nodes.contains(node_id));
    let all = desired.replace_nodes.iter().chain(lost);
    all.filter_map(move |node_id| {
        let claim = claim_of(observed, node_id)?;
        let pod = desired.key.pod(claim.ordinal);
        // A volume that was wiped has another node before its claim says so.
        let is_there = member(observed, &pod).is_none_or(|it| it == *node_id);
        is_there.then_some(Entry {
            desired,
            observed,
            node_id,
            claim,
            pod,
        })
    })
}

impl Entry<'_> {
    /// The first steps of the replacement, or why it has to wait.
    fn begin(&self) -> Result<Plan, Waiting> {
        let Self {
            desired,
            observed,
            node_id,
            ..
        } = *self;
        let lost = self.check()?;
        if let Some(question) = self.question() {
            let unasked = "the others have not confirmed that they can do without it";
            match blockers(desired, observed, &question).as_deref() {
                Some([]) => {}
                Some(missing) => return Err(self.blocked(&listed(missing))),
                None => return Err(self.blocked(unasked)),
            }
        }
        let mut steps = Vec::from_iter(lost.record(observed));
        if under_way(observed) != Some((&self.pod, node_id)) {
            steps.extend(release(desired, observed));
            steps.push(Step::Record(Record::Replacing {
                pod: self.pod.clone(),
                node_id: node_id.to_owned(),
                message: match self.is_named() {
                    true => "spec.replaceNodes names its node".to_owned(),
                    false => "its Node has been gone for spec.replaceLostAfter".to_owned(),
                },
            }));
        }
        steps.extend(empty(desired, observed, self.claim).steps);
        Ok(Plan::of(steps))
    }

    fn is_named(&self) -> bool {
        let mut named = self.desired.replace_nodes.iter();
        named.any(|it| it == self.node_id)
    }

    /// `None` for a node that the brokers have forgotten: they refuse questions about it.
    fn question(&self) -> Option<Question> {
        let is_known = self
            .observed
            .view
            .as_ref()?
            .nodes
            .contains_key(self.node_id);
        is_known.then(|| Question::CanStop(self.node_id.to_owned()))
    }

    /// Checks all that needs no question. Returns the shards whose loss is confirmed.
    fn check(&self) -> Result<OnlyCopies<'_>, Waiting> {
        let Self {
            desired,
            observed,
            node_id,
            claim,
            ..
        } = *self;
        if !self.is_named()
            && let Some(waiting) = stranded::obstacle(desired, observed, claim)
        {
            return Err(waiting);
        }
        let pod = observed.pods.iter().find(|pod| pod.name == self.pod);
        if pod.is_some_and(|pod| observed.is_up(pod) && !pod.leaving) {
            return Err(self.blocked("it serves, and only a lost node gets an empty disk"));
        }
        let restarts = operation(observed, RESTART_POD).is_some_and(|it| {
            it.pod.as_ref() == Some(&self.pod)
                && observed.now.duration_since(it.started_at.0) < STARTS_WITHIN
        });
        if restarts && pod.is_none_or(|pod| pod.trouble.is_none()) {
            return Err(self.blocked("the operator has just restarted it, and it may serve again"));
        }
        if let Some(other) = leaving(observed) {
            return Err(self.blocked(&format!("PVC {} is deleted first", other.name)));
        }
        let shards = self.only_copies()?;
        let lost = OnlyCopies { node_id, shards };
        if lost.shards.is_empty() || lost.is_confirmed(desired) {
            return Ok(lost);
        }
        Err(Waiting {
            reason: reasons::LOSS_UNCONFIRMED,
            message: format!(
                "node {node_id} is not replaced: PVC {} has the only copy of shards {}. To \
                 delete it, and lose all messages of their queues and topics: {}",
                claim.name,
                lost.numbers(),
                lost.command(desired)
            ),
        })
    }

    /// The shards that no other node has. The brokers do not object for a shard that was declared
    /// with one or two replicas, because they expect a node that stops to return.
    fn only_copies(&self) -> Result<Vec<u32>, Waiting> {
        let Self {
            desired,
            observed,
            node_id,
            ..
        } = *self;
        let Some(view) = steerable(observed) else {
            return Err(self.blocked("the other brokers have no majority, or do not answer"));
        };
        let mut only = Vec::new();
        for (number, shard) in &view.shards {
            let has_copy = |other: &String| {
                report(observed, other).is_some_and(|said| !said.outdated().contains(number))
            };
            let mut others = shard.voters.iter().filter(|it| *it != node_id);
            if !shard.voters.iter().any(|it| it == node_id) || others.clone().any(has_copy) {
                continue;
            }
            if let Some(other) = others.find(|it| !is_lost(desired, observed, it)) {
                let why = format!("shard {number}: its copy on node {other} is not available");
                return Err(self.blocked(&why));
            }
            only.push(*number);
        }
        Ok(only)
    }

    fn blocked(&self, why: &str) -> Waiting {
        let Self { node_id, pod, .. } = self;
        Waiting {
            reason: reasons::REPLACE_BLOCKED,
            message: format!("node {node_id} in pod {pod} is not replaced: {why}"),
        }
    }
}

/// Deletes the claim before the pod, because the next pod would use the claim otherwise.
pub(super) fn empty(desired: &Desired, observed: &Observed, claim: &Claim) -> Plan {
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

fn come_back(desired: &Desired, observed: &Observed, name: &str, lost: &str) -> Plan {
    if desired
        .key
        .ordinal(name)
        .is_none_or(|it| it >= desired.replicas)
    {
        return part_with(desired, observed, lost);
    }
    let pod = observed.pods.iter().find(|pod| pod.name == name);
    let why = match pod {
        None => format!("pod {name} is being created again"),
        Some(Pod { leaving: true, .. }) => return stops(name),
        Some(pod) => match (&pod.trouble, member(observed, name).map(Question::CaughtUp)) {
            (Some(trouble), None) => trouble.message.clone(),
            (None, None) => format!("pod {name} joins with an empty disk"),
            (_, Some(question)) => match blockers(desired, observed, &question).as_deref() {
                Some([]) => return part_with(desired, observed, lost),
                Some(missing) => format!("pod {name} is catching up: {}", listed(missing)),
                None => format!("no broker answered whether pod {name} has caught up"),
            },
        },
    };
    waits(why)
}

/// Ends the replacement once the other brokers have replaced all replicas that can be replaced.
fn part_with(desired: &Desired, observed: &Observed, lost: &str) -> Plan {
    let mut steps = Vec::from_iter(removal(observed, lost));
    let view = surviving(desired, observed).unwrap_or_default();
    match view.nodes.get(lost).map_or(0, holds) {
        0 => steps.push(Step::Record(Record::Finished)),
        left if steps.is_empty() => {
            return waits(format!(
                "{left} replicas of the lost node {lost} have yet to be replaced"
            ));
        }
        _ => {}
    }
    Plan::of(steps)
}

/// The next action that removes a lost node from the cluster; `None` if none is possible now.
fn removal(observed: &Observed, lost: &str) -> Option<Step> {
    let view = steerable(observed)?;
    let node = view.nodes.get(lost)?;
    if !node.is_cordoned {
        return Some(steer(Act::Cordon, lost));
    }
    // A shard without a leader may still plan a replica on the node, which the view does not show.
    (holds(node) == 0 && view.leaderless().is_empty()).then(|| steer(Act::Forget, lost))
}

/// Id of the node in a pod, once the broker belongs to the cluster.
pub(super) fn member(observed: &Observed, pod: &str) -> Option<String> {
    match observed.brokers.get(pod)? {
        Said::Member { node_id, .. } => Some(node_id.clone()),
        Said::Empty { .. } | Said::Nothing(_) => None,
    }
}

fn waits(message: String) -> Plan {
    let reason = reasons::REPLACING;
    Plan::waiting(Waiting { reason, message })
}
