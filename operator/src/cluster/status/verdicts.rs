//! Decides the conditions of a BrokerCluster. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use millrace_crds::OperationStatus;

use super::crew::{Crew, crew, remedy};
use super::unapplied::unapplied;
use super::{Inputs, Outcome, certificates, restore, spread, storage};
use crate::cluster::facts::PodTrouble;
use crate::cluster::listeners;
use crate::cluster::plan::{
    EMPTY_NODE, MOVE_VOLUME, RECOVER, REMOVE_POD, REPLACE_NODE, RESTART_POD, Waiting, objection,
};
use crate::cluster::size::size;
use crate::condition::{HELD, Truth, Verdict, cut, find};
use crate::reasons::{self, condition};
use crate::topology::report::{BrokerContact, Report};

/// Reasons for which a plan may wait without an effect on the condition `Ready`.
const HARMLESS: [&str; 13] = [
    reasons::APPLYING,
    reasons::FOUNDING,
    reasons::RESTARTING,
    reasons::RESTART_BLOCKED,
    reasons::RESTART_STALLED,
    reasons::SCALING_DOWN,
    reasons::SCALE_DOWN_BLOCKED,
    reasons::REPLACING,
    reasons::MOVING_VOLUMES,
    reasons::REPLACE_BLOCKED,
    reasons::PAUSED,
    reasons::RESTART_PENDING,
    reasons::AWAITING_WINDOW,
];

/// Reasons that determine `Ready` before all others: some shards have lost their majority.
const OF_A_LOSS: [&str; 4] = [
    reasons::DATA_LOST,
    reasons::LOSS_UNCONFIRMED,
    reasons::RECOVERY_NEEDED,
    reasons::RECOVERING,
];

/// Whether the work cannot continue until a user acts or a maintenance window opens.
fn is_at_an_end(reason: &str) -> bool {
    let awaits_an_order = OF_A_LOSS.contains(&reason) && reason != reasons::RECOVERING;
    awaits_an_order || reason == reasons::RESTART_STALLED || HELD.contains(&reason)
}

/// Decides all conditions of a cluster.
pub(super) fn verdicts(inputs: Inputs<'_>, operation: Option<&OperationStatus>) -> Vec<Verdict> {
    let progressing = progressing(inputs, operation);
    let mut ready = ready(inputs, operation);
    if let Some(remedy) = remedy(inputs) {
        ready.message = cut(format!("{}. {remedy}", ready.message.trim_end_matches('.')));
    }
    let mut verdicts = vec![
        ready,
        stable(inputs, operation, &progressing),
        progressing,
        synced(inputs.report, &inputs.previous.conditions),
        storage::verdict(inputs),
    ];
    verdicts.extend(warning(inputs));
    verdicts
}

