//! Anti-affinity and topology spread of the broker pods: the failure of one machine or zone should
//! take down only one broker. The rules do not depend on the number of pods, so that scaling
//! restarts no broker.

use k8s_openapi::api::core::v1::{
    Affinity, PodAffinityTerm, PodAntiAffinity, PodTemplateSpec, TopologySpreadConstraint,
    WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use millrace_crds::Spread;

use crate::cluster::desired::Desired;
use crate::labels;

/// The highest weight that Kubernetes allows: no other preference justifies two brokers on one
/// machine.
const WEIGHT: i32 = 100;

/// Lets the scheduler see only the brokers that stay. Otherwise the machine of a move's additional
/// broker looks as taken as any other, and a new volume may be bound beside one that stays. This is
/// outside the template's hash: only new pods need it.
pub(super) fn ignore_helpers(template: &mut PodTemplateSpec, desired: &Desired) {
    let spec = template.spec.get_or_insert_default();
    spec.affinity = affinity(desired, &desired.helpers);
    spec.topology_spread_constraints = constraints(desired, &desired.helpers);
}

/// The affinity of the cluster's spec, plus anti-affinity between the brokers according to
/// `spread`.
pub(super) fn affinity(desired: &Desired, ignored: &[String]) -> Option<Affinity> {
    let mut affinity = desired.affinity.clone();
    if let Some(own) = apart(desired, ignored) {
        let all = affinity.pod_anti_affinity.get_or_insert_default();
        let required = own.required_during_scheduling_ignored_during_execution;
        if let Some(terms) = required {
            let all = &mut all.required_during_scheduling_ignored_during_execution;
            all.get_or_insert_default().extend(terms);
        }
        let preferred = own.preferred_during_scheduling_ignored_during_execution;
        if let Some(terms) = preferred {
            let all = &mut all.preferred_during_scheduling_ignored_during_execution;
            all.get_or_insert_default().extend(terms);
        }
    }
    (affinity != Affinity::default()).then_some(affinity)
}

fn apart(desired: &Desired, ignored: &[String]) -> Option<PodAntiAffinity> {
    let term = PodAffinityTerm {
        label_selector: Some(selector(desired, ignored)),
        topology_key: labels::HOSTNAME.to_owned(),
        ..PodAffinityTerm::default()
    };
    match desired.spread {
        Spread::None => None,
        Spread::Preferred => Some(PodAntiAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(vec![
                WeightedPodAffinityTerm {
                    weight: WEIGHT,
                    pod_affinity_term: term,
                },
            ]),
            ..PodAntiAffinity::default()
        }),
        Spread::Required => Some(PodAntiAffinity {
            required_during_scheduling_ignored_during_execution: Some(vec![term]),
            ..PodAntiAffinity::default()
        }),
    }
}

/// Spreads the pods over zones, unless the cluster's spec has its own constraint for zones. The
/// constraint is soft (`ScheduleAnyway`), because pods could not be scheduled at all where nodes
/// have no zone label. The spec's own constraints follow.
pub(super) fn constraints(
    desired: &Desired,
    ignored: &[String],
) -> Option<Vec<TopologySpreadConstraint>> {
    let own = &desired.topology_spread;
    let has_zones = own.iter().any(|one| one.topology_key == labels::ZONE);
    let over_zones =
        (desired.spread != Spread::None && !has_zones).then(|| TopologySpreadConstraint {
            max_skew: 1,
            topology_key: labels::ZONE.to_owned(),
            when_unsatisfiable: "ScheduleAnyway".to_owned(),
            ..TopologySpreadConstraint::default()
        });
    let all = over_zones.into_iter().chain(own.iter().cloned());
    let all: Vec<_> = all
        .map(|one| TopologySpreadConstraint {
            label_selector: Some(selector(desired, ignored)),
            ..one
        })
        .collect();
    (!all.is_empty()).then_some(all)
}

fn selector(desired: &Desired, ignored: &[String]) -> LabelSelector {
    let others = LabelSelectorRequirement {
        key: "statefulset.kubernetes.io/pod-name".to_owned(),
        operator: "NotIn".to_owned(),
        values: Some(ignored.to_vec()),
    };
    LabelSelector {
        match_labels: Some(labels::selector(&desired.key)),
        match_expressions: (!ignored.is_empty()).then(|| vec![others]),
    }
}
