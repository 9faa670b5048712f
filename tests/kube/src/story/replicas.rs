//! Tests a cluster of three brokers, one of which is disturbed under load.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_cluster_tests::patterns;
use serde_json::Value;

use super::change::numbered;
use crate::broker::Broker;
use crate::case::{Case, Need, Verdict};
use crate::driver::Act;
use crate::load::Load;
use crate::wait;
use crate::world::{CLUSTER, RELEASE, SHOP, SYSTEM, World};

/// Time limit until the cluster is stable: three disks, three starts, the founding, and all
/// replicas.
pub(super) const STABLE_LIMIT: Duration = Duration::from_secs(180);
/// Time limit until the API server notices a silent node, which takes 20 to 50 s.
const NOTICE_LIMIT: Duration = Duration::from_secs(120);
/// Time limit until a node is back: its kubelet and pods have to start, and the broker has to catch
/// up.
const RETURN_LIMIT: Duration = Duration::from_secs(240);
/// Time limit until the operator has noticed a free node, and has moved a disk there.
const SPREAD_LIMIT: Duration = Duration::from_secs(360);
/// The longest allowed time without messages while a majority of the brokers runs.
pub(super) const GOES_ON_LIMIT: Duration = Duration::from_secs(45);

/// Three brokers, beginning with the Helm installation.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "helm installs the operator on the node that nothing is done to",
        need: Need::All,
        run: installed,
    },
    Case {
        name: "three brokers found a cluster, each on a node of its own",
        need: Need::All,
        run: founded,
    },
    Case {
        name: "a node that loses power under load takes no message with it",
        need: Need::None,
        run: node_stopped,
    },
    Case {
        name: "a node unplugged under load takes no message with it",
        need: Need::None,
        run: node_cut,
    },
    Case {
        name: "order by key, delays and redrive hold through one port while pods are deleted",
        need: Need::None,
        run: patterns_hold,
    },
];

/// A single broker that gets two more, with all data of the previous cases.
pub(super) const GROWTH: &[Case] = &[
    Case {
        name: "one broker becomes three under load",
        need: Need::None,
        run: grown,
    },
    Case {
        name: "the broker that was alone may go under load",
        need: Need::None,
        run: first_deleted,
    },
];

/// The queue for the load.
const LOAD: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: load}
spec:
  delivery: {ackDeadline: 30s, maxDeliveries: 20, backoff: {initial: 1s, max: 2s}}
";

/// The operator runs on a node that no test takes away, because it has to report the failures.
pub(super) fn installed(world: &mut World) -> Result<Verdict> {
    let home = home(world)?;
    let pinned = format!("nodeSelector.kubernetes\\.io/hostname={home}");
    world.home = Some(home);
    super::install::helm_install(world, RELEASE, SYSTEM, &["--set", &pinned])?;
    Ok(Verdict::Holds)
}

pub(super) fn founded(world: &mut World) -> Result<Verdict> {
    let three = super::declare::BROKERS.replace("spec:\n", "spec:\n  replicas: 3\n");
    let documents = [LOAD, super::declare::KEPT, &three].join("---\n");
    world.shell.apply(SHOP, &documents)?;
    wait_stable(world, SHOP)?;
    for queue in ["load", "kept"] {
        let queue = format!("queue.millrace.dev/{queue}");
        world.wait_for(SHOP, &queue, "Ready", Duration::from_secs(30))?;
    }
    let status = status(world, SHOP)?;
    let founders = status["founding"]["founders"].as_array();
    ensure!(
        founders.is_some_and(|founders| founders.len() == 3) && status["founding"]["done"] == true,
        "founding: {}",
        status["founding"]
    );
    let mut told = BTreeSet::new();
    for ordinal in 0..3 {
        let claim = world.get(
            SHOP,
            &format!("persistentvolumeclaim/data-{CLUSTER}-{ordinal}"),
        )?;
        let annotations = &claim["metadata"]["annotations"];
        let id = &annotations["millrace.dev/cluster-id"];
        ensure!(*id == status["clusterID"], "claim {ordinal}: {annotations}");
        told.insert(annotations["millrace.dev/node-id"].to_string());
    }
    ensure!(told.len() == 3, "nodes on the claims: {told:?}");
    let nodes = world.shell.json(&["get", "nodes"])?;
    let nodes = nodes["items"].as_array().map_or(0, Vec::len);
    let used: BTreeSet<String> = (0..3).map(|n| node_of(world, n)).collect::<Result<_>>()?;
    ensure!(used.len() == nodes.min(3), "the pods are on {used:?}");
    Ok(Verdict::Holds)
}

