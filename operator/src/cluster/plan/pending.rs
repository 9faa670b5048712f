//! Describes the changes that a plan would lead to, for `status.pending`. Pure.

use millrace_crds::UpdateStrategy;

use super::{Plan, Step, storage_class};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Pod};
use crate::cluster::outdated::Wanted;
use crate::cluster::size::size;
use crate::condition::cut;

/// Upper bound of the lines in `status.pending`.
const LINES_MAX: usize = 16;

/// Describes the changes in the order in which they would happen.
pub(super) fn pending(desired: &Desired, observed: &Observed, plan: &Plan) -> Vec<String> {
    let written = plan.steps.iter().filter(|step| !step.is_of_a_restart());
    let mut lines: Vec<String> = written.map(|step| told(step, observed)).collect();
    let wanted = Wanted::of(desired, observed);
    let is_old = |pod: &&Pod| wanted.is_old(pod);
    let old = observed.pods.iter().filter(is_old);
    lines.extend(old.map(|pod| match desired.strategy {
        UpdateStrategy::Automatic => format!("restart pod {}", pod.name),
        UpdateStrategy::OnDelete => format!("leave pod {} as it is until it is deleted", pod.name),
    }));
    lines.extend(storage_class::pending(desired, observed));
    let leaving = (desired.replicas..size(desired, observed)).rev();
    lines.extend(leaving.map(|ordinal| {
        let pod = desired.key.pod(ordinal);
        format!("move all copies away from pod {pod}, and remove it")
    }));
    if lines.len() > LINES_MAX {
        let more = lines.len() - (LINES_MAX - 1);
        lines.truncate(LINES_MAX - 1);
        lines.push(format!("and {more} more"));
    }
    lines.into_iter().map(cut).collect()
}

/// Describes a step. For an object that exists, names the fields that differ.
fn told(step: &Step, observed: &Observed) -> String {
    let words = step.words();
    let Step::Apply(object) = step else {
        return words;
    };
    let Some(there) = observed.objects.get(&(object.kind, object.name.clone())) else {
        return words;
    };
    match object.differences(there).as_slice() {
        [] => words,
        fields => format!("{words}: {}", fields.join(", ")),
    }
}
