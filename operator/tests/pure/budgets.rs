//! Tests which brokers may be evicted, depending on the state that the brokers report.

use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::Observed;
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::{Plan, Step, plan};
use serde_json::{Value, json};

use crate::support::{claimless, converged, node, validated, with_spec};

fn of(replicas: u32) -> Desired {
    validated(&with_spec(json!({ "replicas": replicas })), claimless())
}

/// The budget that a plan applies: `maxUnavailable`, and the policy for pods that are not ready.
fn budget(desired: &Desired, observed: &Observed) -> Option<(Value, Value)> {
    let plan = plan(desired, observed);
    let applied = plan.steps.into_iter().find_map(|step| match step {
        Step::Apply(object) if object.kind == Kind::PodDisruptionBudget => Some(object.body),
        _ => None,
    });
    let spec = applied?["spec"].clone();
    let unhealthy = spec["unhealthyPodEvictionPolicy"].clone();
    Some((spec["maxUnavailable"].clone(), unhealthy))
}

fn nobody(unhealthy: &str) -> Option<(Value, Value)> {
    Some((json!(0), json!(unhealthy)))
}

#[test]
fn a_shard_that_would_lose_its_majority_keeps_every_broker_that_serves() {
    let desired = of(3);
    let mut observed = converged(&desired);
    assert_eq!(budget(&desired, &observed), None);

    let view = observed.view.as_mut().unwrap();
    view.shards.get_mut(&2).unwrap().copies = 2;

    assert_eq!(budget(&desired, &observed), nobody("IfHealthyBudget"));
}

#[test]
fn the_only_broker_that_does_not_serve_may_go_and_of_two_neither() {
    let desired = of(3);
    let mut observed = converged(&desired);
    observed.pods[1].ready = false;
    assert_eq!(budget(&desired, &observed), nobody("AlwaysAllow"));

    observed.pods[0].ready = false;
    assert_eq!(budget(&desired, &observed), nobody("IfHealthyBudget"));
}

#[test]
fn with_fewer_than_three_brokers_each_may_go_as_ever() {
    for replicas in [1, 2] {
        let desired = of(replicas);
        let mut observed = converged(&desired);
        let view = observed.view.as_mut().unwrap();
        view.shards.get_mut(&2).unwrap().copies = 1;
        view.nodes.remove(&node(1));

        assert_eq!(plan(&desired, &observed), Plan::default());
    }
}

#[test]
fn a_budget_that_is_switched_off_is_deleted() {
    let spec = json!({ "replicas": 3, "disruptionBudget": false });
    let desired = validated(&with_spec(spec), claimless());

    let steps = plan(&desired, &converged(&of(3))).steps;

    let budget = Kind::PodDisruptionBudget;
    assert!(matches!(steps[..], [Step::Delete { kind, .. }] if kind == budget));
    assert_eq!(plan(&desired, &converged(&desired)).steps, []);
}
