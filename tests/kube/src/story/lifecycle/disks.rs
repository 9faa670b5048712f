//! Tests disks that rest, move to another StorageClass, or are lost.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{patch, pods, under_load, wait_held};
use crate::broker::Broker;
use crate::case::Verdict;
use crate::story::change::{numbered, take_numbered};
use crate::story::replicas::{
    GOES_ON_LIMIT, STABLE_LIMIT, find_condition, status, wait_spread, wait_stable,
};
use crate::wait;
use crate::world::{CLUSTER, SHOP, World};

const OBJECT: &str = "brokercluster/main";
/// Time limit for adding a broker, replacing three disks, and removing that broker.
const MOVE_LIMIT: Duration = Duration::from_secs(900);

pub(super) fn hibernated(world: &mut World) -> Result<Verdict> {
    keep(world, "before the night")?;
    under_load(world, "hibernate", |world, load| {
        patch(world, &json!({ "hibernate": true }))?;
        let asleep = world
            .wait_for(SHOP, OBJECT, "Stable", STABLE_LIMIT)
            .and_then(|()| {
                ensure!(pods(world).is_empty(), "it is stable while pods exist");
                wait_reason(world, "queue.millrace.dev/kept", "Hibernated")
            });
        patch(world, &json!({ "hibernate": null }))?;
        asleep?;
        wait_stable(world, SHOP)?;
        load.goes_on(world, GOES_ON_LIMIT)
    })?;
    take_numbered(world, "before the night", 20)?;
    Ok(Verdict::Holds)
}

pub(super) fn moved(world: &mut World) -> Result<Verdict> {
    const CLASS: &str = "millrace-test-second";
    let class_of = |world: &World, ordinal: u32| -> Result<String> {
        let claim = world.get(SHOP, &format!("pvc/data-{CLUSTER}-{ordinal}"))?;
        Ok(claim["spec"]["storageClassName"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    };
    let mut class = world.get(SHOP, &format!("storageclass/{}", class_of(world, 0)?))?;
    // Kubernetes deletes the class together with the namespace.
    let uid = &world.get(SHOP, &format!("namespace/{SHOP}"))?["metadata"]["uid"];
    let owner = json!({ "apiVersion": "v1", "kind": "Namespace", "name": SHOP, "uid": uid });
    class["metadata"] = json!({ "name": CLASS, "ownerReferences": [owner] });
    world.shell.apply(SHOP, &class.to_string())?;
    let single = fill_single(world)?;
    under_load(world, "move", |world, _| {
        let storage =
            json!({ "storageClassName": "wrong", "retention": { "whenScaled": "Delete" } });
        patch(world, &json!({ "storage": storage }))?;
        wait_held(world, "MovingVolumes")?;
        wait::until_true("a fourth claim", STABLE_LIMIT, || {
            Ok(class_of(world, 3)? == "wrong")
        })?;
        patch(world, &json!({ "storage": { "storageClassName": CLASS } }))?;
        world.wait_for(SHOP, OBJECT, "Stable", MOVE_LIMIT)?;
        for ordinal in 0..3 {
            ensure!(
                class_of(world, ordinal)? == CLASS,
                "disk {ordinal} has not moved"
            );
        }
        ensure!(
            status(world, SHOP)?["replicas"] == 3,
            "the fourth broker stays"
        );
        Ok(())
    })?;
    let left = Broker::connect(&world.shell, SHOP)?.left(&single)?;
    ensure!(left == 20, "{left} of 20 messages with one copy are left");
    Ok(Verdict::Holds)
}

pub(super) fn only_copy_lost(world: &mut World) -> Result<Verdict> {
    let single = fill_single(world)?;
    let holder = wait::until("one broker has a vote more", STABLE_LIMIT, || {
        let nodes = &status(world, SHOP)?["nodes"];
        let votes = |at: usize| nodes[at % 3]["votes"].as_u64();
        Ok((0..3).find(|at| votes(*at) > votes(at + 1)))
    })?;
    under_load(world, "single", |world, _| {
        lose(world, &[holder])?;
        obey(world, "LossUnconfirmed")
    })?;
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&single, &numbered("after the loss", 1))?;
    ensure!(broker.left(&single)? == 1, "the queue has not begun empty");
    Ok(Verdict::Holds)
}

pub(super) fn majority_lost(world: &mut World) -> Result<Verdict> {
    keep(world, "before the loss")?;
    // The broker with the most votes stays, because it may have an only copy.
    let nodes = &status(world, SHOP)?["nodes"];
    let mut ordinals = [0_usize, 1, 2];
    ordinals.sort_by_key(|at| nodes[*at]["votes"].as_u64());
    lose(world, &ordinals[..2])?;
    obey(world, "RecoveryNeeded")?;
    wait_stable(world, SHOP)?;
    wait_spread(world, SHOP)?;
    take_numbered(world, "before the loss", 20)?;
    Ok(Verdict::Holds)
}

pub(super) fn all_lost(world: &mut World) -> Result<Verdict> {
    patch(world, &json!({ "recover": null }))?;
    let mut cluster = world.get(SHOP, OBJECT)?;
    (cluster["metadata"], cluster["status"]) = (json!({ "name": CLUSTER }), json!({}));
    world
        .shell
        .kubectl(&["delete", "-n", SHOP, OBJECT, "--cascade=foreground"])?;
    world.shell.apply(SHOP, &cluster.to_string())?;
    wait_stable(world, SHOP)?;
    lose(world, &[0, 1, 2])?;
    let ready = wait_reason(world, OBJECT, "DataLost")?;
    ensure!(ready["status"] == "False", "{ready}");
    Ok(Verdict::Holds)
}

fn keep(world: &World, text: &str) -> Result<()> {
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&format!("queue/{SHOP}/kept"), &numbered(text, 20))
}

