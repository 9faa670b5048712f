//! Restores volume claims from copies that were made while the brokers ran: one, two, or all of
//! three claims.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::Settle;
use serde_json::json;

use super::change::numbered;
use super::install::helm_install;
use super::replicas::{find_condition, status, wait_stable};
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::disk;
use crate::wait;
use crate::world::{CLUSTER, RELEASE, SHOP, SYSTEM, World};

const BROKERS: u32 = 3;
/// Messages that are published before, and again after, the copies are made.
const MESSAGES: usize = 100;
/// Time limit for stopping all brokers, for a copy of a volume, and until status tells of a loss.
const STEP_LIMIT: Duration = Duration::from_secs(120);

/// The cases run in this order, on the same cluster.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "three brokers know which claims they have",
        need: Need::All,
        run: founded,
    },
    Case {
        name: "a broker whose claim was restored gets everything from the others",
        need: Need::None,
        run: one,
    },
    Case {
        name: "two restored claims wait for an order, and nothing is lost",
        need: Need::None,
        run: two,
    },
    Case {
        name: "three restored claims wait for an order, and go on from the copies",
        need: Need::None,
        run: all,
    },
];

const RESOURCES: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: kept}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: main}
spec:
  replicas: 3
  resources: {requests: {cpu: 50m, memory: 64Mi}}
  config: {shards: 4}
  storage: {size: 1Gi, storageClassName: sized}
";

fn founded(world: &mut World) -> Result<Verdict> {
    if !world.driver.add_volumes()? {
        let driver = world.driver.name();
        bail!("the {driver} driver has no volumes that can be copied");
    }
    helm_install(world, RELEASE, SYSTEM, &[])?;
    world.shell.apply(SHOP, RESOURCES)?;
    wait_stable(world, SHOP)?;
    for ordinal in 0..BROKERS {
        let pod = world.get(SHOP, &format!("pod/{CLUSTER}-{ordinal}"))?;
        let claim = world.get(SHOP, &format!("pvc/{}", disk::claim(ordinal)))?;
        let told = &pod["metadata"]["annotations"]["millrace.dev/volume-id"];
        ensure!(*told == claim["metadata"]["uid"], "pod {ordinal}: {told}");
    }
    Ok(Verdict::Holds)
}

fn one(world: &mut World) -> Result<Verdict> {
    restored(world, &[1])?;
    wait_stable(world, SHOP)?;
    let log = ["logs", "-n", SHOP, &format!("{CLUSTER}-1")];
    let log = world.shell.kubectl(&log)?;
    ensure!(
        log.contains("older than what the node had synced"),
        "the old disk was not noticed: {log}"
    );
    expect(world, &["before", "after"])
}

fn two(world: &mut World) -> Result<Verdict> {
    restored(world, &[0, 1])?;
    recover(world)?;
    wait_stable(world, SHOP)?;
    expect(world, &["before", "after"])
}

fn all(world: &mut World) -> Result<Verdict> {
    restored(world, &[0, 1, 2])?;
    recover(world)?;
    wait_stable(world, SHOP)?;
    let recovery = status(world, SHOP)?["recovery"].clone();
    println!("{recovery}");
    ensure!(recovery["state"] == "Done", "{recovery}");
    // The messages that were published after the copies are lost. The cluster accepts new ones.
    expect(world, &["before"])?;
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&queue(), &numbered("new", MESSAGES))?;
    expect(world, &["new"])
}

fn queue() -> String {
    format!("queue/{SHOP}/kept")
}