fn grown(world: &mut World) -> Result<Verdict> {
    world.shell.apply(SHOP, LOAD)?;
    let queue = "queue.millrace.dev/load";
    world.wait_for(SHOP, queue, "Ready", Duration::from_secs(30))?;
    let broker = Broker::connect(&world.shell, SHOP)?;
    let kept = format!("queue/{SHOP}/kept");
    broker.publish(&kept, &numbered("before the growth", 20))?;
    drop(broker);
    let load = Load::start(world, "growth", SHOP)?;
    let object = format!("brokercluster/{CLUSTER}");
    world
        .shell
        .kubectl(&["scale", "-n", SHOP, &object, "--replicas=3"])?;
    let grew = wait_votes(world, 3).and_then(|()| wait_spread(world, SHOP));
    let went_on = load.goes_on(world, GOES_ON_LIMIT);
    load.finish(world)?;
    grew?;
    went_on?;
    super::change::take_numbered(world, "before the growth", 20)?;
    Ok(Verdict::Holds)
}

pub(super) fn replicated(world: &mut World) -> Result<Verdict> {
    const HOME: &str = "millrace-test-copies";
    let resize = |world: &World, count: u32| {
        let cluster = serde_json::json!({
            "apiVersion": "millrace.dev/v1alpha1", "kind": "BrokerCluster",
            "metadata": { "name": CLUSTER },
            "spec": {
                "replicas": count, "config": { "replication": count, "shards": 4 },
                // Kubernetes waits half the grace period before it finishes deleting a namespace.
                "shutdown": { "drainTimeout": "10s" },
            },
        });
        world.shell.apply(HOME, &cluster.to_string())?;
        wait_stable(world, HOME)?;
        wait_spread(world, HOME)
    };
    let story = |world: &mut World| {
        world.shell.apply(HOME, LOAD)?;
        resize(world, 1)?;
        world.wait_for(HOME, "queue.millrace.dev/load", "Ready", STABLE_LIMIT)?;
        let load = Load::start(world, "copies", HOME)?;
        let grown = resize(world, 3).and_then(|()| status(world, HOME));
        load.finish(world)?;
        let nodes = &grown?["nodes"];
        ensure!((0..3).all(|at| nodes[at]["votes"] == 5), "{nodes}");
        Ok(Verdict::Holds)
    };
    world.shell.kubectl(&["create", "namespace", HOME])?;
    let verdict = story(world);
    super::remove::delete_namespace(world, HOME)?;
    verdict
}

pub(super) fn pods_deleted(world: &mut World) -> Result<Verdict> {
    delete(world, 0..3)
}

fn first_deleted(world: &mut World) -> Result<Verdict> {
    delete(world, 0..1)
}

/// Deletes pods one after the other. Waits each time until the cluster is stable again.
fn delete(world: &mut World, ordinals: Range<u32>) -> Result<Verdict> {
    let load = Load::start(world, "pods", SHOP)?;
    let mut result = Ok(());
    for ordinal in ordinals {
        let pod = format!("pod/{CLUSTER}-{ordinal}");
        let delete = ["delete", "-n", SHOP, &pod, "--grace-period=0", "--force"];
        result = world
            .shell
            .kubectl(&delete)
            .map(drop)
            .and_then(|()| load.goes_on(world, GOES_ON_LIMIT))
            .and_then(|()| wait_stable(world, SHOP))
            .with_context(|| format!("pod {ordinal}"));
        if result.is_err() {
            break;
        }
    }
    load.finish(world)?;
    result.map(|()| Verdict::Holds)
}

