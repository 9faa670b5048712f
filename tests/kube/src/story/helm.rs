//! Tests releases with live resources and data, with Helm 3 and Helm 4. They merge changes and wait
//! for resources in different ways.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::change::{numbered, take_numbered};
use super::install::install_chart;
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::wait;
use crate::world::{CLUSTER, RELEASE, SHOP, SYSTEM, World};

const OBJECT: &str = "brokercluster/main";
/// Time limit until a new broker serves, or a removed one is gone.
const LIMIT: Duration = Duration::from_secs(120);
/// A field of the resource definition that older releases did not have.
const NEW_FIELD: &str = "tenancy";

pub(super) const CASES: &[Case] = &[
    Case {
        name: "Helm 4 upgrades the operator and its definitions under a cluster in use",
        need: Need::None,
        run: |world| upgraded(world, "helm"),
    },
    Case {
        name: "Helm 4 leaves the number of brokers to who scales",
        need: Need::None,
        run: scaled,
    },
    Case {
        name: "Helm 4 uninstalls a cluster and installs it again with its messages",
        need: Need::None,
        run: uninstalled,
    },
    Case {
        name: "Helm 3 upgrades the operator and its definitions under a cluster in use",
        need: Need::None,
        run: |world| upgraded(world, "helm3"),
    },
    Case {
        name: "Helm 3 leaves the number of brokers to who scales",
        need: Need::None,
        run: scaled,
    },
    Case {
        name: "Helm 3 uninstalls a cluster and installs it again with its messages",
        need: Need::None,
        run: uninstalled,
    },
];

/// Installs the operator and a cluster with this Helm version, as two releases, and upgrades both.
/// The following cases use them.
fn upgraded(world: &mut World, helm: &str) -> Result<Verdict> {
    clear(world)?;
    world.shell.set_helm(helm);
    let version = world.shell.helm(["version", "--short"])?;
    println!("Helm {}", version.trim());
    let folder = tempfile::tempdir()?;
    let older = folder.path().join("millrace");
    copy_without(&world.options.chart, &older, NEW_FIELD)?;
    install_chart(world, "install", &older, RELEASE, SYSTEM, &[])?;
    cluster(
        world,
        "install",
        &["--set", "queues.kept.deletionPolicy=Orphan"],
    )?;
    world.wait_for(SHOP, OBJECT, "Ready", LIMIT)?;
    world.wait_for(SHOP, "queue.millrace.dev/kept", "Ready", LIMIT)?;
    let broker = Broker::connect(&world.shell, SHOP)?;
    let messages = numbered("before the upgrade", 20);
    broker.publish(&format!("queue/{SHOP}/kept"), &messages)?;
    drop(broker);
    ensure!(
        !knows_field(world)?,
        "the older definition has the new field"
    );
    let uid = |world: &World| -> Result<Value> {
        let pod = world.get(SHOP, &format!("pod/{CLUSTER}-0"))?;
        Ok(pod["metadata"]["uid"].clone())
    };
    let before = uid(world)?;

    let chart = world.options.chart.clone();
    install_chart(world, "upgrade", &chart, RELEASE, SYSTEM, &[])?;

    ensure!(knows_field(world)?, "the definition is the older one");
    let more = ["--set", "cluster.tenancy.allowedNamespaces.from=All"];
    cluster(world, "upgrade", &[&more[..], &["--reuse-values"]].concat())?;
    let spec = world.get(SHOP, OBJECT)?["spec"].clone();
    ensure!(
        spec[NEW_FIELD]["allowedNamespaces"]["from"] == "All",
        "{spec}"
    );
    world.wait_for(SHOP, OBJECT, "Stable", LIMIT)?;
    ensure!(uid(world)? == before, "the broker was restarted");
    take_numbered(world, "before the upgrade", 20)?;
    refuses_older(world)?;
    Ok(Verdict::Holds)
}

/// Tries the change of a definition's version that a rollback makes, without storing it.
fn refuses_older(world: &World) -> Result<()> {
    let label = |version: &str| {
        let version = format!("app.kubernetes.io/version={version}");
        let label = ["label", "crd/queues.millrace.dev", &version];
        let dry = ["--overwrite", "--dry-run=server"];
        world.shell.kubectl(&[&label[..], &dry].concat())
    };
    label("0.100.0")?;
    let refusal = label("0.2.0")
        .err()
        .context("older definitions are taken")?;
    let said = format!("{refusal:#}");
    ensure!(said.contains("stay at their newer version"), "{said}");
    Ok(())
}

