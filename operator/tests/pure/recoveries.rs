//! Tests the recovery of shards that have lost a majority of their replicas, which needs an order
//! in `spec.recover`.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use millrace_crds::{BrokerClusterStatus, NodeStatus, Recover};
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{Leader, Observed, Reply, Said};
use millrace_operator::cluster::plan::{Plan, Step, recovery_state, replied};
use millrace_operator::cluster::status::{Inputs, Outcome, recorded, status};
use millrace_operator::{condition, reasons};
use serde_json::json;

use crate::support::{
    claimless, converged, empty, node, plan, validated, waits_for, with_spec, words,
};

fn of(replicas: u32) -> Desired {
    let spec = json!({ "replicas": replicas, "auth": { "mode": "Open" } });
    validated(&with_spec(spec), claimless())
}

/// Gives brokers outdated disks, so that their replicas of these shards do not vote.
fn age(observed: &mut Observed, ordinals: &[u32], shards: &[u32]) {
    for ordinal in ordinals {
        let name = format!("orders-{ordinal}");
        let Some(Said::Member { outdated, .. }) = observed.brokers.get_mut(&name) else {
            panic!("{name} is no member");
        };
        *outdated = shards.to_vec();
        observed.pods[*ordinal as usize].ready = false;
    }
}

/// Three brokers of which those with these ordinals have outdated disks. If these are two, no shard
/// has a leader.
fn aged(desired: &Desired, ordinals: &[u32]) -> Observed {
    let mut observed = converged(desired);
    age(&mut observed, ordinals, &[0, 1, 2, 3, 4]);
    if ordinals.len() > 1 {
        observed.view = None;
        observed.pods.iter_mut().for_each(|pod| pod.ready = false);
    }
    observed
}

fn message(plan: &Plan) -> String {
    plan.waiting.clone().expect("it waits").message
}

/// The value of `spec.recover` in the command that a message contains.
fn ordered(message: &str) -> Recover {
    let (_, patch) = message.split_once(" -p '").expect("it has a command");
    let (patch, _) = patch.split_once('\'').unwrap();
    let patch: serde_json::Value = serde_json::from_str(patch).unwrap();
    serde_json::from_value(patch["spec"]["recover"].clone()).unwrap()
}

/// Writes the records of a plan to status.
fn write(observed: &mut Observed, plan: &Plan) {
    for step in &plan.steps {
        if let Step::Record(record) = step {
            note(observed, record);
        }
    }
}

fn note(observed: &mut Observed, record: &millrace_operator::cluster::plan::Record) {
    let before = observed.status.clone().unwrap_or_default();
    observed.status = Some(recorded(&before, record, observed.now));
}

/// Reason and message of a condition after a reconciliation with this plan.
fn says(desired: &Desired, observed: &Observed, type_: &str) -> Option<(String, String, String)> {
    let previous = observed.status.clone().unwrap_or_default();
    let outcome = Outcome::done(&plan(desired, observed));
    let inputs = Inputs {
        previous: &previous,
        generation: 1,
        desired: Some(desired),
        observed: Some(observed),
        outcome: &outcome,
        report: None,
    };
    let status = status(inputs, Timestamp::UNIX_EPOCH);
    let found = condition::find(&status.conditions, type_)?.clone();
    if let Some(reason) = reasons::find(&found.reason) {
        assert!(reason.conditions.contains(&type_), "{type_}: {reason:?}");
    }
    Some((found.status, found.reason, found.message))
}

#[test]
fn all_disks_from_the_past_wait_for_an_order_that_is_carried_out_once() {
    let mut desired = of(3);
    let mut observed = aged(&desired, &[0, 1, 2]);
    let asks = plan(&desired, &observed);
    assert_eq!(waits_for(&asks), reasons::RECOVERY_NEEDED);
    let (ready, reason, text) = says(&desired, &observed, "Ready").unwrap();
    assert_eq!(
        (ready.as_str(), reason.as_str()),
        ("False", reasons::RECOVERY_NEEDED)
    );
    assert!(
        text.contains("kubectl patch brokercluster orders -n shop"),
        "{text}"
    );

    // A user may name a pod, although the message leaves the choice to the brokers.
    assert_eq!(ordered(&text).from, None);
    let order = Recover {
        from: Some("orders-1".to_owned()),
        ..ordered(&text)
    };
    desired.recover = Some(order.clone());
    let begins = plan(&desired, &observed);
    assert_eq!(
        words(&begins),
        ["record recovering", "recover orders-1 node-1"]
    );
    write(&mut observed, &begins);

    // If the operator stops after it has recorded the order, the next one sends the order again.
    assert_eq!(
        words(&plan(&desired, &observed)),
        ["recover orders-1 node-1"]
    );
    let accepted = replied(Reply::Accepted("the rest is lost".to_owned()));
    note(&mut observed, &accepted);

    // The broker restarts. Meanwhile, no other broker gets an order.
    assert_eq!(waits_for(&plan(&desired, &observed)), reasons::RECOVERING);
    let back = observed.brokers.remove("orders-1").unwrap();
    assert_eq!(waits_for(&plan(&desired, &observed)), reasons::RECOVERING);
    observed.brokers.insert("orders-1".to_owned(), back);
    age(&mut observed, &[1], &[]);
    assert_eq!(waits_for(&plan(&desired, &observed)), reasons::RECOVERING);

    observed.view = converged(&desired).view;
    let done = plan(&desired, &observed);
    assert_eq!(words(&done), ["record Done"]);
    write(&mut observed, &done);
    let finished = plan(&desired, &observed);
    write(&mut observed, &finished);
    let status = observed.status.clone().unwrap();
    assert_eq!(status.operation, None);
    let recovery = status.recovery.unwrap();
    assert_eq!(recovery.message.as_deref(), Some("the rest is lost"));
    assert_eq!(
        (recovery.from, recovery.confirm),
        (order.from, order.confirm.clone())
    );

    // The order stays in the spec. It does not apply to the next loss, even if the same disks are
    // affected.
    assert_eq!(plan(&desired, &observed), Plan::default());
    assert_eq!(says(&desired, &observed, "Warning"), None);
    let mut again = aged(&desired, &[0, 1, 2]);
    again.status = observed.status;
    let asks = plan(&desired, &again);
    assert_eq!(waits_for(&asks), reasons::RECOVERY_NEEDED);
    assert_ne!(ordered(&message(&asks)).confirm, order.confirm);
}

