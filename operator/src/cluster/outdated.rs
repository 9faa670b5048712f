//! Finds broker pods that do not run the present spec. Pure.

use super::build;
use super::desired::Desired;
use super::facts::{Observed, Pod};
use super::object::Kind;
use super::plan::{is_founded, is_seen_by_its_controller, moving};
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
    /// The newest revision of the StatefulSet, if its template is the wanted one. A pod of it is
    /// up to date even if a webhook has removed its annotations, as it would from the next pod.
    revision: Option<String>,
    /// Uid of a pod that has to leave a shared machine.
    moving: Option<String>,
}

impl Wanted {
    pub(super) fn of(desired: &Desired, observed: &Observed) -> Self {
        let set = (Kind::StatefulSet, desired.key.stateful_set());
        let is_seen = is_seen_by_its_controller(observed, &set.1);
        let set = observed.objects.get(&set);
        let annotation = |key: &str| {
            let value = set?["spec"]["template"]["metadata"]["annotations"][key].as_str();
            value.map(str::to_owned)
        };
        let template_hash = build::template_hash(desired);
        let beginning = (!is_founded(desired, observed)).then(|| desired.beginning.clone());
        let begins_alike = |it: &Beginning| it.hash() == annotation(labels::RESTORE_HASH);
        let is_current = is_seen
            && annotation(labels::TEMPLATE_HASH).as_ref() == Some(&template_hash)
            && beginning.as_ref().is_none_or(begins_alike);
        let revision = set.and_then(|set| set["status"]["updateRevision"].as_str());
        Self {
            template_hash,
            restarted_at: annotation(labels::RESTARTED_AT),
            beginning,
            revision: revision.filter(|_| is_current).map(str::to_owned),
            moving: moving(observed).map(str::to_owned),
        }
    }

    /// Whether a pod has to be replaced to match the present spec.
    pub(super) fn is_old(&self, pod: &Pod) -> bool {
        if self.moving.as_ref() == Some(&pod.uid) {
            return true;
        }
        if self.revision.is_some() && self.revision == pod.revision {
            return false;
        }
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