/// Publishes to a queue with one copy, and returns its address.
fn fill_single(world: &World) -> Result<String> {
    let queue = json!({
        "apiVersion": "millrace.dev/v1alpha1", "kind": "Queue",
        "metadata": { "name": "single" }, "spec": { "replication": 1 },
    });
    world.shell.apply(SHOP, &queue.to_string())?;
    world.wait_for(SHOP, "queue.millrace.dev/single", "Ready", STABLE_LIMIT)?;
    let address = format!("queue/{SHOP}/single");
    Broker::connect(&world.shell, SHOP)?.publish(&address, &numbered("single", 20))?;
    Ok(address)
}

/// Deletes the claims and pods with these ordinals.
fn lose(world: &World, ordinals: &[usize]) -> Result<()> {
    let names = |prefix| {
        ordinals
            .iter()
            .map(move |it| format!("{prefix}{CLUSTER}-{it}"))
    };
    let names: Vec<String> = names("pvc/data-").chain(names("pod/")).collect();
    let mut delete = vec!["delete", "-n", SHOP, "--wait=false", "--now"];
    delete.extend(names.iter().map(String::as_str));
    world.shell.kubectl(&delete).map(drop)
}

/// Waits until the condition `Ready` has this reason, and returns it.
fn wait_reason(world: &World, object: &str, reason: &str) -> Result<Value> {
    wait::until(reason, STABLE_LIMIT, || {
        let ready = find_condition(&world.get(SHOP, object)?["status"], "Ready")?;
        ensure!(ready["reason"] == reason, "{ready}");
        Ok(Some(ready))
    })
}

/// Waits for a reason, and applies the patch in its message.
fn obey(world: &World, reason: &str) -> Result<()> {
    let ready = wait_reason(world, OBJECT, reason)?;
    let command = ready["message"]
        .as_str()
        .and_then(|it| it.split_once(" -p '"));
    let order = command.and_then(|(_, rest)| rest.split_once('\''));
    let (order, _) = order.with_context(|| format!("no command in {ready}"))?;
    patch(world, &serde_json::from_str::<Value>(order)?["spec"])
}
