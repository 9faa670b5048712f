//! Tests real KEDA against three brokers in mode `Enforce`, with the commands and YAML of
//! `docs/guides/scaling.md`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use millrace_client::Settle;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use serde_json::Value;

use super::change::numbered;
use super::install::helm_install;
use super::replicas::wait_stable;
use super::verdicts;
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::world::{CLUSTER, RELEASE, SHOP, SYSTEM, World};
use crate::{shell, wait};

const MANUAL: &str = include_str!("../../../../docs/guides/scaling.md");
const OBJECTS: &str = include_str!("keda/objects.yaml");
/// Time limit for a step of KEDA or of the HorizontalPodAutoscaler, with the start of pods.
const SCALE_LIMIT: Duration = Duration::from_secs(240);
/// One worker handles less than one a second, so most are left when five run.
const MESSAGES: usize = 120;
/// Replaces waits of five minutes. Workers are then also stopped while they hold messages.
const IMPATIENT: &str = "  cooldownPeriod: 10
  advanced:
    horizontalPodAutoscalerConfig: {behavior: {scaleDown: {stabilizationWindowSeconds: 0}}}
  triggers:";
/// Time limit until KEDA acts on a message; its own polls are 30 seconds apart.
const TOLD_LIMIT_MS: i128 = 10_000;

pub(super) const CASES: &[Case] = &[
    Case {
        name: "three brokers in mode Enforce have queues without workers",
        need: Need::All,
        run: founded,
    },
    Case {
        name: "KEDA is installed",
        need: Need::None,
        run: installed,
    },
    Case {
        name: "KEDA scales a Deployment from 0 to 5 to 0, and no message is lost",
        need: Need::None,
        run: queue_scaled,
    },
    Case {
        name: "KEDA with a certificate starts a new group with one worker for each partition",
        need: Need::None,
        run: group_scaled,
    },
];

fn founded(world: &mut World) -> Result<Verdict> {
    helm_install(world, RELEASE, SYSTEM, &[])?;
    add_certificate(world)?;
    let objects = in_test_namespace(OBJECTS).replace("IMAGE", &world.options.image);
    world.shell.apply(SHOP, &objects)?;
    wait_stable(world, SHOP)?;
    for queue in ["billing", "done", verdicts::FORGOTTEN, verdicts::IDLE] {
        let queue = format!("queue.millrace.dev/{queue}");
        world.wait_for(SHOP, &queue, "Ready", SCALE_LIMIT)?;
    }
    // Its verdict takes a minute to reach the status, which the other cases fill.
    let forgotten = format!("queue/{SHOP}/{}", verdicts::FORGOTTEN);
    connect(world)?.publish(&forgotten, &numbered("forgotten", 3))?;
    Ok(Verdict::Holds)
}

fn installed(world: &mut World) -> Result<Verdict> {
    if !world.driver.add_keda()? && !has_keda(world) {
        return Ok(without_keda());
    }
    let metrics = "apiservice/v1beta1.external.metrics.k8s.io";
    world.wait_for(SHOP, metrics, "Available", SCALE_LIMIT)?;
    Ok(Verdict::Holds)
}

fn queue_scaled(world: &mut World) -> Result<Verdict> {
    if !has_keda(world) {
        return Ok(without_keda());
    }
    for line in block("console", 0)?.lines() {
        run_line(world, line.trim_start_matches("$ "))?;
    }
    wait::until_true("the brokers have the key", SCALE_LIMIT, || {
        let events = ["events", "-n", SHOP, "--for", "secret/billing-key"];
        Ok(world.shell.kubectl(&events)?.contains("AccessKeyAccepted"))
    })?;
    let yaml = block("yaml", 0)?.replace("  triggers:", IMPATIENT);
    world.shell.apply(SHOP, &yaml)?;
    let broker = connect(world)?;
    let (billing, done) = (
        format!("queue/{SHOP}/billing"),
        format!("queue/{SHOP}/done"),
    );

    let mut sent = Vec::new();
    for (round, count, workers) in [("many", MESSAGES, 5), ("one", 1, 0)] {
        wait_replicas(world, "billing", "/spec/replicas", 0)?;
        let lines = numbered(round, count);
        broker.left(&billing)?;
        let (audit, began) = (world.audit_bytes().ok(), Timestamp::now());
        broker.publish(&billing, &lines)?;
        sent.extend(lines);
        wait::until_true("the first worker is started", SCALE_LIMIT, || {
            Ok(replicas(world, "billing", "/spec/replicas")? > 0)
        })?;
        if let Some(audit) = audit {
            let took = scaled_at(world, audit)?.duration_since(began).as_millis();
            println!("from the first message until KEDA has scaled: {took} ms");
            ensure!(took < TOLD_LIMIT_MS, "the stream has not told KEDA");
        }
        if workers > 0 {
            wait_replicas(world, "billing", "/status/readyReplicas", workers)?;
        }
        wait_replicas(world, "billing", "/spec/replicas", 0)?;
        wait_replicas(world, "billing", "/status/replicas", 0)?;
        let left = broker.left(&billing)?;
        ensure!(
            left == 0,
            "the workers were stopped with {left} messages left"
        );
    }

    for line in sent {
        world.ledger.acknowledge(line, done.as_str());
    }
    let arrive = |line: String, _: &millrace_client::Delivery| {
        world.ledger.arrive(line, done.as_str());
    };
    broker.take(&done, |_, _| Settle::Accept, arrive)?;
    world.ledger.verdict().good()?;
    Ok(Verdict::Holds)
}

