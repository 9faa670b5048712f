//! Tests that status tells of stuck pods, and of brokers that fail together.

use k8s_openapi::jiff::Timestamp;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{Observed, PodTrouble};
use millrace_operator::cluster::plan::Plan;
use millrace_operator::cluster::status::{Inputs, Outcome, status};
use millrace_operator::condition::find;
use millrace_operator::reasons;
use serde_json::json;

use crate::statuses::of;
use crate::support::{claimless, converged, validated, with_spec};

fn three() -> Desired {
    let spec = json!({ "replicas": 3, "auth": { "mode": "Open" } });
    validated(&with_spec(spec), claimless())
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// The message of `Stalled` at this second, for a cluster that has looked the same since second 0.
fn stalled(observed: &Observed, second: i64) -> Option<String> {
    let (desired, outcome) = (three(), Outcome::done(&Plan::default()));
    let mut last = observed.status.clone().unwrap();
    for now in [at(0), at(second)] {
        let inputs = Inputs {
            previous: &last,
            generation: 1,
            desired: Some(&desired),
            observed: Some(observed),
            outcome: &outcome,
            report: None,
        };
        last = status(inputs, now);
    }
    find(&last.conditions, "Stalled").map(|it| it.message.clone())
}

#[test]
fn one_pod_of_three_that_is_refused_unplaced_or_not_stopping_stalls_after_five_minutes() {
    let trouble = |reason: &'static str| PodTrouble {
        reason,
        message: reason.to_owned(),
    };
    let mut down = converged(&three());
    (down.pods[2].ready, down.pods[2].created_at) = (false, Some(at(0)));
    let [mut refused, mut unplaced, mut stopping] = [(); 3].map(|()| down.clone());
    let name = refused.pods.remove(2).name;
    refused
        .missing
        .insert(name, trouble(reasons::POD_NOT_CREATED));
    unplaced.pods[2].trouble = Some(trouble(reasons::POD_UNSCHEDULABLE));
    let mut waiting = down.clone();
    waiting.pods[2].waits_for = Some("container proxy".to_owned());
    (stopping.pods[2].leaving, stopping.pods[2].stops_by) = (true, Some(at(0)));

    for (observed, words) in [
        (&refused, reasons::POD_NOT_CREATED),
        (&unplaced, reasons::POD_UNSCHEDULABLE),
        (&waiting, "pod orders-2 waits for its container proxy"),
        (&stopping, "pod orders-2 does not stop"),
    ] {
        assert_eq!(stalled(observed, 299), None, "{words}");
        assert!(stalled(observed, 300).unwrap().contains(words), "{words}");
    }
    assert_eq!(stalled(&down, 3000), None, "it may be catching up");
    unplaced.pods[2].created_at = Some(at(290));
    assert_eq!(
        stalled(&unplaced, 300),
        None,
        "a new pod of a long operation"
    );
}

#[test]
fn a_majority_on_one_of_several_machines_or_zones_is_a_warning() {
    for (machines, zones, expected) in [
        ("abc", "xyz", None),
        ("abc", "xxx", None),
        ("aaa", "xxx", None),
        ("aba", "xyx", Some("machine a has most brokers")),
        ("abc", "xyy", Some("zone y has most brokers")),
    ] {
        let mut observed = converged(&three());
        for (pod, (machine, zone)) in observed
            .pods
            .iter_mut()
            .zip(machines.chars().zip(zones.chars()))
        {
            (pod.machine, pod.zone) = (Some(machine.into()), Some(zone.into()));
        }

        let status = of(&three(), &observed, None);

        let warning = find(&status.conditions, "Warning");
        let found = warning.and_then(|it| it.message.split(',').next());
        assert_eq!(found, expected, "{machines} {zones}");
    }
}
