//! Tests queues that subscribe to a topic of another namespace, and what is left of them when the
//! cluster no longer admits their namespace.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::plugin::millrace_in;
use super::teams::{INFRA, LIMIT, TEAM, in_team, with_shared_cluster};
use super::tenancy::wait_for_reason;
use crate::case::{Case, Need, Verdict};
use crate::world::{CLUSTER, World};
use crate::{shell, wait};

/// The subscriber that YAML declares.
const QUEUE: &str = "queue.millrace.dev/orders";

pub(super) const CASES: &[Case] = &[Case {
    name: "a subscription across namespaces needs the consent of the topic and of the cluster",
    need: Need::None,
    run: subscribed,
}];

fn subscribed(world: &mut World) -> Result<Verdict> {
    with_shared_cluster(world, || {
        follows_the_topic(world)?;
        ends_with_the_admission(world)
    })
}

fn follows_the_topic(world: &World) -> Result<()> {
    share(world, &[])?;
    let binding = json!({ "topic": { "namespace": INFRA, "name": "events" } });
    patch(world, TEAM, QUEUE, &json!({ "bindings": [binding] }))?;
    wait_for_reason(world, TEAM, QUEUE, "SubscriptionNotAllowed")?;
    publish(world, "early")?;

    share(world, &[TEAM])?;
    wait_for_payloads(world, "queue/orders", "early\n")?;

    share(world, &[])?;
    wait_for_reason(world, TEAM, QUEUE, "SubscriptionNotAllowed")?;
    publish(world, "withheld")?;

    share(world, &[TEAM])?;
    wait_for_reason(world, TEAM, QUEUE, "Ready")?;
    publish(world, "late")?;
    wait_for_payloads(world, "queue/orders", "early\nlate\n")
}

/// A queue that a client has declared has no resource that the operator could freeze.
fn ends_with_the_admission(world: &World) -> Result<()> {
    let plugin = |arguments: &str| shell::run(&mut in_team(world, arguments)?);
    let admit = |from: &str| {
        let spec = json!({ "tenancy": { "allowedNamespaces": { "from": from } } });
        patch(world, INFRA, &format!("brokercluster/{CLUSTER}"), &spec)
    };
    let all = "early\nwithheld\nlate\n";
    plugin("declare queue/own")?;
    plugin(&format!("bind queue/own topic/{INFRA}/events"))?;
    wait_for_payloads(world, "queue/own", all)?;

    admit("Same")?;
    wait::until_true("the team's queue is closed", LIMIT, || {
        let refusal = plugin("peek queue/own").err();
        Ok(refusal.is_some_and(|it| format!("{it:#}").contains("does not admit")))
    })?;
    admit("All")?;
    wait_for_payloads(world, "queue/own", all)
}

/// Declares the topic `events`, to which the queues of these namespaces may subscribe.
fn share(world: &World, namespaces: &[&str]) -> Result<()> {
    let topic = json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": "Topic",
        "metadata": { "name": "events" },
        "spec": { "subscriberNamespaces": namespaces },
    });
    world.shell.apply(INFRA, &topic.to_string())?;
    world.wait_for(INFRA, "topic.millrace.dev/events", "Ready", LIMIT)
}

fn patch(world: &World, namespace: &str, object: &str, spec: &Value) -> Result<()> {
    let patch = json!({ "spec": spec }).to_string();
    let patch = [
        "patch",
        "-n",
        namespace,
        object,
        "--type=merge",
        "-p",
        &patch,
    ];
    world.shell.kubectl(&patch).map(drop)
}

fn publish(world: &World, payload: &str) -> Result<()> {
    let arguments = ["publish", "topic/events", "--message", payload];
    shell::run(&mut millrace_in(world, INFRA, arguments)?).map(drop)
}

fn wait_for_payloads(world: &World, queue: &str, expected: &str) -> Result<()> {
    let peek = format!("peek {queue} --format raw");
    wait::until_true(&format!("{queue} has {expected:?}"), LIMIT, || {
        let found = shell::run(&mut in_team(world, &peek)?)?;
        ensure!(found == expected, "it has {found:?}");
        Ok(true)
    })
}
