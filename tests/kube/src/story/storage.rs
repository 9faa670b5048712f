//! Tests volumes with a real size: they grow under load, when they are full, and after an operator
//! was killed in the middle of the change. Unneeded volumes are deleted if the spec asks for it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use millrace_client::Settle;
use serde_json::Value;

use super::change::numbered;
use super::install::helm_install;
use super::replicas::{find_condition, status, wait_stable};
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::disk;
use crate::load::Load;
use crate::wait;
use crate::world::{CLUSTER, RELEASE, SECOND, SHOP, SYSTEM, World};

/// Time limit from a changed size to a larger file system. Two controllers and a kubelet are
/// involved, each with its own period.
const GROWTH_LIMIT: Duration = Duration::from_secs(120);
/// The longest allowed time without messages. Brokers continue to serve while their disks grow.
const GOES_ON_LIMIT: Duration = Duration::from_secs(20);
/// Time limit until a claim is deleted after its broker or cluster.
const GONE_LIMIT: Duration = Duration::from_secs(60);

/// The cases run in this order. Each continues with the disk sizes of the previous one.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "three brokers found a cluster on volumes with a size",
        need: Need::All,
        run: founded,
    },
    Case {
        name: "the disks grow under load, and no broker restarts",
        need: Need::None,
        run: grown,
    },
    Case {
        name: "a growth that was cut short after any write is brought to its end",
        need: Need::None,
        run: cut_short,
    },
    Case {
        name: "a full disk refuses publishes, lets settle, and grows without a restart",
        need: Need::None,
        run: full,
    },
    Case {
        name: "a broker that starts on a full disk gets a larger one",
        need: Need::None,
        run: started_full,
    },
    Case {
        name: "a disk that fills up grows by itself to its ceiling",
        need: Need::None,
        run: expanded,
    },
    Case {
        name: "a disk that may not grow is named, with what to do",
        need: Need::None,
        run: refused,
    },
    Case {
        name: "claims go with their broker and with their cluster where that is asked for",
        need: Need::None,
        run: discarded,
    },
];

/// The queue for the load, and another one that keeps its messages.
const QUEUES: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: load}
spec:
  delivery: {ackDeadline: 30s, maxDeliveries: 20, backoff: {initial: 1s, max: 2s}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: kept}
spec: {}
";

/// YAML of a cluster with this number of brokers and these disks.
fn cluster(replicas: u32, storage: &str) -> String {
    format!(
        "
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {{name: {CLUSTER}}}
spec:
  replicas: {replicas}
  resources: {{requests: {{cpu: 50m, memory: 64Mi}}}}
  config: {{shards: 4}}
  storage: {storage}
"
    )
}

fn founded(world: &mut World) -> Result<Verdict> {
    if !world.driver.add_volumes()? {
        let driver = world.driver.name();
        bail!("the {driver} driver has no volumes with a size of its own");
    }
    helm_install(world, RELEASE, SYSTEM, &[])?;
    let documents = [QUEUES, &cluster(3, "{size: 1Gi, storageClassName: sized}")];
    world.shell.apply(SHOP, &documents.join("---\n"))?;
    wait_stable(world, SHOP)?;
    for queue in ["load", "kept"] {
        let queue = format!("queue.millrace.dev/{queue}");
        world.wait_for(SHOP, &queue, "Ready", Duration::from_secs(30))?;
    }
    world.wait_for(SHOP, &object(), "StorageOK", Duration::from_secs(30))?;
    Ok(Verdict::Holds)
}

