//! Restarts outdated brokers, one after the other. Pure.
//!
//! Promises: the operator takes away one pod at a time, and records that first. The next pod has to
//! wait until the last one serves again and has caught up. With three brokers or more, a broker
//! stops only after the others have confirmed that they can do without it, and after it has handed
//! over its leadership. If a pod does not come back, no other one is restarted until it does.
//! `spec.update` decides when the next restart may begin. An outdated pod that neither serves nor
//! votes is replaced at once.

use super::repair::finish;
use super::{
    MOVE_VOLUME, NODES_ASKED_MIN, Plan, RECOVER, REPLACE_NODE, RESTART_POD, Record, Step, Waiting,
    hold, is_seen_by_its_controller, shrink,
};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Act, Blocker, BrokerContainer, Observed, Pod, Question, Said};
use crate::cluster::losses::{blockers, surviving};
use crate::cluster::outdated::Wanted;
use crate::reasons;

/// The next action of a rolling restart, with the pod that it concerns.
enum RollAction<'a> {
    /// There is nothing to do: every pod is up to date, or another operation has precedence.
    Nobody,
    /// The next restart has to wait.
    Wait(Waiting),
    /// This outdated pod can be restarted next.
    Begin(&'a Pod),
    /// The restart of this pod is recorded, and the pod was not deleted yet.
    Stop(&'a Pod),
    /// This pod was created again and has to catch up.
    Return(&'a Pod),
    /// This outdated pod neither serves nor votes: it can be deleted at once.
    Replace(&'a Pod),
    /// The recorded operation does not apply any more.
    Forget,
}

/// The question that the brokers have to answer before [`roll`] can decide.
pub(super) fn question(desired: &Desired, observed: &Observed) -> Option<Question> {
    match turn(desired, observed) {
        RollAction::Begin(pod) | RollAction::Stop(pod) => can_stop(desired, observed, pod),
        RollAction::Return(pod) if pod.ready => caught_up(desired, observed, pod),
        _ => None,
    }
}

/// The next step of the rolling restart; an empty plan if there is none.
pub(super) fn roll(desired: &Desired, observed: &Observed) -> Plan {
    match turn(desired, observed) {
        RollAction::Nobody => Plan::default(),
        RollAction::Wait(waiting) => Plan::waiting(waiting),
        RollAction::Begin(pod) => begin(desired, observed, pod),
        RollAction::Stop(pod) => stop(desired, observed, pod),
        RollAction::Return(pod) => come_back(desired, observed, pod),
        RollAction::Replace(pod) => Plan::of(vec![delete(desired, observed, pod)]),
        RollAction::Forget => Plan::of(vec![Step::Record(Record::Finished)]),
    }
}

fn turn<'a>(desired: &Desired, observed: &'a Observed) -> RollAction<'a> {
    let wanted = Wanted::of(desired, observed);
    let is_old = |pod: &&Pod| wanted.is_old(pod);
    let is_seen = is_seen_by_its_controller(observed, &desired.key.stateful_set());
    let idle = |pod: &&Pod| is_old(pod) && !pod.leaving && is_idle(observed, pod);
    if let Some(pod) = observed.pods.iter().find(idle)
        && is_seen
    {
        return RollAction::Replace(pod);
    }
    let operation = observed.status.as_ref().and_then(|s| s.operation.as_ref());
    if let Some(operation) = operation {
        let name = operation.pod.as_deref().unwrap_or_default();
        if shrink::is_ours(operation)
            || [MOVE_VOLUME, RECOVER, REPLACE_NODE].contains(&operation.type_.as_str())
        {
            return RollAction::Nobody;
        }
        let is_ours = desired
            .key
            .ordinal(name)
            .is_some_and(|n| n < desired.replicas);
        if operation.type_ != RESTART_POD || !is_ours {
            return RollAction::Forget;
        }
        let pod = observed.pods.iter().find(|pod| pod.name == name);
        return match pod {
            Some(pod) if !pod.leaving && is_old(&pod) => RollAction::Stop(pod),
            Some(pod) if !pod.leaving => RollAction::Return(pod),
            _ => RollAction::Wait(restarting(format!("pod {name} is being created again"))),
        };
    }
    if observed.pods.iter().any(|pod| pod.leaving) {
        return RollAction::Nobody;
    }
    let old: Vec<&Pod> = observed.pods.iter().filter(is_old).collect();
    let Some(first) = old.iter().copied().min_by_key(|pod| pod.ready) else {
        return RollAction::Nobody;
    };
    if !is_seen {
        return RollAction::Wait(Waiting {
            reason: reasons::APPLYING,
            message: "the StatefulSet controller has not seen the change yet".to_owned(),
        });
    }
    // A broker that is down comes first, because the change may repair it.
    if let Some(down) = old.iter().copied().find(|pod| !observed.is_up(pod)) {
        return RollAction::Begin(down);
    }
    if let Some(held) = hold::restart(desired, observed, &old) {
        return RollAction::Wait(held);
    }
    // The change may repair a sidecar, so pods that fail only by one do not wait for each other.
    let is_down = |pod: &&Pod| !observed.is_up(pod) || (!pod.ready && first.ready);
    let down = observed.pods.iter().find(is_down);
    let missing = (observed.pods.len() as u64) < u64::from(desired.replicas);
    match down {
        Some(down) => RollAction::Wait(blocked(first, &format!("pod {} is not ready", down.name))),
        None if missing => RollAction::Wait(blocked(first, "a pod is missing")),
        None => RollAction::Begin(first),
    }
}

/// Whether a broker certainly neither serves nor votes, so that it can be replaced at once. It may
/// be waiting for the change.
fn is_idle(observed: &Observed, pod: &Pod) -> bool {
    let cannot_run = pod.trouble.is_some() && pod.container == BrokerContainer::Stopped;
    match observed.brokers.get(&pod.name) {
        Some(Said::Member { .. }) => false,
        Some(Said::Empty { .. }) => !pod.ready,
        Some(Said::Nothing(_)) | None => !pod.ready && cannot_run,
    }
}

fn begin(desired: &Desired, observed: &Observed, pod: &Pod) -> Plan {
    // If the broker still leads shards, that is no objection, because it is drained before it
    // stops.
    if let Some(waiting) = objection(desired, observed, pod, Led::Fine) {
        return Plan::waiting(waiting);
    }
    let node_id = member(observed, pod);
    let record = Step::Record(Record::Restart {
        pod: pod.name.clone(),
        node_id: node_id.map(str::to_owned),
        message: why(desired, observed, pod),
    });
    let next = match can_stop(desired, observed, pod) {
        // The broker has to hand over its leadership first. Then the question is asked again.
        Some(Question::CanStop(node_id)) => steer(Act::Drain, node_id),
        _ => delete(desired, observed, pod),
    };
    Plan::of(vec![record, next])
}

fn stop(desired: &Desired, observed: &Observed, pod: &Pod) -> Plan {
    let question = can_stop(desired, observed, pod);
    let Some(Question::CanStop(node_id)) = question else {
        return Plan::of(vec![delete(desired, observed, pod)]);
    };
    let node = observed.view.as_ref().and_then(|v| v.nodes.get(&node_id));
    if node.is_some_and(|node| !node.is_drained) {
        return Plan::of(vec![steer(Act::Drain, node_id)]);
    }
    match objection(desired, observed, pod, Led::Blocks) {
        Some(waiting) => Plan::waiting(waiting),
        None => Plan::of(vec![delete(desired, observed, pod)]),
    }
}

/// Whether a pod that leads shards may be stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Led {
    /// The pod may stop, because its broker is drained first.
    Fine,
    /// The pod may not stop yet, because the next step deletes it.
    Blocks,
}

