//! Tests what a cluster's status reports about its disks.

use k8s_openapi::jiff::Timestamp;
use millrace_crds::BrokerClusterStatus;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{Observed, Refusal, Room, Said};
use millrace_operator::cluster::plan::Plan;
use millrace_operator::cluster::status::{Inputs, Outcome, status};
use millrace_operator::condition;
use millrace_operator::reasons;
use serde_json::{Value, json};

use crate::support::{claimless, converged, validated, volume, with_spec};

fn of(storage: &Value) -> Desired {
    validated(&with_spec(json!({ "storage": storage })), claimless())
}

fn told(desired: &Desired, observed: &Observed) -> BrokerClusterStatus {
    let previous = observed.status.clone().unwrap_or_default();
    let inputs = Inputs {
        previous: &previous,
        generation: 1,
        desired: Some(desired),
        observed: Some(observed),
        outcome: &Outcome::done(&Plan::default()),
        report: None,
    };
    status(inputs, Timestamp::UNIX_EPOCH)
}

/// Reason and message of the condition `StorageOK`.
fn storage(desired: &Desired, observed: &Observed) -> (String, String) {
    let status = told(desired, observed);
    let found = condition::find(&status.conditions, "StorageOK").unwrap();
    let is_settled = found.reason == reasons::SETTLED;
    assert_eq!(found.status, if is_settled { "True" } else { "False" });
    (found.reason.clone(), found.message.clone())
}

fn frees(observed: &mut Observed, free: u64) {
    let Some(Said::Member { room, .. }) = observed.brokers.get_mut("orders-0") else {
        panic!("no broker");
    };
    let reserve = 64 << 20;
    *room = Some(Room { free, reserve });
}

#[test]
fn a_disk_that_does_not_get_what_it_should_says_why_and_what_to_do() {
    let desired = of(&json!({ "size": "20Gi" }));
    let refused = |message: &str| {
        let refusal = Refusal {
            bytes: 20 << 30,
            message: message.to_owned(),
        };
        ("claim-0".to_owned(), refusal)
    };
    let mut observed = converged(&desired);
    observed.claims[0].volume = volume(10);

    let (reason, message) = storage(&desired, &observed);
    assert_eq!(reason, reasons::GROWING);
    assert_eq!(message, "PVC data-orders-0 grows from 10Gi to 20Gi");

    observed.claims[0].volume.trouble = Some("no space in the pool".to_owned());
    let (reason, message) = storage(&desired, &observed);
    assert_eq!(reason, reasons::GROWTH_FAILED);
    assert!(message.ends_with("no space in the pool"), "{message}");

    observed.refused = [refused("exceeded quota: disks, used 10Gi, limited 15Gi")].into();
    let (reason, message) = storage(&desired, &observed);
    assert_eq!(reason, reasons::QUOTA_EXCEEDED);
    assert!(message.contains("data-orders-0"), "{message}");

    observed.refused = [refused("the storageclass must support resize")].into();
    let (reason, message) = storage(&desired, &observed);
    assert_eq!(reason, reasons::GROWTH_REFUSED);
    assert!(message.contains("allowVolumeExpansion"), "{message}");
}

#[test]
fn a_full_disk_comes_first_and_says_whether_it_grows() {
    let desired = of(&json!({ "size": "20Gi" }));
    let mut observed = converged(&desired);
    assert_eq!(storage(&desired, &observed).0, reasons::SETTLED);

    frees(&mut observed, 1 << 20);
    let (reason, message) = storage(&desired, &observed);
    assert_eq!(reason, reasons::DISK_FULL);
    assert!(message.contains("raise spec.storage.size"), "{message}");

    observed.claims[0].volume = volume(10);
    let (reason, message) = storage(&desired, &observed);
    assert_eq!(reason, reasons::DISK_FULL);
    assert!(message.ends_with("grows from 10Gi to 20Gi"), "{message}");
}

#[test]
fn a_disk_that_may_not_grow_further_says_so_before_it_is_full() {
    let desired = of(&json!({ "autoExpand": { "max": "10Gi" } }));
    let mut observed = converged(&desired);
    frees(&mut observed, 1 << 30);

    assert_eq!(storage(&desired, &observed).0, reasons::CEILING_REACHED);
}

#[test]
fn how_much_of_a_disk_is_used_is_told_again_only_when_it_has_moved() {
    let desired = of(&json!({}));
    let mut observed = converged(&desired);
    for (free_percent, told_percent) in [(80, 20), (78, 20), (75, 25), (79, 25), (80, 20), (0, 100)]
    {
        frees(&mut observed, (10 << 30) / 100 * free_percent);
        let status = told(&desired, &observed);

        let node = &status.nodes[0];
        assert_eq!(node.disk_size.as_deref(), Some("10Gi"));
        assert_eq!(
            node.disk_used_percent,
            Some(told_percent),
            "{free_percent} % free"
        );
        observed.status = Some(status);
    }
}