fn group_scaled(world: &mut World) -> Result<Verdict> {
    if !has_keda(world) {
        return Ok(without_keda());
    }
    let yaml = block("yaml", 1)?.replace("\"100\"", "\"1\"");
    world.shell.apply(SHOP, &yaml)?;
    wait_replicas(world, "readers", "/spec/replicas", 0)?;
    connect(world)?.publish(&format!("topic/{SHOP}/orders"), &numbered("order", 20))?;
    wait_replicas(world, "readers", "/spec/replicas", 2)?;
    // The readers read nothing, so without the cap the metric would be 20.
    let path = format!(
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/{SHOP}/s0-millrace-backlog\
         ?labelSelector=scaledobject.keda.sh%2Fname%3Dreaders"
    );
    let metrics: Value = serde_json::from_str(&world.shell.kubectl(&["get", "--raw", &path])?)?;
    ensure!(metrics["items"][0]["value"] == "2", "{metrics}");
    Ok(Verdict::Holds)
}

/// A client with the token of the workers' ServiceAccount.
pub(super) fn connect(world: &World) -> Result<Broker> {
    let audience = format!("--audience=millrace.dev/{SHOP}/{CLUSTER}");
    let create = ["create", "token", "billing", "-n", SHOP, &audience];
    Broker::with_token(&world.shell, SHOP, world.shell.kubectl(&create)?.trim())
}

fn has_keda(world: &World) -> bool {
    let definition = ["get", "crd", "scaledobjects.keda.sh"];
    world.shell.kubectl(&definition).is_ok()
}

fn without_keda() -> Verdict {
    Verdict::Skipped("the cluster has no KEDA".to_owned())
}

fn in_test_namespace(text: &str) -> String {
    text.replace("shop", SHOP)
}

/// The block with this number among those of a language in the manual.
fn block(language: &str, number: usize) -> Result<String> {
    let rest = MANUAL.split(&format!("```{language}\n")).nth(number + 1);
    let text = rest.and_then(|rest| rest.split("```").next());
    Ok(in_test_namespace(text.context("the manual lacks a block")?))
}

fn run_line(world: &World, line: &str) -> Result<()> {
    let mut folders: Vec<PathBuf> = vec![world.driver.bin()];
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let mut command = Command::new("sh");
    command
        .env("PATH", env::join_paths(folders)?)
        .env("KUBECONFIG", world.shell.kubeconfig());
    shell::run(command.args(["-c", line])).map(drop)
}

fn replicas(world: &World, deployment: &str, field: &str) -> Result<u64> {
    let deployment = world.get(SHOP, &format!("deployment/{deployment}"))?;
    Ok(deployment
        .pointer(field)
        .and_then(Value::as_u64)
        .unwrap_or(0))
}

fn wait_replicas(world: &World, deployment: &str, field: &str, wanted: u64) -> Result<()> {
    let what = format!("{field} of {deployment} is {wanted}");
    wait::until_true(&what, SCALE_LIMIT, || {
        let found = replicas(world, deployment, field)?;
        let scaled = world.get(SHOP, &format!("scaledobject/{deployment}"))?;
        ensure!(found == wanted, "it is {found}: {}", scaled["status"]);
        Ok(true)
    })
}

/// When the API server got the first change of a Deployment's scale, from a place in its audit log.
fn scaled_at(world: &World, audit_bytes: u64) -> Result<Timestamp> {
    wait::until("the audit log has the scaling", SCALE_LIMIT, || {
        for line in world.audit_lines_from(audit_bytes)? {
            let entry: Value = serde_json::from_str(&line).unwrap_or_default();
            if entry["verb"] == "update" && entry["objectRef"]["subresource"] == "scale" {
                let time = entry["requestReceivedTimestamp"]
                    .as_str()
                    .unwrap_or_default();
                return Ok(Some(time.parse::<Timestamp>()?));
            }
        }
        Ok(None)
    })
}

/// Makes a CA for clients, and the Secret with a certificate of the workers' ServiceAccount.
fn add_certificate(world: &World) -> Result<()> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "keda");
    let id = format!("spiffe://cluster.local/ns/{SHOP}/sa/billing");
    params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    let certificate = params.signed_by(&key, &authority)?;
    let folder = tempfile::tempdir()?;
    for (name, pem) in [
        ("ca.crt", authority.pem()),
        ("tls.crt", certificate.pem()),
        ("tls.key", key.serialize_pem()),
    ] {
        fs::write(folder.path().join(name), pem)?;
    }
    let files = format!("--from-file={}", folder.path().display());
    let create = [
        "create", "secret", "generic", "keda-tls", "-n", SHOP, &files,
    ];
    world.shell.kubectl(&create).map(drop)
}