fn node_stopped(world: &mut World) -> Result<Verdict> {
    without_a_node(world, "power", Act::StopNode, Act::StartNode, "Ready")
}

fn node_cut(world: &mut World) -> Result<Verdict> {
    without_a_node(world, "cut", Act::CutNode, Act::HealNode, "Ready")
}

/// Takes a node away under load, checks that the cluster serves and reports the missing broker, and
/// brings the node back.
fn without_a_node(
    world: &mut World,
    name: &'static str,
    take: Act,
    give: Act,
    condition: &str,
) -> Result<Verdict> {
    if !world.driver.can(take) {
        let driver = world.driver.name();
        return Ok(Verdict::Skipped(format!(
            "the {driver} driver cannot do {take:?}"
        )));
    }
    let Some(node) = victim(world)? else {
        return Ok(Verdict::Skipped(
            "no broker is on a node without clients and DNS".to_owned(),
        ));
    };
    let load = Load::start(world, name, SHOP)?;
    world.driver.act(take, &node)?;
    println!("{name}: {take:?} {node}");
    // Do this even after a failure, because the other cases need the node.
    let went_on = load.goes_on(world, GOES_ON_LIMIT);
    let noticed = wait::until_true("a degraded cluster that serves", NOTICE_LIMIT, || {
        let ready = find_condition(&status(world, SHOP)?, condition)?;
        ensure!(ready["status"] == "True", "{ready}");
        Ok(ready["reason"] == "Degraded")
    });
    let still = load.goes_on(world, GOES_ON_LIMIT);
    world.driver.act(give, &node)?;
    let whole = wait::until_true("the cluster is whole again", RETURN_LIMIT, || {
        let stable = find_condition(&status(world, SHOP)?, "Stable")?;
        Ok(stable["status"] == "True")
    });
    load.finish(world)?;
    went_on.context("right after the loss")?;
    noticed?;
    still.context("while the node is missing")?;
    whole?;
    Ok(Verdict::Holds)
}

fn patterns_hold(world: &mut World) -> Result<Verdict> {
    world.shell.apply(SHOP, patterns::TOPOLOGY)?;
    for queue in ["ordered", "later"] {
        let queue = format!("queue.millrace.dev/{queue}");
        world.wait_for(SHOP, &queue, "Ready", Duration::from_secs(30))?;
    }
    // Connect through a pod that stays, while each of the others is deleted.
    let broker = Broker::through(&world.shell, SHOP, &format!("pod/{CLUSTER}-2"))?;
    let verdict = broker.under_patterns(SHOP, 2, |ordinal| {
        let pod = format!("pod/{CLUSTER}-{ordinal}");
        let delete = ["delete", "-n", SHOP, &pod, "--grace-period=0", "--force"];
        world.shell.kubectl(&delete)?;
        wait_stable(world, SHOP)
    })?;
    println!("{}\n{}", verdict.details(), verdict.line());
    let checked = [verdict.ordered, verdict.delayed, verdict.redriven];
    ensure!(verdict.is_good() && !checked.contains(&0), "{verdict:?}");
    Ok(Verdict::Holds)
}

/// The node for clients, operator and DNS, which no test disturbs.
fn home(world: &World) -> Result<String> {
    let dns = ["get", "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns"];
    let dns = world.shell.json(&dns)?;
    if let Some(node) = dns["items"][0]["spec"]["nodeName"].as_str() {
        return Ok(node.to_owned());
    }
    let nodes = world.shell.json(&["get", "nodes"])?;
    let first = nodes["items"][0]["metadata"]["name"].as_str();
    Ok(first.context("no node")?.to_owned())
}