/// Publishes messages, copies all claims, publishes more, and restores some of the claims.
fn restored(world: &World, ordinals: &[u32]) -> Result<()> {
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&queue(), &numbered("before", MESSAGES))?;
    let copy = |ordinal: u32| format!("copy-{ordinal}");
    for ordinal in 0..BROKERS {
        claim(world, &copy(ordinal), &disk::claim(ordinal))?;
    }
    broker.publish(&queue(), &numbered("after", MESSAGES))?;
    drop(broker);

    patch(world, r#"{"spec": {"reconcile": "Paused"}}"#)?;
    let set = format!("statefulset/{CLUSTER}");
    let scale = ["scale", "-n", SHOP, &set, "--replicas=0"];
    world.shell.kubectl(&scale)?;
    wait::until_true("all brokers have stopped", STEP_LIMIT, || {
        let selector = format!("-lmillrace.dev/cluster={CLUSTER}");
        let pods = world.shell.json(&["get", "pods", "-n", SHOP, &selector])?;
        Ok(pods["items"].as_array().is_some_and(Vec::is_empty))
    })?;
    for ordinal in ordinals {
        let name = disk::claim(*ordinal);
        delete(world, &name)?;
        claim(world, &name, &copy(*ordinal))?;
    }
    patch(world, r#"{"spec": {"reconcile": "Active"}}"#)?;
    for ordinal in 0..BROKERS {
        delete(world, &copy(ordinal))?;
    }
    Ok(())
}

/// Creates a claim with a copy of another claim's volume, and waits until the copy is complete.
fn claim(world: &World, name: &str, source: &str) -> Result<()> {
    let claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": name },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "sized",
            "resources": { "requests": { "storage": "1Gi" } },
            "dataSource": { "kind": "PersistentVolumeClaim", "name": source },
        },
    });
    world.shell.apply(SHOP, &claim.to_string())?;
    wait::until_true("the volume is copied", STEP_LIMIT, || {
        let claim = world.get(SHOP, &format!("pvc/{name}"))?;
        Ok(claim["status"]["phase"] == "Bound")
    })
}

fn delete(world: &World, claim: &str) -> Result<()> {
    let delete = ["delete", "pvc", "-n", SHOP, claim, "--timeout=60s"];
    world.shell.kubectl(&delete).map(drop)
}

fn patch(world: &World, patch: &str) -> Result<()> {
    let object = format!("brokercluster/{CLUSTER}");
    let patch = ["patch", "-n", SHOP, &object, "--type=merge", "-p", patch];
    world.shell.kubectl(&patch).map(drop)
}

/// Waits until the cluster's status names a command for the administrator, and runs it. While pods
/// start, status names none.
fn recover(world: &World) -> Result<()> {
    let message = wait::until("status asks for an order", STEP_LIMIT, || {
        let ready = find_condition(&status(world, SHOP)?, "Ready")?;
        let message = ready["message"].as_str().map(str::to_owned);
        let is_needed = ready["reason"] == "RecoveryNeeded";
        Ok(message.filter(|text| is_needed && text.contains(": kubectl ")))
    })?;
    println!("{message}");
    let (_, command) = message.split_once(": kubectl ").context("no command")?;
    let (options, command) = command.split_once(" -p '").context("no patch")?;
    let (patch, _) = command.split_once('\'').context("no end of the patch")?;
    let mut arguments: Vec<&str> = options.split(' ').collect();
    arguments.extend(["-p", patch]);
    world.shell.kubectl(&arguments).map(drop)
}

/// Takes everything from the queue, and compares it with the messages that have these texts.
fn expect(world: &World, texts: &[&str]) -> Result<Verdict> {
    let broker = Broker::connect(&world.shell, SHOP)?;
    let mut found = BTreeSet::new();
    broker.take(
        &queue(),
        |_, _| Settle::Accept,
        |text, _| {
            found.insert(text);
        },
    )?;
    let expected = texts.iter().flat_map(|text| numbered(text, MESSAGES));
    let expected: BTreeSet<String> = expected.collect();
    let missing: Vec<&String> = expected.difference(&found).collect();
    let surplus: Vec<&String> = found.difference(&expected).collect();
    ensure!(
        missing.is_empty() && surplus.is_empty(),
        "missing: {missing:?}; not expected: {surplus:?}"
    );
    Ok(Verdict::Holds)
}
