//! Decides which objects and claims of a cluster are written, and what waits for them. Pure.
//!
//! Promises: a refused write holds up only what depends on it. The StatefulSet does not change
//! while something that its pods need is refused.

use super::{Plan, Step, adoptions, growth, network};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, TokenState};
use crate::cluster::object::{Kind, Object};

/// The state of all that a new pod needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prerequisites {
    /// It is as the spec says.
    Met,
    /// The plan writes some of it.
    Due,
    /// The API server refuses some of it, so a new pod would not be as the spec says.
    Refused,
}

/// Adds the writes that are due to a plan.
pub(super) fn write(
    desired: &Desired,
    observed: &Observed,
    objects: Vec<Object>,
    plan: &mut Plan,
) -> Prerequisites {
    let mut steps: Vec<Step> = adoptions(desired, observed).collect();
    steps.extend(growth::growths(desired, observed));
    if observed.token == TokenState::Missing {
        steps.push(Step::CreateToken);
    }
    let left = network::left(desired, observed, &objects);
    let due = objects.into_iter().filter(|it| !observed.has(it));
    steps.extend(due.map(|object| match observed.stored(&object) {
        Some(there) if !object.can_replace(there) => {
            let uid = there["metadata"]["uid"].as_str().unwrap_or_default();
            let uid = uid.to_owned();
            Step::Remake { object, uid }
        }
        _ => Step::Apply(object),
    }));
    steps.extend(left);
    let is_rejected = |step: &Step| observed.rejected.contains_key(&step.id());
    let mut needed = steps.iter().filter(|it| is_needed(desired, observed, it));
    let state = if needed.clone().any(is_rejected) {
        Prerequisites::Refused
    } else if needed.any(|it| !matches!(it, Step::Adopt { .. })) {
        Prerequisites::Due
    } else {
        Prerequisites::Met
    };
    if state == Prerequisites::Refused {
        let is_set = |step: &Step| object_of(step).is_some_and(|it| it.kind == Kind::StatefulSet);
        steps.retain(|step| !is_set(step) || is_rejected(step));
    }
    plan.add_each(observed, steps);
    state
}

/// True for the write of an object that no other step waits for.
pub(super) fn is_beside(desired: &Desired, observed: &Observed, step: &Step) -> bool {
    matches!(step, Step::Apply(_) | Step::Delete { .. }) && !is_needed(desired, observed, step)
}

/// True if no pod should start before this step has succeeded.
fn is_needed(desired: &Desired, observed: &Observed, step: &Step) -> bool {
    let Some(object) = object_of(step) else {
        return matches!(step, Step::CreateToken | Step::Adopt { .. });
    };
    let is_missing = observed.stored(object).is_none();
    match object.kind {
        Kind::ConfigMap | Kind::StatefulSet => true,
        Kind::ServiceAccount => is_missing,
        Kind::Service => is_missing && object.name == desired.key.nodes_service(),
        // Brokers that run without it already gain nothing by waiting.
        Kind::NetworkPolicy => is_missing && observed.pods.is_empty(),
        Kind::PodDisruptionBudget => false,
    }
}

const fn object_of(step: &Step) -> Option<&Object> {
    match step {
        Step::Apply(object) | Step::Remake { object, .. } => Some(object),
        _ => None,
    }
}