/// Chooses the node to disturb: it has a broker, but nothing else that the test needs. If there are
/// several, the one whose broker leads the most shards is chosen.
fn victim(world: &World) -> Result<Option<String>> {
    let status = status(world, SHOP)?;
    let mut nodes: Vec<(i64, String)> = Vec::new();
    for ordinal in 0..3 {
        let node = node_of(world, ordinal)?;
        if Some(&node) != world.home.as_ref() {
            let leads = status["nodes"][ordinal]["leads"].as_i64();
            nodes.push((leads.unwrap_or_default(), node));
        }
    }
    nodes.sort();
    Ok(nodes.pop().map(|(_, node)| node))
}

fn node_of(world: &World, ordinal: usize) -> Result<String> {
    let pod = world.get(SHOP, &format!("pod/{CLUSTER}-{ordinal}"))?;
    let node = pod["spec"]["nodeName"].as_str();
    Ok(node.context("a broker is on no node")?.to_owned())
}

/// The status of the cluster in a namespace.
pub(super) fn status(world: &World, namespace: &str) -> Result<Value> {
    let cluster = world.get(namespace, &format!("brokercluster/{CLUSTER}"))?;
    Ok(cluster["status"].clone())
}

/// A condition in a status.
pub(super) fn find_condition(status: &Value, type_: &str) -> Result<Value> {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let found = conditions.find(|condition| condition["type"] == type_);
    match found {
        Some(condition) => Ok(condition.clone()),
        None => bail!("no condition {type_} in {status}"),
    }
}

pub(super) fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["metadata"]["deletionTimestamp"].is_null()
        && conditions.any(|one| one["type"] == "Ready" && one["status"] == "True")
}

/// Waits until every broker serves and every shard has all its replicas, for the current spec.
pub(super) fn wait_stable(world: &World, namespace: &str) -> Result<()> {
    wait::until_true("the cluster is stable", STABLE_LIMIT, || {
        let cluster = world.get(namespace, &format!("brokercluster/{CLUSTER}"))?;
        let status = &cluster["status"];
        let stable = find_condition(status, "Stable")?;
        let mut pods = (0..cluster["spec"]["replicas"].as_u64().unwrap_or(1))
            .map(|n| world.get(namespace, &format!("pod/{CLUSTER}-{n}")));
        let all_ready = pods.all(|pod| pod.is_ok_and(|pod| is_ready(&pod)));
        ensure!(
            stable["observedGeneration"] == cluster["metadata"]["generation"],
            "{stable}"
        );
        ensure!(stable["status"] == "True" && all_ready, "{stable}");
        Ok(true)
    })
}

/// Waits until this many brokers have a vote in some shard.
pub(super) fn wait_votes(world: &World, brokers: usize) -> Result<()> {
    wait::until_true("all brokers vote", STABLE_LIMIT, || {
        let status = status(world, SHOP)?;
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let voting = nodes.filter(|node| node["votes"].as_i64() > Some(0));
        ensure!(voting.count() == brokers, "{}", status["nodes"]);
        Ok(true)
    })
}

/// Waits until the cluster is stable, and no node is free while brokers share one.
pub(super) fn wait_spread(world: &World, namespace: &str) -> Result<()> {
    wait::until_true("the brokers are spread", SPREAD_LIMIT, || {
        let nodes = world.shell.json(&["get", "nodes"])?;
        let nodes = nodes["items"].as_array().into_iter().flatten();
        let usable = nodes.filter(|it| it["spec"]["taints"].is_null()).count();
        let cluster = world.get(namespace, &format!("brokercluster/{CLUSTER}"))?;
        let mut used = Vec::new();
        for ordinal in 0..cluster["spec"]["replicas"].as_u64().unwrap_or(1) {
            let pod = world.get(namespace, &format!("pod/{CLUSTER}-{ordinal}"))?;
            used.push(pod["spec"]["nodeName"].to_string());
        }
        let different = used.iter().collect::<BTreeSet<_>>().len();
        let stable = find_condition(&cluster["status"], "Stable")?;
        ensure!(
            different >= usable.min(used.len()) && stable["status"] == "True",
            "they are on {used:?} of {usable} nodes; {stable}"
        );
        Ok(true)
    })?;
    wait_stable(world, namespace)
}