#[test]
fn one_disk_from_the_past_is_named_and_needs_nobody() {
    let desired = of(3);
    let observed = aged(&desired, &[2]);

    assert_eq!(plan(&desired, &observed), Plan::default());
    for (type_, truth) in [("Ready", "True"), ("Stable", "False")] {
        let (found, reason, text) = says(&desired, &observed, type_).unwrap();
        assert_eq!(
            (found.as_str(), reason.as_str()),
            (truth, reasons::DISK_OUTDATED)
        );
        assert!(text.contains("pod orders-2 has an old disk"), "{text}");
    }
}

#[test]
fn the_broker_that_kept_its_disk_is_the_one_to_go_on_from() {
    let desired = of(3);
    let two_old = aged(&desired, &[0, 1]);
    let asked = ordered(&message(&plan(&desired, &two_old)));
    assert_eq!(asked.from, None, "the brokers find that one themselves");

    // Two disks are lost, and their brokers have started with empty ones. The third one
    // answers with its id, but cannot read its catalogue.
    let mut two_lost = aged(&desired, &[]);
    two_lost.view = None;
    two_lost.brokers.insert("orders-0".to_owned(), empty(7));
    two_lost.brokers.insert("orders-2".to_owned(), empty(8));
    let nodes = (0..3).map(|ordinal| NodeStatus {
        pod: format!("orders-{ordinal}"),
        node_id: Some(node(ordinal)),
        ready: false,
        version: None,
        state: "Serving".to_owned(),
        leads: None,
        votes: Some(5),
        learns: None,
        disk_size: None,
        disk_used_percent: None,
    });
    let status = two_lost.status.take().unwrap();
    let without_votes = Observed {
        status: Some(status.clone()),
        ..two_lost.clone()
    };
    two_lost.status = Some(BrokerClusterStatus {
        nodes: nodes.collect(),
        ..status
    });
    let asked = ordered(&message(&plan(&desired, &two_lost)));
    assert_eq!(asked.from.as_deref(), Some("orders-1"));

    // Brokers that had no votes before have lost nothing.
    let joins = plan(&desired, &without_votes);
    assert_eq!(joins.waiting, None, "{joins:?}");
}

#[test]
fn a_broker_that_does_not_answer_may_have_what_is_missing() {
    let desired = of(3);
    let mut observed = aged(&desired, &[0, 1]);
    observed.brokers.remove("orders-2");
    let silent = observed.pods.iter_mut().find(|it| it.name == "orders-2");
    silent.unwrap().created_at = Some(observed.now);
    let text = message(&plan(&desired, &observed));
    assert!(
        text.contains("Pods that start may have more: orders-2."),
        "{text}"
    );
    assert!(!text.contains("kubectl patch"), "{text}");

    observed.now += SignedDuration::from_secs(120);
    let text = message(&plan(&desired, &observed));
    assert!(
        text.contains("Start these first, which may have more: orders-2"),
        "{text}"
    );

    observed.brokers.remove("orders-1");
    assert_eq!(plan(&desired, &observed).waiting, None, "two may be well");
}

