//! Finds broker pods that do not run the present spec. Pure.

use super::build;
use super::desired::Desired;
use super::facts::{Observed, Pod};
use super::object::Kind;
use super::plan::is_founded;
use super::restore::Beginning;
use crate::labels;

/// Properties of an up-to-date pod.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    template_hash: String,
    /// Time of the last `kubectl rollout restart`. The command writes it into the StatefulSet's
    /// template, and new pods copy it from there.
    restarted_at: Option<String>,
    /// What the pods have to know of a restore; `None` once that does not matter any more.
    beginning: Option<Beginning>,
}

impl Wanted {
    pub(super) fn of(desired: &Desired, observed: &Observed) -> Self {
        let set = (Kind::StatefulSet, desired.key.stateful_set());
        let restarted_at = observed.objects.get(&set).and_then(|set| {
            let annotations = &set["spec"]["template"]["metadata"]["annotations"];
            annotations[labels::RESTARTED_AT].as_str()
        });
        Self {
            template_hash: build::template_hash(desired),
            restarted_at: restarted_at.map(str::to_owned),
            beginning: (!is_founded(desired, observed)).then(|| desired.beginning.clone()),
        }
    }

    /// Whether a pod has to be replaced to match the present spec.
    pub(super) fn is_old(&self, pod: &Pod) -> bool {
        let begins_otherwise = |it: &Beginning| it.hash() != pod.restore_hash;
        pod.template_hash.as_ref() != Some(&self.template_hash)
            || self.is_restarted(pod)
            || self.beginning.as_ref().is_some_and(begins_otherwise)
    }

    /// Whether `kubectl rollout restart` was called after the pod was created.
    pub(super) fn is_restarted(&self, pod: &Pod) -> bool {
        self.restarted_at.is_some() && self.restarted_at != pod.restarted_at
    }
}
