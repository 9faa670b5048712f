//! Tests clients of Kafka and RabbitMQ at a shared cluster in mode `Enforce`, without a RoleBinding
//! and without a Queue or Topic.
//!
//! There is no image with these clients, so their pod mounts the Python of this machine.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::cache;
use millrace_cluster_tests::python::Environment;
use serde_json::{Value, json};

use super::plugin::millrace_in;
use super::remove::delete_namespace;
use super::replicas::wait_stable;
use crate::case::{Case, Need, Verdict};
use crate::forward::Forward;
use crate::pods::ended_in;
use crate::world::{CLUSTER, World};
use crate::{lab, shell, wait};

/// Namespace of the cluster.
const INFRA: &str = "millrace-test-infra";
/// Namespace of the clients.
const TEAM: &str = "millrace-test-team";
const PROGRAM: &str = "tests/cluster/python/kubernetes_clients.py";
pub(super) const POD: &str = "clients";
pub(super) const MOUNTED: &str = "/var/run/secrets/millrace.dev";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const ZONE: &str = "east";
/// Name of the Secret with the access key.
const KEY: &str = "partner";
const PASSWORD: &str = "twenty-characters-or-more";
/// Time limit for the pod, and for everything that the operator does at its next look.
const LIMIT: Duration = Duration::from_secs(180);

pub(super) const CASES: &[Case] = &[Case {
    name: "clients of Kafka and RabbitMQ declare and consume with default rights",
    need: Need::None,
    run: served,
}];

fn served(world: &mut World) -> Result<Verdict> {
    if !world.driver.shares_files() {
        return Ok(Verdict::Skipped("no pod can mount Python".to_owned()));
    }
    let python = Environment::Kubernetes.interpreter();
    let python = tokio::runtime::Runtime::new()?.block_on(python)?;
    let local_port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let story = || {
        label_machines(world, &format!("{ZONE_LABEL}={ZONE}"))?;
        let authorities = found(world, local_port)?;
        know_their_zone(world)?;
        in_pod(world, &python)?;
        outside(world, &python, &authorities, local_port)?;
        at_node_ports(world, &python, &authorities)
    };
    let told = story().with_context(|| {
        let logs = ["logs", "-n", INFRA, "-l", "app.kubernetes.io/name=millrace"];
        world.shell.kubectl(&logs).unwrap_or_default()
    });
    let deleted = [TEAM, INFRA].map(|namespace| delete_namespace(world, namespace));
    label_machines(world, &format!("{ZONE_LABEL}-"))?;
    told?;
    deleted.into_iter().collect::<Result<()>>()?;
    Ok(Verdict::Holds)
}

/// Creates namespaces, cluster and access key. Returns the `ca.crt` that the clients have got.
fn found(world: &World, local_port: u16) -> Result<String> {
    for name in [INFRA, TEAM] {
        let metadata = json!({ "name": name, "labels": { lab::LABEL: "protocols" } });
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        world.shell.apply(name, &namespace.to_string())?;
    }
    let selector = json!({ "matchLabels": { lab::LABEL: "protocols" } });
    let cluster = json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": "BrokerCluster",
        "metadata": { "name": CLUSTER },
        "spec": {
            "replicas": 3,
            "storage": { "size": "1Gi" },
            "shutdown": { "drainTimeout": "10s" },
            "auth": { "mode": "Enforce" },
            "tenancy": { "allowedNamespaces": { "from": "Selector", "selector": selector } },
            "listeners": {
                "kafka": { "port": 9092 },
                "kafkasingle": {
                    "port": 9094, "advertisedHost": "127.0.0.1", "advertisedPort": local_port,
                },
                "kafkanodes": { "port": 9095, "service": { "type": "NodePort" } },
                "amqp": { "port": 5672, "tlsPort": 5671 },
            },
        },
    });
    world.shell.apply(INFRA, &cluster.to_string())?;
    wait_stable(world, INFRA)?;
    let key = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": KEY,
            "labels": { "millrace.dev/credentials": format!("{INFRA}.{CLUSTER}") },
            "annotations": { "millrace.dev/service-account": "default" },
        },
        "stringData": { "password": PASSWORD },
    });
    world.shell.apply(TEAM, &key.to_string())?;
    wait::until_true("the brokers have every feature", LIMIT, || {
        let status = &world.get(INFRA, &format!("brokercluster/{CLUSTER}"))?["status"];
        Ok(status["featureLevel"].as_u64() >= Some(4))
    })?;
    wait::until("ca.crt reaches the clients' namespace", LIMIT, || {
        let copy = world.get(TEAM, &format!("configmap/{INFRA}.{CLUSTER}-ca"))?;
        Ok(copy["data"]["ca.crt"].as_str().map(str::to_owned))
    })
}

/// The directories that the interpreter and the program need.
fn directories(python: &Path) -> Result<Vec<PathBuf>> {
    let mut prefixes = Command::new(python);
    prefixes.args([
        "-c",
        "import sys; print(sys.prefix); print(sys.base_prefix)",
    ]);
    let prefixes = shell::run(&mut prefixes)?;
    let program = cache::source(PROGRAM);
    let own = prefixes.lines().map(Path::new).chain(program.parent());
    let own = own.filter(|path| !path.starts_with("/usr"));
    let system = ["/usr", "/lib", "/lib64"].map(Path::new).into_iter();
    let all = system.filter(|path| path.exists()).chain(own);
    Ok(all.map(Path::to_owned).collect())
}