#[test]
fn a_refused_order_says_why_and_the_next_one_needs_another_value() {
    let mut desired = of(3);
    let mut observed = aged(&desired, &[0, 1, 2]);
    let order = ordered(&message(&plan(&desired, &observed)));
    desired.recover = Some(order.clone());
    let begins = plan(&desired, &observed);
    write(&mut observed, &begins);
    let refused = replied(Reply::Refused("node b has later replicas".to_owned()));
    note(&mut observed, &refused);

    let recovery = observed.status.as_ref().unwrap().recovery.as_ref().unwrap();
    assert_eq!(recovery.state, recovery_state::REFUSED);
    let asks = plan(&desired, &observed);
    assert!(message(&asks).ends_with("refused: node b has later replicas"));
    assert_ne!(ordered(&message(&asks)).confirm, order.confirm);
    let (_, reason, text) = says(&desired, &observed, "Warning").unwrap();
    assert_eq!(reason, reasons::RECOVERY_REFUSED);
    assert!(text.contains("later replicas"), "{text}");
}

#[test]
fn after_a_refusal_the_command_names_the_broker_with_the_later_replica() {
    let mut desired = of(5);
    let mut observed = aged(&desired, &[1, 3, 4]);
    observed.brokers.insert("orders-4".to_owned(), empty(7));
    let order = ordered(&message(&plan(&desired, &observed)));
    assert_eq!(order.from.as_deref(), Some("orders-0"));
    desired.recover = Some(order);
    let begins = plan(&desired, &observed);
    write(&mut observed, &begins);

    let (later, own) = (node(2), node(0));
    let why = format!("node {later} has a later replica of shard 0 than node {own}: go on");
    note(&mut observed, &replied(Reply::Refused(why)));

    let next = ordered(&message(&plan(&desired, &observed)));
    assert_eq!(next.from.as_deref(), Some("orders-2"));
}

#[test]
fn an_order_without_a_loss_does_nothing_but_warn() {
    let mut desired = of(3);
    desired.recover = Some(Recover {
        from: None,
        confirm: "0123456789abcdef".to_owned(),
    });
    let observed = converged(&desired);

    assert_eq!(plan(&desired, &observed), Plan::default());
    let (_, reason, text) = says(&desired, &observed, "Warning").unwrap();
    assert_eq!(reason, reasons::RECOVERY_REFUSED);
    assert!(text.contains("Remove it"), "{text}");
    assert_eq!(says(&desired, &observed, "Stable").unwrap().0, "True");
}

#[test]
fn shards_that_lost_their_majority_are_named_while_the_others_serve() {
    let desired = of(5);
    let mut observed = converged(&desired);
    age(&mut observed, &[3, 4], &[2]);
    let shard = |observed: &mut Observed, leader| {
        let view = observed.view.as_mut().unwrap();
        let shard = view.shards.get_mut(&2).unwrap();
        (shard.leader, shard.voters) = (leader, [0, 3, 4].map(node).into());
    };
    assert_eq!(
        plan(&desired, &observed).waiting,
        None,
        "its leader replaces them"
    );

    shard(&mut observed, Leader::Nobody);
    let text = message(&plan(&desired, &observed));
    assert!(text.starts_with("shards 2 have lost"), "{text}");
    assert_eq!(ordered(&text).from, None);
    let (ready, reason, _) = says(&desired, &observed, "Ready").unwrap();
    assert_eq!(
        (ready.as_str(), reason.as_str()),
        ("True", reasons::RECOVERY_NEEDED)
    );
}

#[test]
fn an_order_whose_answer_was_lost_is_not_given_to_a_broker_that_went_on() {
    let mut desired = of(3);
    let mut observed = aged(&desired, &[0, 1, 2]);
    desired.recover = Some(Recover {
        from: Some("orders-0".to_owned()),
        ..ordered(&message(&plan(&desired, &observed)))
    });
    let begins = plan(&desired, &observed);
    write(&mut observed, &begins);

    // The broker has restarted, and its shards have no leaders yet.
    age(&mut observed, &[0], &[]);
    assert_eq!(waits_for(&plan(&desired, &observed)), reasons::RECOVERING);
    observed.now += SignedDuration::from_secs(60);
    assert_eq!(
        words(&plan(&desired, &observed)),
        ["recover orders-0 node-0"]
    );

    // The broker has another disk than the one that the order names.
    observed.brokers.insert("orders-0".to_owned(), empty(9));
    assert_eq!(words(&plan(&desired, &observed)), ["record Refused"]);
}

#[test]
fn without_a_pod_the_order_is_repeated_until_the_latest_copies_have_leaders() {
    let mut desired = of(3);
    let mut observed = aged(&desired, &[0, 1, 2]);
    desired.recover = Some(ordered(&message(&plan(&desired, &observed))));
    let begins = plan(&desired, &observed);
    assert_eq!(words(&begins), ["record recovering", "restore"]);
    write(&mut observed, &begins);
    note(&mut observed, &replied(Reply::Accepted(String::new())));

    // One broker still has outdated replicas of some shards, so the order is not complete.
    age(&mut observed, &[0], &[1, 3]);
    assert_eq!(waits_for(&plan(&desired, &observed)), reasons::RECOVERING);
    observed.now += SignedDuration::from_secs(60);
    assert_eq!(words(&plan(&desired, &observed)), ["restore"]);

    observed.view = converged(&desired).view;
    assert_eq!(words(&plan(&desired, &observed)), ["record Done"]);
}
