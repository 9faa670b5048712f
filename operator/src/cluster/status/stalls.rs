//! Shows in the conditions of a cluster what will not end by itself. Pure.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::Inputs;
use crate::condition::{Truth, Verdict, find, stalls};
use crate::reasons::{self, condition};

/// How long a refusal may last before it stalls the cluster. The same commit may raise the quota,
/// and a webhook may be restarting.
const REFUSED_FOR: SignedDuration = SignedDuration::from_secs(60);

/// Adds to the verdicts what the API server refuses.
pub(super) fn report(inputs: Inputs<'_>, verdicts: &mut [Verdict], now: Timestamp) {
    let stable = find(&inputs.previous.conditions, condition::STABLE);
    let unstable = stable.filter(|it| it.status != Truth::True.as_str());
    let unstable_for = unstable.map(|it| now.duration_since(it.last_transition_time.0));
    for verdict in verdicts {
        add_rejection(inputs, verdict);
        if verdict.reason == reasons::OBJECT_REFUSED && unstable_for < Some(REFUSED_FOR) {
            reasons::API_FAILED.clone_into(&mut verdict.reason);
        }
    }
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
    } else {
        reason.clone_into(&mut stable.reason);
        stable.message = format!("{message}; also: {}", stable.message);
    }
}