fn come_back(desired: &Desired, observed: &Observed, pod: &Pod) -> Plan {
    let finished = Step::Record(Record::Finished);
    let is_empty = matches!(observed.brokers.get(&pod.name), Some(Said::Empty { .. }));
    if is_empty {
        // The new pod works. Its broker serves once it is founded or has joined, which is not part
        // of the restart.
        return Plan::of(vec![finished]);
    }
    if !pod.ready {
        let Some(trouble) = &pod.trouble else {
            return Plan::waiting(restarting(format!("pod {} is starting", pod.name)));
        };
        return Plan::waiting(Waiting {
            reason: reasons::RESTART_STALLED,
            message: format!(
                "pod {} was restarted and does not become ready, so no other one is restarted: {}",
                pod.name, trouble.message
            ),
        });
    }
    let Some(question) = caught_up(desired, observed, pod) else {
        return finish(desired, observed);
    };
    match blockers(desired, observed, &question).as_deref() {
        Some([]) => {}
        Some(missing) => {
            let message = format!("pod {} is catching up: {}", pod.name, listed(missing));
            return Plan::waiting(restarting(message));
        }
        None => {
            let message = format!("no broker answered whether pod {} has caught up", pod.name);
            return Plan::waiting(restarting(message));
        }
    }
    let mut steps = Vec::new();
    if let Question::CaughtUp(node_id) = question {
        steps.push(steer(Act::Undrain, node_id));
    }
    steps.push(finished);
    Plan::of(steps)
}