fn ready(inputs: Inputs<'_>, operation: Option<&OperationStatus>) -> Verdict {
    let refuse =
        |reason: &str, message: &str| Verdict::new(condition::READY, Truth::False, reason, message);
    let waiting = match inputs.outcome {
        // Brokers that serve are not affected by a failed call of the operator.
        Outcome::Failed { reason, message } if is_failed_call(reason) => {
            return serves_all_the_same(inputs).unwrap_or_else(|| refuse(reason, message));
        }
        Outcome::Failed { reason, message } => return refuse(reason, message),
        Outcome::Done { waiting, .. } => waiting.as_ref(),
    };
    if let Some(Waiting { reason, message }) = waiting
        && !HARMLESS.contains(reason)
        && !OF_A_LOSS.contains(reason)
    {
        return refuse(reason, message);
    }
    let founding = waiting.filter(|waiting| waiting.reason == reasons::FOUNDING);
    let crew = crew(inputs).unwrap_or_default();
    if let Some(loss) = waiting.filter(|waiting| OF_A_LOSS.contains(&waiting.reason)) {
        let truth = if crew.is_enough() {
            Truth::True
        } else {
            Truth::False
        };
        return Verdict::new(condition::READY, truth, loss.reason, &loss.message);
    }
    if crew.is_enough() && founding.is_none() {
        return serving(inputs, &crew);
    }
    let pods = inputs.observed.map(|observed| observed.pods.as_slice());
    let pods = pods.unwrap_or_default();
    // A pod on a lost machine must not hide why the pods that its repair needs do not start.
    let staying = pods.iter().filter(|pod| !pod.leaving);
    let of_pods = staying.filter_map(|pod| pod.trouble.as_ref());
    let of_pods = of_pods.min_by_key(|it| it.reason == reasons::POD_UNSCHEDULABLE);
    let of_missing = || inputs.observed?.missing.values().next();
    if let Some(PodTrouble { reason, message }) = of_pods.or_else(of_missing) {
        return refuse(reason, message);
    }
    if let Some(Waiting { reason, message }) = founding {
        return refuse(reason, message);
    }
    if let Some(operation) = operation.filter(|it| it.type_ == RESTART_POD) {
        let pod = operation.pod.as_deref().unwrap_or_default();
        let message = operation.message.as_deref().unwrap_or_default();
        return refuse(
            reasons::RESTARTING,
            &format!("pod {pod} restarts: {message}"),
        );
    }
    if restore::is_under_way(inputs) {
        let message = "the brokers start, and serve when every shard has its replicas";
        return refuse(reasons::RESTORING, message);
    }
    if crew.voters > 1 {
        let message = format!("too few for a majority: {}", crew.shortage());
        return refuse(reasons::NO_QUORUM, &message);
    }
    match pods.iter().find(|pod| pod.leaving) {
        Some(pod) => refuse(
            reasons::POD_STOPPING,
            &format!("pod {} is stopping", pod.name),
        ),
        None => refuse(reasons::STARTING, "the broker pod is starting"),
    }
}

fn is_failed_call(reason: &str) -> bool {
    [
        reasons::API_FAILED,
        reasons::BROKER_UNAVAILABLE,
        reasons::OBJECT_INVALID,
        reasons::OBJECT_REFUSED,
    ]
    .contains(&reason)
}

/// The condition `Ready` when it is true. Its reason shows whether brokers or leaders are missing,
/// or a user has to act.
fn serving(inputs: Inputs<'_>, crew: &Crew) -> Verdict {
    let verdict =
        |reason, message: String| Verdict::new(condition::READY, Truth::True, reason, message);
    if let Some((reason, what)) = degraded(inputs, crew) {
        return verdict(reason, what);
    }
    if let Some((reason, what)) = needs_a_person(inputs) {
        return verdict(reason, what);
    }
    match crew.size {
        1 => verdict(reasons::READY, "the broker serves".to_owned()),
        size => verdict(reasons::READY, format!("{size} brokers serve")),
    }
}

/// What is missing although a majority of the brokers serves, with its reason; `None` if nothing
/// is.
fn degraded(inputs: Inputs<'_>, crew: &Crew) -> Option<(&'static str, String)> {
    if !crew.down.is_empty() {
        let is_only_old = crew.outdated == crew.down.len();
        let reason = match is_only_old {
            true => reasons::DISK_OUTDATED,
            false => reasons::DEGRADED,
        };
        return Some((reason, crew.shortage()));
    }
    let leaderless = inputs.observed?.view.as_ref()?.leaderless();
    (!leaderless.is_empty()).then(|| {
        let leaderless = leaderless.join(", ");
        (
            reasons::DEGRADED,
            format!("shards without a leader: {leaderless}"),
        )
    })
}

/// A problem that only a user can solve, although the brokers serve. It is shown in `Ready`,
/// because `kubectl get` prints no other condition.
fn needs_a_person(inputs: Inputs<'_>) -> Option<(&'static str, String)> {
    let disks = storage::verdict(inputs);
    if disks.reason == reasons::DISK_FULL {
        return Some((reasons::DISK_FULL, disks.message));
    }
    if let Some(hold) = restore::hold(inputs) {
        return Some(hold);
    }
    let held_back = inputs.report?.frozen.as_ref()?;
    (held_back.reason == reasons::REMOVAL_UNCONFIRMED)
        .then(|| (held_back.reason, held_back.message.clone()))
}