fn grown(world: &mut World) -> Result<Verdict> {
    let pods = pods(world, SHOP, 3)?;
    let load = Load::start(world, "growth", SHOP)?;
    let grew = set_storage(world, SHOP, r#"{"size": "2Gi"}"#)
        .and_then(|()| wait_sizes(world, SHOP, 3, "2Gi"))
        .and_then(|()| load.goes_on(world, GOES_ON_LIMIT));
    load.finish(world)?;
    grew?;
    ensure!(pods == self::pods(world, SHOP, 3)?, "a broker restarted");
    let smaller = set_storage(world, SHOP, r#"{"size": "1Gi"}"#);
    let told = smaller.map_or_else(|error| error.to_string(), |()| "it was taken".to_owned());
    ensure!(told.contains("disks can grow, not shrink"), "{told}");
    Ok(Verdict::Holds)
}

/// Simulates an operator that was killed after its first write, or before its last one.
fn cut_short(world: &mut World) -> Result<Verdict> {
    let pods = pods(world, SHOP, 3)?;
    for (size, claims, has_set) in [("2200Mi", 1, true), ("2400Mi", 3, false)] {
        operators(world, 0)?;
        set_storage(world, SHOP, &format!(r#"{{"size": "{size}"}}"#))?;
        for ordinal in 0..claims {
            let claim = format!("pvc/{}", disk::claim(ordinal));
            let more =
                format!(r#"{{"spec":{{"resources":{{"requests":{{"storage":"{size}"}}}}}}}}"#);
            let patch = ["patch", "-n", SHOP, &claim, "--type=merge", "-p", &more];
            world.shell.kubectl(&patch)?;
        }
        if !has_set {
            let set = format!("statefulset/{CLUSTER}");
            let delete = ["delete", "-n", SHOP, &set, "--cascade=orphan"];
            world.shell.kubectl(&delete)?;
        }
        operators(world, 1)?;
        wait_sizes(world, SHOP, 3, size)?;
        wait_stable(world, SHOP)?;
    }
    ensure!(pods == self::pods(world, SHOP, 3)?, "a broker restarted");
    Ok(Verdict::Holds)
}

fn full(world: &mut World) -> Result<Verdict> {
    let pods = pods(world, SHOP, 3)?;
    let address = format!("queue/{SHOP}/kept");
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&address, &numbered("before", 100))?;

    disk::fill(world, SHOP, 1)?;
    let refused = wait::until("a refusal", Duration::from_secs(30), || {
        Ok(broker.try_publish(&address, "full").err())
    })?;
    ensure!(refused.reason == "DISK_FULL", "{refused}");
    wait_storage(world, SHOP, "DiskFull", "pod main-1")?;
    let mut taken = Vec::new();
    broker.take(&address, |_, _| Settle::Accept, |text, _| taken.push(text))?;
    let before = taken.iter().filter(|text| text.starts_with("before"));
    ensure!(before.count() >= 100, "not all is settled: {taken:?}");

    set_storage(world, SHOP, r#"{"size": "3Gi"}"#)?;
    wait_sizes(world, SHOP, 3, "3Gi")?;
    wait::until_true("publishes are taken again", Duration::from_secs(60), || {
        broker.publish(&address, &numbered("after", 1))?;
        Ok(true)
    })?;
    world.wait_for(SHOP, &object(), "StorageOK", Duration::from_secs(60))?;
    ensure!(pods == self::pods(world, SHOP, 3)?, "a broker restarted");
    Ok(Verdict::Holds)
}

fn started_full(world: &mut World) -> Result<Verdict> {
    disk::fill(world, SHOP, 2)?;
    let pod = format!("pod/{CLUSTER}-2");
    let delete = ["delete", "-n", SHOP, &pod, "--grace-period=0", "--force"];
    world.shell.kubectl(&delete)?;
    set_storage(world, SHOP, r#"{"size": "4Gi"}"#)?;
    wait_sizes(world, SHOP, 3, "4Gi")?;
    wait_stable(world, SHOP)?;
    let broker = Broker::connect(&world.shell, SHOP)?;
    broker.publish(&format!("queue/{SHOP}/kept"), &numbered("again", 20))?;
    Ok(Verdict::Holds)
}

fn expanded(world: &mut World) -> Result<Verdict> {
    let rule = "autoExpand: {max: 3Gi, stepPercent: 100}";
    let storage = format!("{{size: 1Gi, storageClassName: sized, {rule}}}");
    world.shell.apply(SECOND, &cluster(1, &storage))?;
    wait_stable(world, SECOND)?;
    for size in ["2Gi", "3Gi"] {
        disk::fill(world, SECOND, 0)?;
        wait_sizes(world, SECOND, 1, size)?;
        world.wait_for(SECOND, &object(), "StorageOK", Duration::from_secs(60))?;
    }
    disk::fill(world, SECOND, 0)?;
    wait_storage(world, SECOND, "DiskFull", "autoExpand.max")?;
    let spec = &world.get(SECOND, &object())?["spec"]["storage"]["size"];
    ensure!(spec == "1Gi", "the operator wrote a spec: {spec}");
    remove(world, 1)?;
    Ok(Verdict::Holds)
}

fn refused(world: &mut World) -> Result<Verdict> {
    let storage = "{size: 1Gi, storageClassName: fixed}";
    world.shell.apply(SECOND, &cluster(1, storage))?;
    wait_stable(world, SECOND)?;
    set_storage(world, SECOND, r#"{"size": "2Gi"}"#)?;
    wait_storage(world, SECOND, "GrowthRefused", "allowVolumeExpansion")?;
    // This problem must not delay other changes.
    world.wait_for(
        SECOND,
        &object(),
        "Progressing=False",
        Duration::from_secs(60),
    )?;
    remove(world, 1)?;

    let quota = "--hard=requests.storage=1500Mi";
    let quota = ["create", "quota", "disks", "-n", SECOND, quota];
    world.shell.kubectl(&quota)?;
    let storage = "{size: 1Gi, storageClassName: sized}";
    world.shell.apply(SECOND, &cluster(1, storage))?;
    wait_stable(world, SECOND)?;
    set_storage(world, SECOND, r#"{"size": "2Gi"}"#)?;
    wait_storage(world, SECOND, "QuotaExceeded", "data-main-0")?;
    let delete = ["delete", "quota", "disks", "-n", SECOND];
    world.shell.kubectl(&delete)?;
    // A changed size is requested at once. An unchanged one would only be tried again after some
    // minutes.
    set_storage(world, SECOND, r#"{"size": "3Gi"}"#)?;
    wait_sizes(world, SECOND, 1, "3Gi")?;
    remove(world, 1)?;
    Ok(Verdict::Holds)
}

fn discarded(world: &mut World) -> Result<Verdict> {
    let retention = "retention: {whenDeleted: Delete, whenScaled: Delete}";
    let storage = format!("{{size: 1Gi, storageClassName: sized, {retention}}}");
    world.shell.apply(SECOND, &cluster(2, &storage))?;
    wait_stable(world, SECOND)?;
    let scale = ["scale", "-n", SECOND, &object(), "--replicas=1"];
    world.shell.kubectl(&scale)?;
    wait_gone(world, SECOND, 1)?;
    wait_stable(world, SECOND)?;
    ensure!(disk::sizes(world, SECOND, 0).is_ok(), "the data is gone");

    // An operator that was absent when the cluster was deleted must do the same later.
    let claim = format!("pvc/{}", disk::claim(0));
    wait::until_true("the claim says with whom it goes", GONE_LIMIT, || {
        let annotations = &world.get(SECOND, &claim)?["metadata"]["annotations"];
        Ok(annotations["millrace.dev/delete-with"].is_string())
    })?;
    operators(world, 0)?;
    world.shell.kubectl(&["delete", "-n", SECOND, &object()])?;
    operators(world, 1)?;
    wait_gone(world, SECOND, 0)?;
    for ordinal in 0..3 {
        ensure!(
            disk::sizes(world, SHOP, ordinal).is_ok(),
            "others' data is gone"
        );
    }
    Ok(Verdict::Holds)
}

/// Sets the number of operators. With 0, waits until all of them have ended.
fn operators(world: &World, number: usize) -> Result<()> {
    let replicas = format!("--replicas={number}");
    let scale = ["scale", "-n", SYSTEM, "deployment", "--all", &replicas];
    world.shell.kubectl(&scale)?;
    wait::until_true("the operators are as many", GONE_LIMIT, || {
        let pods = world.shell.json(&["get", "pods", "-n", SYSTEM])?;
        Ok(pods["items"].as_array().map_or(0, Vec::len) == number)
    })
}

fn object() -> String {
    format!("brokercluster/{CLUSTER}")
}

/// Changes the disks in the spec of a cluster.
fn set_storage(world: &World, namespace: &str, storage: &str) -> Result<()> {
    let patch = format!(r#"{{"spec": {{"storage": {storage}}}}}"#);
    let patch = [
        "patch",
        "-n",
        namespace,
        &object(),
        "--type=merge",
        "-p",
        &patch,
    ];
    world.shell.kubectl(&patch).map(drop)
}

/// Uid of each broker pod, and the number of its restarts.
fn pods(world: &World, namespace: &str, brokers: u32) -> Result<Vec<(Value, Value)>> {
    let pod = |ordinal: u32| {
        let pod = world.get(namespace, &format!("pod/{CLUSTER}-{ordinal}"))?;
        let restarts = &pod["status"]["containerStatuses"][0]["restartCount"];
        Ok((pod["metadata"]["uid"].clone(), restarts.clone()))
    };
    (0..brokers).map(pod).collect()
}

/// Waits until every disk has this size, and new disks are created with it.
fn wait_sizes(world: &World, namespace: &str, brokers: u32, size: &str) -> Result<()> {
    wait::until_true("the disks are larger", GROWTH_LIMIT, || {
        for ordinal in 0..brokers {
            let sizes = disk::sizes(world, namespace, ordinal)?;
            ensure!(
                sizes.0 == size && sizes.1 == size,
                "disk {ordinal}: {sizes:?}"
            );
        }
        let set = world.get(namespace, &format!("statefulset/{CLUSTER}"))?;
        let template = &set["spec"]["volumeClaimTemplates"][0]["spec"];
        let first = &template["resources"]["requests"]["storage"];
        ensure!(first == size, "the StatefulSet says {first}");
        Ok(true)
    })
}

/// Waits until status reports this problem of the disks, with a message that contains `words`.
fn wait_storage(world: &World, namespace: &str, reason: &str, words: &str) -> Result<()> {
    wait::until_true("a condition of the disks", GROWTH_LIMIT, || {
        let found = find_condition(&status(world, namespace)?, "StorageOK")?;
        let message = found["message"].as_str().unwrap_or_default();
        ensure!(
            found["reason"] == reason && found["status"] == "False" && message.contains(words),
            "{found}"
        );
        Ok(true)
    })
}

fn wait_gone(world: &World, namespace: &str, ordinal: u32) -> Result<()> {
    let claim = disk::claim(ordinal);
    wait::until_true("the claim is gone", GONE_LIMIT, || {
        let get = ["get", "pvc", "-n", namespace, &claim, "--ignore-not-found"];
        let found = world.shell.kubectl(&get)?;
        ensure!(found.trim().is_empty(), "{found}");
        Ok(true)
    })
}

/// Deletes a cluster and its disks, which would be kept otherwise.
fn remove(world: &World, brokers: u32) -> Result<()> {
    world.shell.kubectl(&["delete", "-n", SECOND, &object()])?;
    for ordinal in 0..brokers {
        let claim = disk::claim(ordinal);
        ensure!(
            disk::sizes(world, SECOND, ordinal).is_ok(),
            "{claim} is gone"
        );
        let delete = ["delete", "pvc", "-n", SECOND, &claim, "--timeout=60s"];
        world.shell.kubectl(&delete)?;
    }
    Ok(())
}
