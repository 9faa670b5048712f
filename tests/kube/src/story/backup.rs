//! Backs three brokers up to MinIO, deletes their namespace, and restores them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::Settle;
use serde_json::{Value, json};

use super::change::numbered;
use super::install::{helm_install, helm_upgrade};
use super::plugin::millrace;
use super::replicas::{find_condition, status, wait_stable};
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::driver::Act;
use crate::world::{CLUSTER, RELEASE, SHOP, SYSTEM, World};
use crate::{minio, shell, wait};

/// The cases run in this order, on the same bucket.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "the operator founds a cluster while the definition of BrokerBackup is missing",
        need: Need::All,
        run: founded,
    },
    Case {
        name: "a missing Secret and a wrong key are named in status, and the right key is noticed",
        need: Need::All,
        run: wrong_secret,
    },
    Case {
        name: "only those who may read the Secrets can declare a backup",
        need: Need::None,
        run: authors,
    },
    Case {
        name: "a restore that is added to a running cluster changes nothing, and says so",
        need: Need::None,
        run: ignored,
    },
    Case {
        name: "backups are taken on schedule and on request, and a deleted series is forgotten",
        need: Need::All,
        run: scheduled,
    },
    Case {
        name: "a deleted namespace is restored and held, once its Secret is right",
        need: Need::All,
        run: restored,
    },
    Case {
        name: "the Queues come last, and have all messages when the hold ends",
        need: Need::None,
        run: resumed,
    },
    Case {
        name: "brokers need neither the Secret nor spec.restore afterwards",
        need: Need::None,
        run: afterwards,
    },
];

/// Messages that are published before each of three backups.
const MESSAGES: usize = 50;
/// Time limit for a backup, a time of the schedule, and a start of three brokers.
const STEP_LIMIT: Duration = Duration::from_secs(240);
const BACKUP: &str = "brokerbackup/often";
const MAIN: &str = "brokercluster/main";
const WRONG_KEY: &str = "key-of-nobody";

/// With `Delete`, a restored queue would be lost if the operator took it for a deleted one.
const QUEUE: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: kept}
spec: {deletionPolicy: Delete}
";

fn apply_cluster(world: &World, mut spec: Value) -> Result<()> {
    spec["replicas"] = json!(3);
    spec["resources"] = json!({ "requests": { "cpu": "50m", "memory": "64Mi" } });
    spec["storage"] = json!({ "size": "1Gi" });
    let cluster = resource("BrokerCluster", CLUSTER, &spec);
    world.shell.apply(SHOP, &cluster).map(drop)
}

fn backup(name: &str) -> String {
    let spec = json!({
        "cluster": { "name": CLUSTER }, "to": minio::bucket(),
        "schedule": "* * * * *", "keep": { "last": 2 },
    });
    resource("BrokerBackup", name, &spec)
}

fn resource(kind: &str, name: &str, spec: &Value) -> String {
    let (version, metadata) = ("millrace.dev/v1alpha1", json!({ "name": name }));
    json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec }).to_string()
}

fn founded(world: &mut World) -> Result<Verdict> {
    helm_install(world, RELEASE, SYSTEM, &[])?;
    kubectl(world, "delete crd brokerbackups.millrace.dev")?;
    let operator = ["delete", "pods", "--all", "-n", SYSTEM];
    world.shell.kubectl(&operator)?;
    // The restored cluster names no number of shards, and keeps these.
    apply_cluster(world, json!({ "config": { "shards": 2 } }))?;
    world.shell.apply(SHOP, QUEUE)?;
    minio::start(world)?;
    wait_stable(world, SHOP)?;
    world.wait_for(SHOP, "queue.millrace.dev/kept", "Ready", STEP_LIMIT)?;
    helm_upgrade(world, RELEASE, SYSTEM, &[])?;
    kubectl(world, "wait --for=condition=Established crd --all")?;
    Ok(Verdict::Holds)
}

fn wrong_secret(world: &mut World) -> Result<Verdict> {
    publish(world, "first")?;
    world.shell.apply(SHOP, &backup("often"))?;
    wait_reason(world, BACKUP, "Ready", "SecretUnusable")?;
    minio::give_key(world, SHOP, WRONG_KEY)?;
    wait_reason(world, BACKUP, "Ready", "BucketUnusable")?;
    minio::give_key(world, SHOP, minio::SECRET_KEY)?;
    wait_reason(world, BACKUP, "Ready", "BackedUp")?;
    println!("{}", kubectl(world, "get brokerbackups")?.trim_end());
    tells_no_key(world)
}