/// The condition `Ready` after a failed call, if the brokers still serve: judged by the pods if
/// they could be read, otherwise as before. `None` if the cluster was not ready or has no majority.
fn serves_all_the_same(inputs: Inputs<'_>) -> Option<Verdict> {
    let before = find(&inputs.previous.conditions, condition::READY)?;
    let served = before.status == Truth::True.as_str();
    match crew(inputs) {
        Some(crew) => crew.is_enough().then(|| serving(inputs, &crew)),
        None => served.then(|| Verdict::again(before)).flatten(),
    }
}

/// The condition `Stable`: every broker serves, every shard has all its replicas, and no change is
/// in progress.
fn stable(
    inputs: Inputs<'_>,
    operation: Option<&OperationStatus>,
    progressing: &Verdict,
) -> Verdict {
    let verdict = |truth, reason: &str, message: &str| {
        Verdict::new(condition::STABLE, truth, reason, message)
    };
    if progressing.reason == reasons::HIBERNATED && progressing.truth == Truth::False {
        return verdict(Truth::True, reasons::HIBERNATED, &progressing.message);
    }
    if operation.is_some() || progressing.reason != reasons::SETTLED {
        return verdict(Truth::False, &progressing.reason, &progressing.message);
    }
    let crew = crew(inputs).unwrap_or_default();
    if let Some((reason, what)) = degraded(inputs, &crew) {
        return verdict(Truth::False, reason, &what);
    }
    let Some(view) = inputs.observed.and_then(|observed| observed.view.as_ref()) else {
        let message = "no broker has reported the shards";
        return verdict(Truth::Unknown, reasons::BROKER_UNAVAILABLE, message);
    };
    let brokers = u32::try_from(crew.size).unwrap_or(u32::MAX);
    let sized = inputs.desired.map(|desired| desired.with_replicas(brokers));
    let thin = sized.map_or_else(Vec::new, |sized| view.thin(&sized));
    if thin.is_empty() {
        if let Some((reason, what)) = unapplied(inputs) {
            return verdict(Truth::False, reason, &what);
        }
        let message = "every broker serves, and every shard has all its replicas";
        return verdict(Truth::True, reasons::SETTLED, message);
    }
    let message = format!(
        "shards with missing or moving replicas: {}",
        thin.join(", ")
    );
    verdict(Truth::False, reasons::REPLICATING, &message)
}

fn progressing(inputs: Inputs<'_>, operation: Option<&OperationStatus>) -> Verdict {
    let verdict = |truth, reason: &str, message: &str| {
        Verdict::new(condition::PROGRESSING, truth, reason, message)
    };
    if let Some(PodTrouble { reason, message }) = missing_class(inputs) {
        return verdict(Truth::False, reason, message);
    }
    match (inputs.outcome, operation) {
        (Outcome::Failed { reason, message }, _) => verdict(Truth::False, reason, message),
        (
            Outcome::Done {
                waiting: Some(Waiting { reason, message }),
                changed,
                ..
            },
            _,
        ) => {
            let is_asleep = *reason == reasons::HIBERNATED
                && inputs.observed.is_some_and(|it| it.pods.is_empty());
            let ended = (is_asleep || is_at_an_end(reason)) && !changed;
            let truth = if ended { Truth::False } else { Truth::True };
            verdict(truth, reason, message)
        }
        (_, Some(operation)) => {
            let message = operation.message.as_deref().unwrap_or_default();
            let reason = match operation.type_.as_str() {
                EMPTY_NODE | REMOVE_POD => reasons::SCALING_DOWN,
                REPLACE_NODE => reasons::REPLACING,
                MOVE_VOLUME => reasons::MOVING_VOLUMES,
                RECOVER => reasons::RECOVERING,
                _ => reasons::RESTARTING,
            };
            verdict(Truth::True, reason, message)
        }
        (Outcome::Done { changed: true, .. }, None) => verdict(
            Truth::True,
            reasons::APPLYING,
            "objects were created or changed",
        ),
        (Outcome::Done { changed: false, .. }, None) => {
            verdict(Truth::False, reasons::SETTLED, "nothing is left to do")
        }
    }
}

