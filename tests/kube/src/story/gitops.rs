//! Tests a shared cluster in mode `Enforce` that is driven by manifests alone. What a change brings
//! is checked once, as soon as the cluster is `Stable`.

use std::path::Path;

use anyhow::{Result, ensure};
use millrace_cluster_tests::python::Environment;
use serde_json::{Value, json};

use super::protocols::{MOUNTED, POD, clients_succeed, start_clients};
use super::teams::{INFRA, LIMIT, TEAM, in_team, with_shared_cluster};
use crate::case::{Case, Need, Verdict};
use crate::world::{CLUSTER, World};
use crate::{shell, wait};

const LISTENERS: [&str; 2] = ["amqp", "kafka"];

pub(super) const CASES: &[Case] = &[Case {
    name: "orders take effect, and applications connect by Secrets that the operator fills",
    need: Need::None,
    run: followed,
}];

fn followed(world: &mut World) -> Result<Verdict> {
    if !world.driver.shares_files() {
        return Ok(Verdict::Skipped("no pod can mount Python".to_owned()));
    }
    let python = Environment::Kubernetes.interpreter();
    let python = tokio::runtime::Runtime::new()?.block_on(python)?;
    with_shared_cluster(world, || {
        overridden(world)?;
        connected(world, &python)?;
        denied(world)?;
        rolled_back(world)
    })
}

/// Patches the spec, and waits for a condition.
fn change(world: &World, spec: &Value, condition: &str) -> Result<()> {
    let (object, patch) = (
        format!("brokercluster/{CLUSTER}"),
        json!({ "spec": spec }).to_string(),
    );
    world
        .shell
        .kubectl(&["patch", "-n", INFRA, &object, "--type=merge", "-p", &patch])?;
    world.wait_for(INFRA, &object, condition, LIMIT)
}

fn publish(world: &World) -> Result<()> {
    shell::run(&mut in_team(world, "publish queue/orders --message hello")?).map(drop)
}

fn overridden(world: &World) -> Result<()> {
    let first = json!({ "name": "first", "image": world.options.image, "args": ["--version"] });
    let spec = json!({
        "replicas": 3,
        "shutdown": { "drainTimeout": "10s" },
        "tls": { "grpc": "Required" },
        "listeners": { "kafka": { "port": 9092 } },
        "pod": { "initContainers": [first], "dnsConfig": { "options": [{ "name": "edns0" }] } },
        "service": { "ipFamilyPolicy": "PreferDualStack", "trafficDistribution": "PreferClose" },
        "storage": { "labels": { "team": "platform" } },
    });
    change(world, &spec, "Stable")?;
    publish(world)?;
    let pod = format!("{CLUSTER}-0");
    let token = "--token-file=/etc/millrace/control/token";
    let plain = ["exec", "-n", INFRA, &pod, "--", "/millrace", "list", token];
    ensure!(
        world.shell.kubectl(&plain).is_err(),
        "gRPC is served without TLS"
    );
    let claim = world.get(INFRA, &format!("pvc/data-{pod}"))?;
    ensure!(claim["metadata"]["labels"]["team"] == "platform");
    for it in [
        claim,
        world.get(INFRA, &format!("secret/{CLUSTER}-authority"))?,
    ] {
        let options = &it["metadata"]["annotations"]["argocd.argoproj.io/sync-options"];
        ensure!(options == "Prune=false,Delete=false", "{}", it["metadata"]);
    }
    Ok(())
}

fn connected(world: &World, python: &Path) -> Result<()> {
    let ask = |rotation: &str| {
        LISTENERS.into_iter().try_for_each(|name| {
            let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": {
                "name": name,
                "labels": { "millrace.dev/credentials": format!("{INFRA}.{CLUSTER}") },
                "annotations": {
                    "millrace.dev/service-account": "default",
                    "millrace.dev/generate": name,
                    "millrace.dev/rotate": rotation,
                },
            } });
            world.shell.apply(TEAM, &secret.to_string()).map(drop)
        })
    };
    ask("1")?;
    let items = |keys: &str| {
        let items = keys
            .split(' ')
            .map(|key| json!({ "key": key, "path": key }));
        items.collect::<Value>()
    };
    let kafka = items("bootstrap-servers security.protocol sasl.mechanism username password");
    let sources = json!([
        { "secret": { "name": "amqp", "items": items("uri ca.crt") } },
        { "secret": { "name": "kafka", "items": kafka } },
    ]);
    start_clients(world, TEAM, python, &sources, &["bound", MOUNTED])?;
    wait::until_true("the clients work", LIMIT, || {
        let log = world.shell.kubectl(&["logs", "-n", TEAM, POD])?;
        Ok(log.contains("ready for a rotation") || log.contains("Traceback"))
    })?;
    ask("2")?;
    clients_succeed(world, TEAM)
}

fn denied(world: &World) -> Result<()> {
    let deny = json!({ "deny": [format!("system:serviceaccount:{TEAM}:default")] });
    let kafka = |port: u16| json!({ "kafka": { "port": port } });
    change(
        world,
        &json!({ "auth": deny, "listeners": kafka(5672) }),
        "Stalled",
    )?;
    wait::until_true("the invalid cluster denies", LIMIT, || {
        Ok(publish(world).is_err())
    })?;
    change(
        world,
        &json!({ "auth": { "deny": null }, "listeners": kafka(9092) }),
        "Stable",
    )?;
    publish(world)
}

fn rolled_back(world: &World) -> Result<()> {
    change(
        world,
        &json!({ "image": "absent:1", "imagePullPolicy": "Never" }),
        "Stalled",
    )?;
    change(
        world,
        &json!({ "image": null, "imagePullPolicy": null }),
        "Stable",
    )?;
    publish(world)
}