fn authors(world: &mut World) -> Result<Verdict> {
    let grant = |name: &str, what: &str| {
        kubectl(world, &format!("create role {name} {what}"))?;
        let binding = format!("create rolebinding {name} --role={name} --user=author");
        kubectl(world, &binding)
    };
    let answer_has = |text: &str| {
        wait::until_true(text, STEP_LIMIT, || {
            let create = [
                "create",
                "-n",
                SHOP,
                "--as=author",
                "--dry-run=server",
                "-f-",
            ];
            let answer = world.shell.kubectl_with(&create, &backup("own"));
            let answer = answer.unwrap_or_else(|error| format!("{error:#}"));
            ensure!(answer.contains(text), "{answer}");
            Ok(true)
        })
    };
    let secret = "--verb=get --resource=secrets --resource-name";
    grant("backups", "--verb=create --resource=brokerbackups")?;
    answer_has("get the Secret main-control")?;
    grant("control", &format!("{secret}=main-control"))?;
    answer_has("get the Secret in spec.to.secretName")?;
    grant("bucket", &format!("{secret}=s3"))?;
    answer_has("created (server dry run)")?;
    Ok(Verdict::Holds)
}

fn ignored(world: &mut World) -> Result<Verdict> {
    let before = (pods(world)?, template(world)?);
    let restore = json!({ "from": minio::bucket(), "hold": true });
    patch(world, MAIN, &json!({ "restore": restore }))?;
    wait_reason(world, MAIN, "Warning", "RestoreIgnored")?;
    wait_stable(world, SHOP)?;
    ensure!((pods(world)?, template(world)?) == before, "pods changed");
    Ok(Verdict::Holds)
}

fn scheduled(world: &mut World) -> Result<Verdict> {
    publish(world, "second")?;
    let latest = || anyhow::Ok(world.get(SHOP, BACKUP)?["status"]["lastSuccess"]["backup"].clone());
    let before = latest()?;
    wait::until_true("the schedule takes a backup", STEP_LIMIT, || {
        Ok(latest()? != before)
    })?;

    patch(world, BACKUP, &json!({ "suspend": true }))?;
    wait_reason(world, BACKUP, "Ready", "Suspended")?;
    publish(world, "third")?;
    let name = plugin(world, "backup now")?;
    ensure!(latest()? == name.trim(), "{name} is not the latest backup");
    publish(world, "lost")?;

    let has_series = || Ok(plugin(world, "backup status")?.contains(BACKUP));
    wait::until_true("the brokers show the series", STEP_LIMIT, has_series)?;
    kubectl(world, &format!("delete {BACKUP}"))?;
    wait::until_true("the brokers forget the series", STEP_LIMIT, || {
        Ok(!has_series()?)
    })?;
    Ok(Verdict::Holds)
}

fn restored(world: &mut World) -> Result<Verdict> {
    let old = status(world, SHOP)?["clusterID"].clone();
    kubectl(world, &format!("delete namespace {SHOP} --timeout=240s"))?;
    kubectl(world, &format!("create namespace {SHOP}"))?;
    let restricted = "pod-security.kubernetes.io/enforce=restricted";
    kubectl(world, &format!("label namespace {SHOP} {restricted}"))?;

    let restore = json!({ "from": minio::bucket(), "hold": true });
    apply_cluster(world, json!({ "restore": restore }))?;
    world.shell.apply(SHOP, &backup("often"))?;
    wait_reason(world, MAIN, "Ready", "SecretUnusable")?;
    minio::give_key(world, SHOP, WRONG_KEY)?;
    wait_reason(world, MAIN, "Ready", "RestoreFailed")?;
    wait_reason(world, BACKUP, "Ready", "Restoring")?;
    tells_no_key(world)?;
    minio::give_key(world, SHOP, minio::SECRET_KEY)?;
    wait_reason(world, MAIN, "Ready", "Held")?;
    wait_stable(world, SHOP)?;
    wait_reason(world, BACKUP, "Ready", "Held")?;

    let status = status(world, SHOP)?;
    println!("{}", status["restore"]);
    let name = status["restore"]["backup"].as_str().context("no backup")?;
    let of = name.split('/').next();
    ensure!(of == old.as_str() && status["clusterID"] != old, "{status}");
    // The operator took the restore out of the template, and has restarted no pod for that.
    ensure!(!template(world)?.contains("AWS_"), "the template has keys");
    let pod = kubectl(world, "get pod main-0 -o json")?;
    ensure!(pod.contains("AWS_"), "the pod that restored was replaced");
    Ok(Verdict::Holds)
}