/// The trouble of a pod without a StorageClass, unless the operator is busy or reports a loss.
fn missing_class(inputs: Inputs<'_>) -> Option<&PodTrouble> {
    let Outcome::Done {
        changed: false,
        waiting,
        ..
    } = inputs.outcome
    else {
        return None;
    };
    let is_loss = |it: &Waiting| OF_A_LOSS.contains(&it.reason) && is_at_an_end(it.reason);
    let staying = inputs.observed?.pods.iter().filter(|pod| !pod.leaving);
    let mut troubles = staying.filter_map(|pod| pod.trouble.as_ref());
    let missing = troubles.find(|it| it.reason == reasons::STORAGE_CLASS_MISSING);
    missing.filter(|_| !waiting.as_ref().is_some_and(is_loss))
}

/// The condition `Warning`; `None` if there is nothing to warn about. Its reason is that of the
/// most important warning, its message has all.
fn warning(inputs: Inputs<'_>) -> Option<Verdict> {
    let warnings = warnings(inputs);
    let (reason, _) = *warnings.first()?;
    let messages: Vec<&str> = warnings
        .iter()
        .map(|(_, message)| message.as_str())
        .collect();
    let message = messages.join("; also: ");
    Some(Verdict::new(
        condition::WARNING,
        Truth::True,
        reason,
        message,
    ))
}

fn warnings(inputs: Inputs<'_>) -> Vec<(&'static str, String)> {
    let Some(desired) = inputs.desired else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    if let Some(observed) = inputs.observed {
        let sized = desired.with_replicas(size(desired, observed));
        if let Some(objection) = objection(&sized, observed) {
            warnings.push((reasons::RECOVERY_REFUSED, objection));
        }
        let obstacle = crate::cluster::plan::shards_obstacle(desired, observed);
        warnings.extend(obstacle.map(|why| (reasons::SHARDS_UNCHANGED, why)));
    }
    warnings.extend(restore::warning(inputs));
    warnings.extend(desired.image.warning().map(|it| (reasons::IMAGE_KEPT, it)));
    warnings.extend(desired.windows.warnings());
    warnings.extend(certificates::warnings(inputs, desired));
    warnings.extend(desired.admission.warnings());
    let observed = inputs.observed;
    warnings.extend(listeners::warnings(desired, observed));
    let asked = desired.replicas;
    if asked > 0 && asked.is_multiple_of(2) {
        let message = format!(
            "{asked} brokers tolerate no more failures than {}, and more of them can fail",
            asked - 1
        );
        warnings.push((reasons::EVEN_REPLICAS, message));
    }
    let together = observed.and_then(|it| spread::majority_together(desired, it));
    warnings.extend(together.map(|it| (reasons::MAJORITY_TOGETHER, it)));
    let unreadable = observed.and_then(|it| spread::unreadable(desired, it));
    warnings.extend(unreadable.map(|it| (reasons::NODES_UNREADABLE, it)));
    warnings
}

fn synced(report: Option<&Report>, before: &[Condition]) -> Verdict {
    let verdict = |truth, reason: &str, message: &str| {
        Verdict::new(condition::SYNCED, truth, reason, message)
    };
    let Some(report) = report else {
        // An operator that has just started has no report yet, and keeps the condition as it was.
        let message = "the broker was not asked yet";
        return find(before, condition::SYNCED)
            .and_then(Verdict::again)
            .unwrap_or_else(|| verdict(Truth::Unknown, reasons::BROKER_UNAVAILABLE, message));
    };
    match &report.broker {
        BrokerContact::Unavailable { reason, message } => verdict(Truth::False, reason, message),
        BrokerContact::Answered(_) if !report.is_settled() => {
            let message = "not every shard has applied all that is declared yet";
            verdict(Truth::False, reasons::SYNCING, message)
        }
        BrokerContact::Answered(_) => synced_but(report).map_or_else(
            || {
                let message = "queues and topics are as declared";
                verdict(Truth::True, reasons::READY, message)
            },
            |(reason, message)| verdict(Truth::False, reason, &message),
        ),
    }
}

/// Why a broker that has applied all changes still differs from what the resources declare.
fn synced_but(report: &Report) -> Option<(&'static str, String)> {
    if let Some(why) = &report.frozen {
        return Some((why.reason, why.message.clone()));
    }
    let (address, first) = report.refused.first_key_value()?;
    let count = report.refused.len();
    let message = format!("{count} refused, the first is {address}: {}", first.message);
    Some((reasons::REFUSED, message))
}
