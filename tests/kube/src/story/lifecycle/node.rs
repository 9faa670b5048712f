//! Tests nodes that are drained for a while, and one that is lost for good.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::zonal::Zonal;
use super::{node_of, patch, pods, under_load, wait_held};
use crate::case::Verdict;
use crate::driver::Act;
use crate::story::replicas::{GOES_ON_LIMIT, is_ready, status, wait_spread, wait_stable};
use crate::wait;
use crate::world::{CLUSTER, SHOP, World};

/// Time limit until Kubernetes removes the pods of a deleted Node.
const GONE_LIMIT: Duration = Duration::from_secs(180);
/// Time limit until a broker has an empty disk, is started, and has received all its replicas.
const REPLACED_LIMIT: Duration = Duration::from_secs(180);

/// Drains each node as soon as the previous one is back. The PodDisruptionBudget decides whether a
/// broker can be evicted.
pub(super) fn drained(world: &mut World) -> Result<Verdict> {
    if !world.driver.owns_nodes() {
        let why = format!(
            "the nodes of a {} cluster are not ours",
            world.driver.name()
        );
        return Ok(Verdict::Skipped(why));
    }
    under_load(world, "drain", |world, load| {
        let nodes: Vec<String> = pods(world).iter().map(node_of).collect::<Result<_>>()?;
        for node in nodes {
            let brokers = format!("--pod-selector=millrace.dev/cluster={CLUSTER}");
            let drain = ["drain", &node, &brokers, "--ignore-daemonsets"];
            let flags = ["--delete-emptydir-data", "--timeout=180s"];
            let drained = world.shell.kubectl(&[&drain[..], &flags].concat());
            world.shell.kubectl(&["uncordon", &node])?;
            drained.with_context(|| format!("the drain of {node} is blocked"))?;
            load.goes_on(world, GOES_ON_LIMIT)?;
        }
        Ok(())
    })?;
    Ok(Verdict::Holds)
}

pub(super) fn replaced(world: &mut World) -> Result<Verdict> {
    if !world.driver.can(Act::StopNode) {
        let why = format!("the {} driver cannot stop a node", world.driver.name());
        return Ok(Verdict::Skipped(why));
    }
    let Some((ordinal, node)) = victim(world)? else {
        let why = "every broker is where clients and operator are".to_owned();
        return Ok(Verdict::Skipped(why));
    };
    let done = under_load(world, "replace", |world, load| {
        let old = status(world, SHOP)?["nodes"][ordinal]["nodeID"].clone();
        // A change that waits must not hold up the repair.
        patch(
            world,
            &json!({ "update": { "strategy": "OnDelete", "restartAt": "2027-01-01T00:00:00Z" } }),
        )?;
        wait_held(world, "RestartPending")?;
        world.driver.act(Act::StopNode, &node)?;
        world.shell.kubectl(&["delete", "node", &node])?;
        load.goes_on(world, GOES_ON_LIMIT)?;
        stuck(world, ordinal)?;
        patch(world, &json!({ "replaceNodes": [old] }))?;
        let whole = wait::until_true("an empty disk took its place", REPLACED_LIMIT, || {
            let status = status(world, SHOP)?;
            let new = &status["nodes"][ordinal];
            let operation = &status["operation"];
            ensure!(
                status["replacedNodes"] == json!([old]) && operation.is_null(),
                "{operation}, {new}"
            );
            Ok(new["nodeID"].is_string() && new["nodeID"] != old)
        });
        patch(world, &json!({ "update": null }))?;
        whole.and_then(|()| load.goes_on(world, GOES_ON_LIMIT))
    });
    // Do this even after a failure, because the cluster needs its nodes.
    world.driver.act(Act::StartNode, &node)?;
    done?;
    patch(world, &json!({ "replaceNodes": null }))?;
    wait_returned(world, "after-replace", &node)
}

/// Nobody types anything after the Node is deleted.
pub(super) fn healed(world: &mut World) -> Result<Verdict> {
    let can = world.driver.can(Act::StopNode) && world.driver.shares_files();
    let Some((ordinal, node)) = victim(world)?.filter(|_| can) else {
        let why = "it needs a node that can be stopped, and files that all nodes see";
        return Ok(Verdict::Skipped(why.to_owned()));
    };
    patch(world, &json!({ "replaceLostAfter": "1m" }))?;
    let zonal = Zonal::found(world, &node)?;
    let done = under_load(world, "heal", |world, load| {
        let old = status(world, SHOP)?["nodes"][ordinal]["nodeID"].clone();
        world.driver.act(Act::StopNode, &node)?;
        let start = Instant::now();
        world.shell.kubectl(&["delete", "node", &node])?;
        load.goes_on(world, GOES_ON_LIMIT)?;
        wait::until_true("an empty disk took its place", GONE_LIMIT * 2, || {
            let status = status(world, SHOP)?;
            let id = &status["nodes"][ordinal]["nodeID"];
            ensure!(id.is_string() && *id != old, "{}", status["conditions"]);
            Ok(true)
        })?;
        ensure!(start.elapsed() > Duration::from_secs(60), "it did not wait");
        wait_stable(world, SHOP)?;
        load.goes_on(world, GOES_ON_LIMIT)
    });
    let kept = done.and_then(|()| zonal.attach_elsewhere(world));
    // Do this even after a failure, because the cluster needs its nodes.
    world.driver.act(Act::StartNode, &node)?;
    zonal.remove(world)?;
    kept?;
    patch(world, &json!({ "replaceLostAfter": null }))?;
    wait_returned(world, "after-heal", &node)
}

/// A broker that is not on the node of clients and operator, with its node. It has the fewest
/// votes, because an only copy would rightly block its replacement.
fn victim(world: &World) -> Result<Option<(usize, String)>> {
    let nodes: Vec<String> = pods(world).iter().map(node_of).collect::<Result<_>>()?;
    let brokers = &status(world, SHOP)?["nodes"];
    let nodes = nodes.into_iter().enumerate();
    let others = nodes.filter(|(_, node)| Some(node) != world.home.as_ref());
    Ok(others.min_by_key(|(ordinal, _)| brokers[ordinal]["votes"].as_u64()))
}

/// The replacement had to share a node. Waits until it has moved to the one that is back.
///
/// Each load needs a name of its own: the ledger would miss a lost line that another load has sent.
fn wait_returned(world: &mut World, load_name: &'static str, node: &str) -> Result<Verdict> {
    under_load(world, load_name, |world, _| {
        wait::until_true("the node is back", GONE_LIMIT, || {
            Ok(world.get(SHOP, &format!("node/{node}"))?["spec"]["taints"].is_null())
        })?;
        // The move may have begun, and it has a longer time limit than the wait for stability.
        wait_spread(world, SHOP)
    })?;
    Ok(Verdict::Holds)
}

/// Waits until the new pod cannot be scheduled, because its disk was lost with the node.
fn stuck(world: &World, ordinal: usize) -> Result<()> {
    wait::until_true("the pod has no place any more", GONE_LIMIT, || {
        let pod: Value = world.get(SHOP, &format!("pod/{CLUSTER}-{ordinal}"))?;
        let (meta, phase) = (&pod["metadata"], &pod["status"]["phase"]);
        ensure!(!is_ready(&pod), "it is ready");
        ensure!(phase == "Pending", "it is {phase}");
        Ok(meta["deletionTimestamp"].is_null())
    })
}
