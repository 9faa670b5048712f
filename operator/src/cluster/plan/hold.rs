//! Decides whether the user's settings allow the operator to disrupt a broker that serves. Pure.
//!
//! Promises: maintenance windows and update strategy delay neither an operation that has begun nor
//! the repair of a broker that does not serve. `spec.reconcile` prevents every step.

use k8s_openapi::jiff::Timestamp;
use millrace_crds::{Reconcile, UpdateStrategy};

use super::pending::pending;
use super::{Plan, Waiting};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Pod};
use crate::reasons;

/// Why the operator does not restart these outdated pods now; `None` if it may.
pub(super) fn restart(desired: &Desired, observed: &Observed, old: &[&Pod]) -> Option<Waiting> {
    let names: Vec<&str> = old.iter().map(|pod| pod.name.as_str()).collect();
    let names = names.join(", ");
    match desired.strategy {
        UpdateStrategy::Automatic => window(desired, observed, &format!("to restart: {names}")),
        UpdateStrategy::OnDelete => Some(Waiting {
            reason: reasons::RESTART_PENDING,
            message: format!("these pods run the old spec until you delete them: {names}"),
        }),
    }
}

/// Waits for the next maintenance window; `None` if the work in `what` may begin now.
pub(super) fn window(desired: &Desired, observed: &Observed, what: &str) -> Option<Waiting> {
    let opens = desired.windows.wait(observed.now)?;
    Some(Waiting {
        reason: reasons::AWAITING_WINDOW,
        message: match opens == Timestamp::MAX {
            true => format!("no maintenance window is valid, see the condition Warning; {what}"),
            false => format!("the next maintenance window opens at {opens}; {what}"),
        },
    })
}

/// Removes the steps of a plan unless `spec.reconcile` is `Active`.
pub(super) fn consent(desired: &Desired, observed: &Observed, plan: Plan) -> Plan {
    let (mode, pending) = match desired.reconcile {
        Reconcile::Active => return plan,
        Reconcile::Paused => ("Paused", Vec::new()),
        Reconcile::DryRun => ("DryRun", pending(desired, observed, &plan)),
    };
    if plan.steps.is_empty() {
        return Plan { pending, ..plan };
    }
    Plan {
        steps: Vec::new(),
        waiting: Some(Waiting {
            reason: reasons::PAUSED,
            message: format!("changes are pending, but spec.reconcile is {mode}"),
        }),
        pending,
        rejected: Vec::new(),
    }
}
