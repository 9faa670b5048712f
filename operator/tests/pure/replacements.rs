//! Tests that a broker whose disk is lost gets an empty one.

use k8s_openapi::jiff::Timestamp;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{Answer, Blocker, Observed, Question, Said};
use millrace_operator::cluster::plan::{Plan, Step, question};
use millrace_operator::cluster::status::recorded;
use millrace_operator::reasons;
use serde_json::json;

use crate::support::{claimless, converged, node, plan, validated, waits_for, with_spec, words};

/// Three brokers. The spec orders to replace the node of the last one.
fn desired() -> Desired {
    let mut desired = validated(&with_spec(json!({ "replicas": 3 })), claimless());
    desired.replace_nodes = vec![node(2)];
    desired
}

/// The machine of the last broker is gone.
fn without_the_last(desired: &Desired) -> Observed {
    let mut observed = converged(desired);
    observed.pods[2].ready = false;
    observed.brokers.remove("orders-2");
    observed
}

fn answered(desired: &Desired, observed: &Observed, answer: Answer) -> Plan {
    let mut observed = observed.clone();
    observed.answer = question(desired, &observed).map(|question| (question, answer));
    plan(desired, &observed)
}

#[test]
fn its_claim_goes_and_then_its_pod_and_it_is_done_when_the_new_one_has_caught_up() {
    let desired = desired();
    let mut observed = without_the_last(&desired);

    let first = answered(&desired, &observed, Answer::Yes);
    let expected = [
        "record replacing orders-2",
        "delete data-orders-2 claim-2",
        "delete orders-2 pod-uid",
    ];
    assert_eq!(words(&first), expected);
    let Some(Step::Record(record)) = first.steps.iter().find(|s| matches!(s, Step::Record(_)))
    else {
        panic!("it is recorded");
    };
    let status = recorded(
        observed.status.as_ref().unwrap(),
        record,
        Timestamp::UNIX_EPOCH,
    );
    observed.status = Some(status);

    // If the operator stops right after the record, the next one repeats the other steps.
    let again = answered(&desired, &observed, Answer::Yes);
    assert_eq!(words(&again), expected[1..]);

    observed.claims[2].leaving = true;
    observed.pods[2].leaving = true;
    let stops = answered(&desired, &observed, Answer::Yes);
    assert_eq!(stops.waiting.as_ref().unwrap().reason, reasons::REPLACING);
    let message = stops.waiting.unwrap().message;
    assert!(message.contains("out-of-service"), "{message}");

    observed.claims[2].leaving = false;
    observed.claims[2].node_id = None;
    observed.pods[2].leaving = false;
    observed.pods[2].ready = true;
    let id = desired.cluster_id.as_str().to_owned();
    let new = Said::Member {
        node_id: "new".to_owned(),
        cluster_id: id,
        room: None,
        outdated: Vec::new(),
        applied: Default::default(),
    };
    observed.brokers.insert("orders-2".to_owned(), new);
    let caught_up = Question::CaughtUp("new".to_owned());
    assert_eq!(question(&desired, &observed), Some(caught_up));

    // The new node may have another address than the lost one. Then the brokers do not know that it
    // replaces the lost node, so the operator cordons that one.
    let known = answered(&desired, &observed, Answer::Yes);
    assert_eq!(words(&known), ["adopt data-orders-2", "cordon node-2"]);
    observed.claims[2].node_id = Some("new".to_owned());
    let view = observed.view.as_mut().unwrap();
    let lost = view.nodes.get_mut("node-2").unwrap();
    lost.is_cordoned = true;
    let moves = answered(&desired, &observed, Answer::Yes);
    assert_eq!(waits_for(&moves), reasons::REPLACING);
    let view = observed.view.as_mut().unwrap();
    view.nodes.get_mut("node-2").unwrap().votes = 0;
    let done = answered(&desired, &observed, Answer::Yes);
    assert_eq!(words(&done), ["forget node-2", "record finished"]);
}

#[test]
fn one_that_serves_or_that_the_others_need_keeps_its_disk() {
    let desired = desired();
    let serves = answered(&desired, &converged(&desired), Answer::Yes);
    assert_eq!(waits_for(&serves), reasons::REPLACE_BLOCKED);

    let needed = Answer::No(vec![Blocker::Other("shard 1: it has the rest".to_owned())]);
    let blocked = answered(&desired, &without_the_last(&desired), needed);
    assert_eq!(words(&blocked), [""; 0]);
    let waiting = blocked.waiting.unwrap();
    assert_eq!(waiting.reason, reasons::REPLACE_BLOCKED);
    assert!(waiting.message.contains("the rest"), "{}", waiting.message);

    let silent = plan(&desired, &without_the_last(&desired));
    assert_eq!(silent.waiting.unwrap().reason, reasons::REPLACE_BLOCKED);
}

#[test]
fn a_node_that_is_on_no_disk_any_more_means_nothing() {
    let mut desired = desired();
    desired.replace_nodes = vec!["replaced long ago".to_owned()];

    assert_eq!(plan(&desired, &converged(&desired)), Plan::default());
}