/// Alternates between `kubectl scale` and `helm upgrade`. Only the field matters, so the pods of
/// the cluster never get a node.
fn scaled(world: &mut World) -> Result<Verdict> {
    let chart = world.options.cluster_chart().to_string_lossy().into_owned();
    let nowhere = "cluster.scheduling.nodeSelector.nowhere=here";
    let release = |verb: &str, value: &str| {
        let arguments = [
            verb, "scaled", &chart, "-n", SYSTEM, "--set", nowhere, "--set", value,
        ];
        world.shell.helm(arguments)
    };
    release("install", "cluster.replicas=null")?;
    let scale = [
        "scale",
        "-n",
        SYSTEM,
        "brokercluster/scaled",
        "--replicas=3",
    ];
    world.shell.kubectl(&scale)?;
    for value in ["cluster.replicas=null", "topics.another.partitions=2"] {
        release("upgrade", value)?;
        let replicas = world.get(SYSTEM, "brokercluster/scaled")?["spec"]["replicas"].clone();
        ensure!(replicas == 3, "after --set {value} there are {replicas}");
    }
    world.shell.helm(["uninstall", "scaled", "-n", SYSTEM])?;
    Ok(Verdict::Holds)
}

fn uninstalled(world: &mut World) -> Result<Verdict> {
    let broker = Broker::connect(&world.shell, SHOP)?;
    let messages = numbered("before the uninstall", 20);
    broker.publish(&format!("queue/{SHOP}/kept"), &messages)?;
    drop(broker);
    world
        .shell
        .helm(["uninstall", CLUSTER, "-n", SHOP, "--wait"])?;
    no_pods(world)?;
    let claim = world.get(SHOP, &format!("persistentvolumeclaim/data-{CLUSTER}-0"))?;
    ensure!(claim["metadata"]["deletionTimestamp"].is_null(), "{claim}");
    cluster(
        world,
        "install",
        &["--set", "queues.kept.deletionPolicy=Orphan"],
    )?;
    world.wait_for(SHOP, OBJECT, "Ready", LIMIT)?;
    world.wait_for(SHOP, "queue.millrace.dev/kept", "Ready", LIMIT)?;
    take_numbered(world, "before the uninstall", 20)?;
    Ok(Verdict::Holds)
}

/// Runs a Helm command for the release of the cluster.
fn cluster(world: &World, verb: &str, more: &[&str]) -> Result<String> {
    let chart = world.options.cluster_chart().to_string_lossy().into_owned();
    let mut arguments = vec![
        verb,
        CLUSTER,
        &chart,
        "-n",
        SHOP,
        "--wait",
        "--timeout=180s",
    ];
    let small = [
        "--set",
        "cluster.storage.size=1Gi",
        "--set",
        "cluster.shutdown.drainTimeout=10s",
        // The clients of these cases bring no token.
        "--set",
        "cluster.auth.mode=Open",
    ];
    arguments.extend(small.iter().chain(more));
    world.shell.helm(&arguments)
}

/// Removes everything that the previous Helm version has left: clusters, claims and definitions.
fn clear(world: &World) -> Result<()> {
    for (release, namespace) in [(CLUSTER, SHOP), (RELEASE, SYSTEM)] {
        let releases = world.shell.helm(["list", "-n", namespace, "-q"])?;
        if releases.lines().any(|name| name == release) {
            let uninstall = ["uninstall", release, "-n", namespace, "--wait"];
            world.shell.helm(uninstall)?;
        }
    }
    no_pods(world)?;
    let claims = ["delete", "pvc", "-n", SHOP, "--all", "--timeout=60s"];
    world.shell.kubectl(&claims)?;
    for definition in world.definitions()? {
        world
            .shell
            .kubectl(&["delete", &definition, "--timeout=60s"])?;
    }
    Ok(())
}

fn no_pods(world: &World) -> Result<()> {
    wait::until_true("no broker is left", LIMIT, || {
        let pods = world
            .shell
            .kubectl(&["get", "pods", "-n", SHOP, "-o", "name"])?;
        Ok(pods.trim().is_empty())
    })
}

fn knows_field(world: &World) -> Result<bool> {
    let name = "crd/brokerclusters.millrace.dev";
    let definition = world.shell.json(&["get", name])?;
    let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    let spec = &schema["properties"]["spec"]["properties"];
    Ok(spec.get(NEW_FIELD).is_some())
}

/// Copies a chart, and removes a field from its resource definitions.
fn copy_without(from: &Path, to: &Path, field: &str) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_without(&entry.path(), &copy, field)?;
        } else if entry.file_name() == "brokerclusters.yaml" {
            let text = fs::read_to_string(entry.path())?;
            let text = without(&text, field).context("the definitions do not have the field")?;
            fs::write(copy, text)?;
        } else {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

/// Removes a field and everything below it from YAML; `None` if there is no such field.
fn without(text: &str, field: &str) -> Option<String> {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let start = text
        .lines()
        .position(|line| line.trim() == format!("{field}:"))?;
    let lines: Vec<&str> = text.lines().collect();
    let below = |line: &&&str| line.is_empty() || depth(line) > depth(lines[start]);
    let end = start + 1 + lines[start + 1..].iter().take_while(below).count();
    Some([&lines[..start], &lines[end..]].concat().join("\n") + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_goes_with_all_below_it() {
        let text = "a:\n  gone:\n    x: 1\n\n    y: 2\n  stays: 3\n";

        assert_eq!(without(text, "gone").unwrap(), "a:\n  stays: 3\n");
        assert_eq!(without(text, "never"), None);
    }
}