fn resumed(world: &mut World) -> Result<Verdict> {
    world.shell.apply(SHOP, QUEUE)?;
    world.wait_for(SHOP, "queue.millrace.dev/kept", "Ready", STEP_LIMIT)?;
    expect(world, &[])?;
    patch(world, MAIN, &json!({ "restore": { "hold": false } }))?;
    wait_reason(world, MAIN, "Ready", "Ready")?;
    expect(world, &["first", "second", "third"])?;
    wait_reason(world, BACKUP, "Ready", "BackedUp")?;
    Ok(Verdict::Holds)
}

fn afterwards(world: &mut World) -> Result<Verdict> {
    let before = pods(world)?;
    kubectl(world, &format!("delete secret/s3 {BACKUP}"))?;
    patch(world, MAIN, &json!({ "restore": null }))?;
    wait_stable(world, SHOP)?;
    ensure!(pods(world)? == before, "pods were replaced");

    // One broker starts again in the pod that has restored, and another one in a new pod.
    let id = status(world, SHOP)?["clusterID"].clone();
    let broker = format!("{}/{CLUSTER}-0", id.as_str().context("no id")?);
    if world.driver.can(Act::KillBroker) {
        world.driver.act(Act::KillBroker, &broker)?;
        wait::until_true("the broker serves again", STEP_LIMIT, || {
            let pod = world.get(SHOP, "pod/main-0")?;
            let container = &pod["status"]["containerStatuses"][0];
            Ok(container["restartCount"] != 0 && container["ready"] == true)
        })?;
    }
    kubectl(world, "delete pod main-1")?;
    wait_stable(world, SHOP)?;
    publish(world, "new")?;
    expect(world, &["new"])
}

/// Runs kubectl in the cluster's namespace, with arguments that are separated by spaces.
pub(super) fn kubectl(world: &World, arguments: &str) -> Result<String> {
    let arguments: Vec<&str> = arguments.split(' ').chain(["-n", SHOP]).collect();
    world.shell.kubectl(&arguments)
}

pub(super) fn plugin(world: &World, arguments: &str) -> Result<String> {
    shell::run(&mut millrace(world, arguments.split(' '))?)
}

fn patch(world: &World, object: &str, spec: &Value) -> Result<()> {
    let patch = json!({ "spec": spec });
    kubectl(world, &format!("patch {object} --type=merge -p {patch}")).map(drop)
}

/// The uids of the broker pods.
pub(super) fn pods(world: &World) -> Result<String> {
    kubectl(world, "get pods -o jsonpath={.items[*].metadata.uid}")
}

fn template(world: &World) -> Result<String> {
    kubectl(world, "get statefulset main -o jsonpath={.spec.template}")
}

/// Waits until a condition has this reason, and prints its message.
pub(super) fn wait_reason(world: &World, object: &str, type_: &str, reason: &str) -> Result<()> {
    let message = wait::until(&format!("{object} says {reason}"), STEP_LIMIT, || {
        let condition = find_condition(&world.get(SHOP, object)?["status"], type_)?;
        ensure!(condition["reason"] == reason, "{condition}");
        Ok(Some(condition["message"].clone()))
    })?;
    println!("{object}: {reason}: {message}");
    Ok(())
}

/// Looks for the secret keys in all that is shown to people.
fn tells_no_key(world: &World) -> Result<Verdict> {
    let logs = "logs -lapp.kubernetes.io/name=millrace --tail=-1";
    let of_operator: Vec<&str> = logs.split(' ').chain(["-n", SYSTEM]).collect();
    for text in [
        kubectl(world, "get millrace,events,configmaps,pods -o json")?,
        kubectl(world, logs)?,
        world.shell.kubectl(&of_operator)?,
    ] {
        ensure!(!text.is_empty(), "a log is empty");
        let has_key = |line: &&str| line.contains(WRONG_KEY) || line.contains(minio::SECRET_KEY);
        if let Some(line) = text.lines().find(has_key) {
            bail!("a key is shown: {line}");
        }
    }
    Ok(Verdict::Holds)
}

fn publish(world: &World, text: &str) -> Result<()> {
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&format!("queue/{SHOP}/kept"), &numbered(text, MESSAGES))
}

/// Takes everything from the queue, and compares it with the messages that have these texts.
fn expect(world: &World, texts: &[&str]) -> Result<Verdict> {
    let broker = Broker::connect(&world.shell, SHOP)?;
    let mut found = BTreeSet::new();
    let queue = format!("queue/{SHOP}/kept");
    broker.take(
        &queue,
        |_, _| Settle::Accept,
        |text, _| _ = found.insert(text),
    )?;
    let expected = texts.iter().flat_map(|text| numbered(text, MESSAGES));
    let expected: BTreeSet<String> = expected.collect();
    let differences: Vec<&String> = expected.symmetric_difference(&found).collect();
    ensure!(
        differences.is_empty(),
        "missing or surplus: {differences:?}"
    );
    Ok(Verdict::Holds)
}