fn in_pod(world: &World, python: &Path) -> Result<()> {
    let sources = json!([
        { "serviceAccountToken": {
            "path": "token", "audience": format!("millrace.dev/{INFRA}/{CLUSTER}"),
        } },
        { "configMap": { "name": format!("{INFRA}.{CLUSTER}-ca") } },
    ]);
    let host = format!("{CLUSTER}.{INFRA}.svc");
    let arguments = ["pod", MOUNTED, &host, "9092", "5671", INFRA];
    start_clients(world, TEAM, python, &sources, &arguments)?;
    clients_succeed(world, TEAM)
}

/// Starts a pod with the program. `sources` are projected to [`MOUNTED`].
pub(super) fn start_clients(
    world: &World,
    namespace: &str,
    python: &Path,
    sources: &Value,
    arguments: &[&str],
) -> Result<()> {
    let mut volumes = vec![json!({ "name": "millrace", "projected": { "sources": sources } })];
    let mut mounts: Vec<Value> = vec![json!({ "name": "millrace", "mountPath": MOUNTED })];
    for (number, path) in directories(python)?.into_iter().enumerate() {
        let name = format!("machine-{number}");
        volumes.push(json!({ "name": name, "hostPath": { "path": path } }));
        mounts.push(json!({ "name": name, "mountPath": path, "readOnly": true }));
    }
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": POD },
        "spec": {
            "restartPolicy": "Never",
            // The mounted directories may be in the home of the user that runs the tests.
            "securityContext": { "runAsUser": 0 },
            "containers": [{
                "name": POD,
                "image": world.options.image,
                "command": [python, cache::source(PROGRAM)],
                "args": arguments,
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    });
    world.shell.apply(namespace, &pod.to_string())?;
    Ok(())
}

pub(super) fn clients_succeed(world: &World, namespace: &str) -> Result<()> {
    let phase = ended_in(world, namespace, POD, LIMIT)?;
    let log = world.shell.kubectl(&["logs", "-n", namespace, POD])?;
    ensure!(phase == "Succeeded", "{log}");
    Ok(())
}

/// Logs in with SCRAM through a forwarded port, which reaches one broker of three.
fn outside(world: &World, python: &Path, authorities: &str, local_port: u16) -> Result<()> {
    let accepted = "--field-selector=reason=AccessKeyAccepted";
    wait::until_true("the brokers have the access key", LIMIT, || {
        let events = ["get", "events", "-n", TEAM, "-o", "name", accepted];
        Ok(!world.shell.kubectl(&events)?.trim().is_empty())
    })?;
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("ca.crt"), authorities)?;
    let (service, ports) = (format!("service/{CLUSTER}"), format!("{local_port}:9094"));
    let _forward = Forward::between(&world.shell, INFRA, &service, &ports)?;
    let mut client = Command::new(python);
    client.arg(cache::source(PROGRAM)).arg("outside");
    client.arg(directory.path()).env("PASSWORD", PASSWORD);
    client.args([format!("127.0.0.1:{local_port}"), format!("{TEAM}.{KEY}")]);
    shell::run(&mut client).map(drop)
}

/// Logs in with SCRAM at the address of each broker, from the network of the machines. Then removes
/// the listener.
fn at_node_ports(world: &World, python: &Path, authorities: &str) -> Result<()> {
    let object = format!("brokercluster/{CLUSTER}");
    let status = &world.get(INFRA, &object)?["status"];
    let mut listeners = status["listeners"].as_array().into_iter().flatten();
    let listener = listeners.find(|it| it["name"] == "kafkanodes");
    let endpoints = listener
        .and_then(|it| it["endpoint"].as_str())
        .unwrap_or_default();
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    ensure!(endpoints.len() == 3, "{status}");
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("ca.crt"), authorities)?;
    for endpoint in endpoints {
        let mut client = world
            .driver
            .inside(python)
            .context("no way to the machines")?;
        client.arg(cache::source(PROGRAM)).arg("outside");
        client.arg(directory.path()).env("PASSWORD", PASSWORD);
        shell::run(client.args([endpoint, &format!("{TEAM}.{KEY}")]))?;
    }

    let patch = json!({ "spec": { "listeners": { "kafkanodes": null } } }).to_string();
    world
        .shell
        .kubectl(&["patch", "-n", INFRA, &object, "--type=merge", "-p", &patch])?;
    wait::until_true("the Services of the brokers are deleted", LIMIT, || {
        let services = [
            "get",
            "services",
            "-n",
            INFRA,
            "-l",
            "millrace.dev/listener",
        ];
        Ok(world.shell.json(&services)?["items"] == json!([]))
    })
}

fn label_machines(world: &World, label: &str) -> Result<()> {
    let label = ["label", "nodes", "--all", "--overwrite", label];
    world.shell.kubectl(&label).map(drop)
}

/// Before Kubernetes 1.35, only the operator can tell the brokers.
fn know_their_zone(world: &World) -> Result<()> {
    wait::until_true("each broker knows its zone", LIMIT, || {
        let nodes = shell::run(&mut millrace_in(world, INFRA, ["nodes", "-o", "json"])?)?;
        let nodes: Vec<Value> = serde_json::from_str(&nodes)?;
        Ok(nodes.iter().filter(|node| node["zone"] == ZONE).count() == 3)
    })
}
