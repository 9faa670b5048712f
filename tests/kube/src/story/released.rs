//! Tests the upgrade from the real operator of the last release.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::change::{numbered, take_numbered};
use super::declare::KEPT;
use super::install::helm_upgrade;
use super::replicas::{STABLE_LIMIT, wait_stable};
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::wait;
use crate::world::{CLUSTER, RELEASE, SHOP, SYSTEM, World};

/// Must come first: definitions cannot go back to an older version.
pub(super) const CASES: &[Case] = &[Case {
    name: "upgrading the released operator restarts no broker",
    need: Need::None,
    run: upgraded,
}];

fn upgraded(world: &mut World) -> Result<Verdict> {
    let Some(chart) = &world.options.released_chart else {
        return Ok(Verdict::Skipped("no released chart is named".to_owned()));
    };
    let chart = chart.to_string_lossy();
    let install = ["install", RELEASE, &chart, "-n", SYSTEM, "--wait"];
    world
        .shell
        .helm([&install[..], &["--set", "replicas=1"]].concat())?;
    declare(world, "info")?;
    world.shell.apply(SHOP, KEPT)?;
    world.wait_for(SHOP, "queue.millrace.dev/kept", "Ready", STABLE_LIMIT)?;
    let messages = numbered("before the upgrade", 20);
    Broker::connect(&world.shell, SHOP)?.publish(&format!("queue/{SHOP}/kept"), &messages)?;
    let (before, released) = (processes(world, SHOP)?, processes(world, SYSTEM)?);

    helm_upgrade(world, RELEASE, SYSTEM, &[])?;
    wait::until_true("the released operator is gone", STABLE_LIMIT, || {
        let now = processes(world, SYSTEM)?;
        Ok(now.iter().all(|it| !released.contains(it)))
    })?;
    // Only the new operator can confirm this generation, and not while a restart is due.
    declare(world, "warn")?;

    let after = processes(world, SHOP)?;
    ensure!(after == before, "before: {before:?}; after: {after:?}");
    take_numbered(world, "before the upgrade", 20)?;
    let cluster = ["delete", "-n", SHOP, "brokercluster", CLUSTER];
    world.shell.kubectl(&cluster)?;
    Ok(Verdict::Holds)
}

/// Declares three brokers with most of what shapes their pods. The log level restarts none.
fn declare(world: &World, log: &str) -> Result<()> {
    let cluster = json!({
        "apiVersion": "millrace.dev/v1alpha1", "kind": "BrokerCluster",
        "metadata": { "name": CLUSTER },
        "spec": {
            "replicas": 3, "auth": { "mode": "Open" }, "config": { "shards": 2, "log": log },
            "listeners": {
                "amqp": { "port": 5672 }, "kafka": { "port": 9092 }, "mqtt": { "port": 1883 },
                "sqs": { "port": 9324 }, "ui": { "port": 8080 },
            },
            "pod": { "labels": { "team": "shop" } }, "shutdown": { "drainTimeout": "10s" },
        },
    });
    world.shell.apply(SHOP, &cluster.to_string())?;
    wait_stable(world, SHOP)
}

/// The uid and the number of restarts of each pod in a namespace.
fn processes(world: &World, namespace: &str) -> Result<Vec<[Value; 2]>> {
    let pods = world.get(namespace, "pods")?;
    let of = |pod: &Value| {
        let restarts = &pod["status"]["containerStatuses"][0]["restartCount"];
        [pod["metadata"]["uid"].clone(), restarts.clone()]
    };
    let pods = pods["items"].as_array().context("no list of pods")?;
    Ok(pods.iter().map(of).collect())
}
