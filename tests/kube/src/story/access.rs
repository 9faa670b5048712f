//! Tests who may use a cluster: tokens of ServiceAccounts, and rights by RoleBindings. `LATER`
//! opens the cluster again for the cases that follow.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use serde_json::{Value, json};

use super::plugin::millrace;
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::forward::Forward;
use crate::pods::ended_in;
use crate::shell;
use crate::wait;
use crate::world::{CLIENTS, CLUSTER, SHOP, World};

/// Time limit until brokers have a change of their settings: the kubelet looks once a minute, and
/// keeps what it has read for another one.
const SETTINGS_LIMIT: Duration = Duration::from_secs(150);
/// Time limit from a new RoleBinding to its effect. Brokers remember a refusal for ten seconds.
const GRANTED_LIMIT: Duration = Duration::from_secs(30);
/// Time limit from the deletion of a RoleBinding to its effect, which takes a minute.
const WITHDRAWN_LIMIT: Duration = Duration::from_secs(90);
/// Name of the queue and of the RoleBinding.
pub(super) const GUARDED: &str = "guarded";

pub(super) const CASES: &[Case] = &[
    Case {
        name: "a cluster that lets everybody in says so, and refuses strangers when told to",
        need: Need::None,
        run: enforced,
    },
    Case {
        name: "a pod with a token may use the queues of its namespace",
        need: Need::None,
        run: own_namespace,
    },
    Case {
        name: "a right in another namespace begins and ends with its RoleBinding",
        need: Need::None,
        run: other_namespace,
    },
    Case {
        name: "a client with a certificate is the ServiceAccount that it names",
        need: Need::None,
        run: certified,
    },
];

/// Lets the cluster accept clients without a token again, as the clients of later cases are.
pub(super) const LATER: &[Case] = &[Case {
    name: "an open cluster takes clients without a token again",
    need: Need::None,
    run: opened,
}];

fn set_mode(world: &World, mode: &str) -> Result<()> {
    set(world, &json!({ "mode": mode }))
}

/// Changes fields of `spec.auth`.
fn set(world: &World, auth: &Value) -> Result<()> {
    let patch = json!({ "spec": { "auth": auth } }).to_string();
    let object = format!("brokercluster/{CLUSTER}");
    let patch = ["patch", "-n", SHOP, &object, "--type=merge", "-p", &patch];
    world.shell.kubectl(&patch).map(drop)
}

fn address() -> String {
    format!("queue/{SHOP}/{GUARDED}")
}

pub(super) fn enforced(world: &mut World) -> Result<Verdict> {
    let queue = format!(
        "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {{name: {GUARDED}}}\nspec: \
         {{deletionPolicy: Delete}}\n"
    );
    world.shell.apply(SHOP, &queue)?;
    let object = format!("queue.millrace.dev/{GUARDED}");
    world.wait_for(SHOP, &object, "Ready", Duration::from_secs(30))?;
    let status = world.get(SHOP, &format!("brokercluster/{CLUSTER}"))?["status"].clone();
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let warning = conditions.find(|condition| condition["type"] == "Warning");
    ensure!(
        warning.is_some_and(|warning| warning["reason"] == "Unauthenticated"),
        "{status}"
    );

    set_mode(world, "Enforce")?;
    let stranger = Broker::connect(&world.shell, SHOP)?;
    wait::until_true(
        "a client without a token is refused",
        SETTINGS_LIMIT,
        || Ok(stranger.publish(&address(), &["hello".to_owned()]).is_err()),
    )?;
    Ok(Verdict::Holds)
}

/// Uses the pod that the notes of the charts show.
pub(super) fn own_namespace(world: &mut World) -> Result<Verdict> {
    const POD: &str = "guest";
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": POD },
        "spec": {
            "restartPolicy": "Never",
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": 65532,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [{
                "name": POD,
                "image": world.options.image,
                "command": [
                    "/millrace", "publish", address(), "--message", "hello",
                    "--server", format!("http://{CLUSTER}:7070"),
                ],
                "securityContext": {
                    "allowPrivilegeEscalation": false,
                    "capabilities": { "drop": ["ALL"] },
                },
                "volumeMounts": [
                    { "name": "millrace", "mountPath": "/var/run/secrets/millrace.dev" },
                ],
            }],
            "volumes": [{
                "name": "millrace",
                "projected": { "sources": [{ "serviceAccountToken": {
                    "path": "token", "audience": format!("millrace.dev/{SHOP}/{CLUSTER}"),
                } }] },
            }],
        },
    });
    world.shell.apply(SHOP, &pod.to_string())?;
    let phase = ended_in(world, SHOP, POD, Duration::from_secs(60))?;
    let log = world.shell.kubectl(&["logs", "-n", SHOP, POD])?;
    world.shell.kubectl(&["delete", "pod", "-n", SHOP, POD])?;
    ensure!(phase == "Succeeded", "{log}");
    Ok(Verdict::Holds)
}

