//! Shows in the conditions of a cluster what will not end by itself. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::crew::why;
use super::{Inputs, Outcome};
use crate::cluster::facts::{Observed, Pod};
use crate::condition::{PATIENCE, Truth, Verdict, stalls, untrue_for};
use crate::reasons::{self, condition};

/// How long a refusal may last before it stalls the cluster. The same commit may raise the quota,
/// and a webhook may be restarting.
const REFUSED_FOR: SignedDuration = SignedDuration::from_secs(60);

/// Adds to the verdicts what the API server refuses, and pods that are stuck.
pub(super) fn report(inputs: Inputs<'_>, verdicts: &mut [Verdict], now: Timestamp) {
    let unstable_for = untrue_for(&inputs.previous.conditions, condition::STABLE, now);
    let stuck = stuck_pod(inputs, now).filter(|_| unstable_for >= PATIENCE);
    let stuck = stuck.filter(|_| !verdicts.iter().any(is_known));
    for verdict in verdicts {
        add_rejection(inputs, verdict);
        let is_open = verdict.type_ == condition::STABLE && !stalls(&verdict.reason);
        if let Some(stuck) = stuck.as_ref().filter(|_| is_open) {
            also(verdict, reasons::POD_STUCK, stuck);
        }
        if verdict.reason == reasons::OBJECT_REFUSED && unstable_for < REFUSED_FOR {
            reasons::API_FAILED.clone_into(&mut verdict.reason);
        }
    }
}

/// Adds `Stalled` once a removal or replacement has been blocked for too long. Returns since when
/// it is: `Stable` may have been false much longer, for the steps before.
pub(super) fn report_blocked(
    inputs: Inputs<'_>,
    verdicts: &mut Vec<Verdict>,
    now: Timestamp,
) -> Option<Time> {
    let blocked = [reasons::SCALE_DOWN_BLOCKED, reasons::REPLACE_BLOCKED];
    let stable = verdicts.iter().find(|it| it.type_ == condition::STABLE)?;
    if !blocked.contains(&stable.reason.as_str()) || inputs.observed.is_some_and(is_copying) {
        return None;
    }
    let since = inputs.previous.blocked_since.clone().unwrap_or(Time(now));
    if now.duration_since(since.0) >= PATIENCE && !verdicts.iter().any(is_known) {
        let (reason, message) = (stable.reason.clone(), stable.message.clone());
        verdicts.push(Verdict::new(
            condition::STALLED,
            Truth::True,
            reason,
            message,
        ));
    }
    Some(since)
}

/// True while replicas move among healthy brokers, which takes as long as there is data.
fn is_copying(observed: &Observed) -> bool {
    let mut shards = observed.view.iter().flat_map(|view| view.shards.values());
    observed.pods.iter().all(|pod| pod.ready) && shards.any(|shard| shard.is_changing)
}

/// True if `Stalled` takes the reason of `Ready`, which says more.
fn is_known(verdict: &Verdict) -> bool {
    verdict.type_ == condition::READY && stalls(&verdict.reason)
}

/// What has kept a pod from serving for too long; `None` while the operator may be mending it.
fn stuck_pod(inputs: Inputs<'_>, now: Timestamp) -> Option<String> {
    let is_idle = matches!(inputs.outcome, Outcome::Done { changed: false, .. });
    let observed = inputs.observed.filter(|_| is_idle)?;
    let is_long_ago =
        |at: Option<Timestamp>| at.is_some_and(|at| now.duration_since(at) >= PATIENCE);
    // `spec.replaceLostAfter` mends these, or says why it cannot.
    let is_stranded = |pod: &Pod| {
        let ordinal = inputs.desired.and_then(|it| it.key.ordinal(&pod.name));
        let mut own = observed
            .claims
            .iter()
            .filter(|it| Some(it.ordinal) == ordinal);
        own.any(|claim| observed.placement.stranded.contains_key(&claim.uid))
    };
    let of_pod = |pod: &Pod| match &pod.trouble {
        _ if is_long_ago(pod.stops_by) => Some(format!("pod {} does not stop", pod.name)),
        Some(_) if is_stranded(pod) => None,
        _ if pod.leaving || !is_long_ago(pod.created_at) => None,
        None if pod.waits_for.is_none() => None,
        _ => Some(why(pod)),
    };
    let missing = observed.missing.values().map(|it| it.message.clone());
    missing
        .chain(observed.pods.iter().filter_map(of_pod))
        .next()
}

fn add_rejection(inputs: Inputs<'_>, verdict: &mut Verdict) {
    let Some((first, others)) = inputs.outcome.rejected().split_first() else {
        return;
    };
    let message = match others.len() {
        0 => first.message.clone(),
        more => format!("{} ({more} more writes are refused)", first.message),
    };
    let reason = verdict.reason.as_str();
    let is_idle = [reasons::SETTLED, reasons::APPLYING].contains(&reason);
    let never_starts = inputs.observed.is_some_and(|it| it.pods.is_empty())
        && [reasons::STARTING, reasons::NO_QUORUM].contains(&reason);
    match verdict.type_ {
        // `kubectl get` prints no other condition.
        condition::READY if reason == reasons::READY || never_starts => {
            *verdict = Verdict::new(verdict.type_, verdict.truth, first.reason, message);
        }
        condition::STABLE | condition::PROGRESSING if is_idle => {
            *verdict = Verdict::new(verdict.type_, Truth::False, first.reason, message);
        }
        condition::STABLE => also(verdict, first.reason, &message),
        _ => {}
    }
}

/// Adds a cause to the condition `Stable`. One that needs a person already stays the first.
fn also(stable: &mut Verdict, reason: &str, message: &str) {
    stable.truth = Truth::False;
    if stalls(&stable.reason) {
        stable.message = format!("{}; also: {message}", stable.message);
        return;
    }
    reason.clone_into(&mut stable.reason);
    if !stable.message.contains(message) {
        stable.message = format!("{message}; also: {}", stable.message);
    }
}
