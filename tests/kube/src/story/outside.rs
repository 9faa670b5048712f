//! Publishes one listener of a running cluster as the manual does, and meets a company's rules for
//! labels and budgets.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::backup::{kubectl, wait_reason};
use crate::case::{Case, Need, Verdict};
use crate::world::{SHOP, World};
use crate::{shell, wait};

/// They change the cluster `west`, which the cases of links have left.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "a listener has a Service, a node port and a certificate of its own",
        need: Need::None,
        run: published,
    },
    Case {
        name: "all objects of a running cluster get its labels, and its budget can go",
        need: Need::None,
        run: labelled,
    },
];

const MANUAL: &str = include_str!("../../../../docs/operate/network.md");
const LIMIT: Duration = Duration::from_secs(120);
const CLUSTER: &str = "brokercluster/west";
/// Logs in by MQTT over TLS with a wrong password, and prints the return code.
const DEVICE: &str = r"
import socket, ssl, sys
plain = socket.create_connection((sys.argv[1], 30883), 5)
context = ssl.create_default_context(cafile=sys.argv[2])
tls = context.wrap_socket(plain, server_hostname='mqtt.example.com')
tls.sendall(b'\x10\x13\0\4MQTT\4\xc2\0\x3c\0\1d\0\1u\0\1p')
print(tls.recv(4).hex())
";

/// Applies the manual's block of YAML that has this text as a patch.
fn patch_from_manual(world: &World, text: &str) -> Result<()> {
    let mut blocks = MANUAL
        .split("```")
        .filter_map(|it| it.strip_prefix("yaml\n"));
    let block = blocks
        .find(|it| it.contains(text))
        .context("no such YAML")?;
    let patch = ["patch", "-n", SHOP, CLUSTER, "--type=merge", "-p", block];
    world.shell.kubectl(&patch).map(drop)
}

fn port_names(world: &World, service: &str) -> Result<String> {
    let names = "jsonpath={.spec.ports[*].name}";
    kubectl(world, &format!("get service/{service} -o {names}"))
}

fn published(world: &mut World) -> Result<Verdict> {
    let own = rcgen::generate_simple_self_signed(["mqtt.example.com".to_owned()])?;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": { "name": "mqtt-tls" },
        "stringData": { "tls.crt": own.cert.pem(), "tls.key": own.signing_key.serialize_pem() },
    });
    world.shell.apply(SHOP, &secret.to_string())?;
    let ca = tempfile::NamedTempFile::new()?;
    fs::write(&ca, own.cert.pem())?;

    patch_from_manual(world, "tlsSecretName")?;

    wait::until_true("the Service has only MQTT", LIMIT, || {
        Ok(port_names(world, "west-mqtt")? == "mqtt")
    })?;
    wait::until_true("a device is asked for its password", LIMIT, || {
        let machine = kubectl(world, "get pod/west-0 -o jsonpath={.status.hostIP}")?;
        let device = world.driver.inside(Path::new("python3"));
        let mut device = device.unwrap_or_else(|| Command::new("python3"));
        let said = shell::run(device.args(["-c", DEVICE, &machine]).arg(ca.path()))?;
        ensure!(said.trim() == "20020004", "{said}");
        Ok(true)
    })?;
    let listener = &world.get(SHOP, CLUSTER)?["status"]["listeners"][0];
    ensure!(
        listener["endpoint"] == "mqtt.example.com:8883",
        "{listener}"
    );

    let common = json!({ "spec": { "service": { "type": "NodePort" } } });
    kubectl(world, &format!("patch {CLUSTER} --type=merge -p {common}"))?;
    wait::until_true("the common Service publishes only gRPC", LIMIT, || {
        Ok(port_names(world, "west")? == "grpc")
    })?;
    let none = json!({ "spec": { "listeners": { "mqtt": { "service": null } } } });
    kubectl(world, &format!("patch {CLUSTER} --type=merge -p {none}"))?;
    wait::until_true("the listener's Service is deleted", LIMIT, || {
        Ok(kubectl(world, "get service/west-mqtt --ignore-not-found")?.is_empty())
    })?;
    Ok(Verdict::Holds)
}

fn labelled(world: &mut World) -> Result<Verdict> {
    const KINDS: &str = "statefulsets,pods,persistentvolumeclaims,services,configmaps,secrets,\
                         serviceaccounts,poddisruptionbudgets";
    let objects = |selector: &str| {
        let selector = format!("millrace.dev/cluster=west{selector}");
        kubectl(world, &format!("get {KINDS} -l {selector} -o name"))
    };
    let before = objects("")?;
    ensure!(before.contains("poddisruptionbudget"), "{before}");

    patch_from_manual(world, "disruptionBudget")?;

    wait::until_true("all objects are labelled", LIMIT, || {
        let labelled = objects(",cost-center=shop")?;
        let kept = before.lines().filter(|it| !it.contains("disruption"));
        ensure!(labelled.lines().eq(kept), "{labelled}");
        Ok(objects("")? == labelled)
    })?;
    wait_reason(world, CLUSTER, "Stable", "Settled")?;
    let pod: Value = world.get(SHOP, "pod/west-0")?;
    let limits = &pod["spec"]["containers"][0]["resources"]["limits"];
    ensure!(limits["ephemeral-storage"] == "1Gi", "{limits}");
    Ok(Verdict::Holds)
}