/// Publishes with a certificate for the ServiceAccount `default` of the queue's namespace.
fn certified(world: &mut World) -> Result<Verdict> {
    const AUTHORITY: &str = "clients-ca";
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let mut params = CertificateParams::default();
    let id = format!("spiffe://cluster.local/ns/{SHOP}/sa/default");
    params
        .subject_alt_names
        .push(SanType::URI(id.as_str().try_into()?));
    let key = KeyPair::generate()?;
    let own = params.signed_by(&key, &authority)?;
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": AUTHORITY },
        "stringData": { "ca.crt": authority.pem() },
    });
    world.shell.apply(SHOP, &secret.to_string())?;
    let listed = json!([{ "secretName": AUTHORITY, "trustDomain": "cluster.local" }]);
    set(world, &json!({ "certificates": listed }))?;

    let trusted = world.get(SHOP, &format!("configmap/{CLUSTER}-ca"))?;
    let trusted = trusted["data"]["ca.crt"].as_str();
    let dir = tempfile::tempdir()?;
    for (name, text) in [
        ("ca.crt", trusted.context("the ConfigMap has no ca.crt")?),
        ("tls.crt", &own.pem()),
        ("tls.key", &key.serialize_pem()),
    ] {
        fs::write(dir.path().join(name), text)?;
    }
    let forward = Forward::to(&world.shell, SHOP, &format!("pod/{CLUSTER}-0"), 7070)?;
    let server = format!("https://localhost:{}", forward.port());
    wait::until_true("the certificate counts", SETTINGS_LIMIT, || {
        let mut publish = Command::new(&world.options.cli);
        publish.args(["publish", &address(), "--message", "hello"]);
        publish.args(["--no-direct", "--server", &server]);
        for (option, name) in [
            ("--tls-authorities", "ca.crt"),
            ("--client-certificate", "tls.crt"),
            ("--client-key", "tls.key"),
        ] {
            publish.arg(option).arg(dir.path().join(name));
        }
        shell::run(&mut publish).map(|_| true)
    })?;
    set(world, &json!({ "certificates": null }))?;
    Ok(Verdict::Holds)
}

/// Publishes as a ServiceAccount of another namespace. Returns the refusal, if there is one.
fn publish_from_outside(world: &World) -> Result<Option<String>> {
    let account = format!("{CLIENTS}/default");
    let queue = address();
    let arguments = [
        "--as-service-account",
        &account,
        "publish",
        &queue,
        "--message",
        "hello",
    ];
    let output = millrace(world, arguments)?.output()?;
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((!output.status.success()).then_some(told))
}

fn other_namespace(world: &mut World) -> Result<Verdict> {
    let bind = |role: &str| {
        let role = format!("--clusterrole={role}");
        let account = format!("--serviceaccount={CLIENTS}:default");
        let bind = [
            "create",
            "rolebinding",
            "-n",
            SHOP,
            GUARDED,
            &role,
            &account,
        ];
        world.shell.kubectl(&bind).map(drop)
    };
    let unbind = || {
        let unbind = ["delete", "rolebinding", "-n", SHOP, GUARDED];
        world.shell.kubectl(&unbind).map(drop)
    };
    ensure!(
        publish_from_outside(world)?.is_some(),
        "a stranger may publish"
    );

    // A client that may look at the queue learns which right is missing.
    bind("millrace-browser")?;
    let missing = format!("publish on queues/messages in namespace {SHOP}");
    wait::until_true("the refusal names the missing right", GRANTED_LIMIT, || {
        match publish_from_outside(world)? {
            Some(told) if told.contains(&missing) => Ok(true),
            Some(told) => bail!("{told}"),
            None => bail!("it is no refusal"),
        }
    })?;
    unbind()?;

    // The brokers have just refused this right, which is the slowest case.
    bind("millrace-publisher")?;
    let bound = Instant::now();
    wait::until_true(
        "a new right counts",
        GRANTED_LIMIT,
        || match publish_from_outside(world)? {
            None => Ok(true),
            Some(told) => bail!("{told}"),
        },
    )?;
    println!("   the right began after {:.1?}", bound.elapsed());
    unbind()?;
    let unbound = Instant::now();
    wait::until_true("a withdrawn right ends", WITHDRAWN_LIMIT, || {
        Ok(publish_from_outside(world)?.is_some())
    })?;
    println!("   the right ended after {:.1?}", unbound.elapsed());
    Ok(Verdict::Holds)
}

fn opened(world: &mut World) -> Result<Verdict> {
    set_mode(world, "Open")?;
    let stranger = Broker::connect(&world.shell, SHOP)?;
    wait::until_true("a client without a token is taken", SETTINGS_LIMIT, || {
        stranger.publish(&address(), &["hello".to_owned()])?;
        Ok(true)
    })?;
    let object = format!("queue.millrace.dev/{GUARDED}");
    let delete = ["delete", "-n", SHOP, &object, "--timeout=30s"];
    world.shell.kubectl(&delete)?;
    Ok(Verdict::Holds)
}