/// Why a pod may not be stopped now. `None` if it may, or if the cluster is too small to ask.
fn objection(desired: &Desired, observed: &Observed, pod: &Pod, led: Led) -> Option<Waiting> {
    let question = can_stop(desired, observed, pod)?;
    let blockers = match blockers(desired, observed, &question) {
        Some(blockers) if blockers.is_empty() => return None,
        Some(blockers) => blockers,
        None => return Some(blocked(pod, "no broker answers")),
    };
    let is_led = |blocker: &Blocker| matches!(blocker, Blocker::Leads(_));
    if !blockers.iter().all(is_led) {
        return Some(blocked(pod, &listed(&blockers)));
    }
    (led == Led::Blocks).then(|| {
        let message = format!("pod {} is handing over its leadership", pod.name);
        restarting(message)
    })
}

/// The first blockers as text, with the number of the others.
pub(super) fn listed(blockers: &[Blocker]) -> String {
    /// Upper bound of the blockers in a message. There can be one for each shard, and a few show
    /// the cause.
    const LISTED_MAX: usize = 3;
    let first = blockers.iter().take(LISTED_MAX).map(Blocker::words);
    let first: Vec<&str> = first.collect();
    match blockers.len().saturating_sub(LISTED_MAX) {
        0 => first.join("; "),
        more => format!("{}; and {more} more", first.join("; ")),
    }
}

fn can_stop(desired: &Desired, observed: &Observed, pod: &Pod) -> Option<Question> {
    asked_of(desired, observed, pod).map(Question::CanStop)
}

fn caught_up(desired: &Desired, observed: &Observed, pod: &Pod) -> Option<Question> {
    asked_of(desired, observed, pod).map(Question::CaughtUp)
}

fn asked_of(desired: &Desired, observed: &Observed, pod: &Pod) -> Option<String> {
    let node_id = member(observed, pod)?;
    let known = surviving(desired, observed).map_or(0, |view| view.nodes.len());
    let named = observed.claims.iter();
    let named = named.filter(|claim| claim.node_id.is_some()).count();
    (known.max(named) >= NODES_ASKED_MIN).then(|| node_id.to_owned())
}

/// Id of the node in a pod, once the broker belongs to the cluster. While the broker does not
/// answer, the id is read from its claim.
fn member<'a>(observed: &'a Observed, pod: &Pod) -> Option<&'a str> {
    match observed.brokers.get(&pod.name) {
        Some(Said::Member { node_id, .. }) => Some(node_id),
        Some(Said::Empty { .. }) => None,
        Some(Said::Nothing(_)) | None => {
            let mut claims = observed.claims.iter();
            let own = claims.find(|claim| claim.name.ends_with(&format!("-{}", pod.name)))?;
            own.node_id.as_deref()
        }
    }
}

fn delete(desired: &Desired, observed: &Observed, pod: &Pod) -> Step {
    Step::RestartPod {
        name: pod.name.clone(),
        uid: pod.uid.clone(),
        message: why(desired, observed, pod),
    }
}

fn why(desired: &Desired, observed: &Observed, pod: &Pod) -> String {
    let image = &desired.image.name;
    // A webhook may have put a registry before the name.
    if super::moving(observed) == Some(&pod.uid) {
        "it shares its machine with another broker".to_owned()
    } else if !pod.image.ends_with(image) {
        format!("its image changes from {} to {image}", pod.image)
    } else if Wanted::of(desired, observed).is_restarted(pod) {
        "kubectl rollout restart was called".to_owned()
    } else if pod.template_hash == Some(crate::cluster::build::template_hash(desired)) {
        "spec.restore or its Secret changed".to_owned()
    } else {
        "its settings or its pod template changed".to_owned()
    }
}

const fn steer(act: Act, node_id: String) -> Step {
    Step::Steer { act, node_id }
}

fn restarting(message: String) -> Waiting {
    Waiting {
        reason: reasons::RESTARTING,
        message,
    }
}

fn blocked(pod: &Pod, why: &str) -> Waiting {
    Waiting {
        reason: reasons::RESTART_BLOCKED,
        message: format!(
            "pod {} has to restart, but may not stop yet: {why}",
            pod.name
        ),
    }
}
