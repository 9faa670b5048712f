//! Tests changes and failures of three brokers, each under load: upgrades, drains, scaling, a
//! killed operator, a stopped API server, and a lost node.

mod certificate;
mod change;
mod control;
mod disks;
mod node;
mod scale;
mod zonal;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::replicas::{self, is_ready, wait_spread, wait_stable};
use crate::case::{Case, Need};
use crate::load::Load;
use crate::wait;
use crate::world::{CLUSTER, SHOP, World};

/// Time limit for restarting three pods one after the other.
const ROLL_LIMIT: Duration = Duration::from_secs(300);

/// Installs the operator and three brokers, which all other cases need.
pub(super) const SETUP: &[Case] = &[
    Case {
        name: "helm installs the operator on the node that nothing is done to",
        need: Need::All,
        run: replicas::installed,
    },
    Case {
        name: "three brokers found a cluster, each on a node of its own",
        need: Need::All,
        run: replicas::founded,
    },
];

/// Planned changes, and the absence of the operator and of the API server.
pub(super) const CHANGES: &[Case] = &[
    Case {
        name: "a new image is told of by a dry run, and then rolls under load",
        need: Need::None,
        run: change::upgraded,
    },
    Case {
        name: "a new log level reaches brokers that run on",
        need: Need::None,
        run: change::log_level,
    },
    Case {
        name: "a certificate rolls under load, and a new one reaches clients without a restart",
        need: Need::None,
        run: certificate::rolled_and_renewed,
    },
    Case {
        name: "with OnDelete, and outside of windows, brokers that serve are left alone",
        need: Need::None,
        run: change::held,
    },
    Case {
        name: "every node is drained in turn under load, none waiting for another",
        need: Need::None,
        run: node::drained,
    },
    Case {
        name: "three brokers become five and three again under load",
        need: Need::None,
        run: scale::scaled_up_and_down,
    },
    Case {
        name: "one broker with one copy becomes three with three under load",
        need: Need::None,
        run: replicas::replicated,
    },
    Case {
        name: "an operator that dies in the middle of a change finishes it",
        need: Need::None,
        run: control::operator_dies,
    },
    Case {
        name: "an operator that starts over a settled cluster writes nothing",
        need: Need::None,
        run: control::operator_starts,
    },
    Case {
        name: "without an API server clients notice nothing, and a broker starts",
        need: Need::None,
        run: control::api_away,
    },
    Case {
        name: "a cluster hibernates under load, and wakes with every message",
        need: Need::None,
        run: disks::hibernated,
    },
];

/// Disks that are replaced or lost. The first case leaves a queue with one copy, which the
/// replacements have to spare. The last case leaves a cluster that does not serve.
pub(super) const LOSSES: &[Case] = &[
    Case {
        name: "the disks move to another StorageClass under load, after a wrong one",
        need: Need::None,
        run: disks::moved,
    },
    Case {
        name: "a node that is lost for good is replaced by one field under load",
        need: Need::None,
        run: node::replaced,
    },
    Case {
        name: "a deleted node's local volume is replaced by itself under load, a zonal one is not",
        need: Need::None,
        run: node::healed,
    },
    Case {
        name: "a lost only copy begins empty after a confirmation",
        need: Need::None,
        run: disks::only_copy_lost,
    },
    Case {
        name: "two lost volumes of three are recovered by the command in status",
        need: Need::None,
        run: disks::majority_lost,
    },
    Case {
        name: "an adopted cluster that loses all volumes does not begin empty",
        need: Need::None,
        run: disks::all_lost,
    },
];

/// Merges fields into the cluster's spec.
fn patch(world: &World, spec: &Value) -> Result<()> {
    let object = format!("brokercluster/{CLUSTER}");
    let patch = json!({ "spec": spec }).to_string();
    let patch = ["patch", "-n", SHOP, &object, "--type=merge", "-p", &patch];
    world.shell.kubectl(&patch).map(drop)
}

/// Runs an action under load, waits until the cluster is stable and spread again, and records the
/// load in the ledger.
fn under_load(
    world: &mut World,
    name: &'static str,
    act: impl FnOnce(&World, &Load) -> Result<()>,
) -> Result<()> {
    let load = Load::start(world, name, SHOP)?;
    let start = Instant::now();
    let done = act(world, &load).and_then(|()| wait_stable(world, SHOP));
    let done = done.and_then(|()| wait_spread(world, SHOP));
    println!("{name}: {} s", start.elapsed().as_secs());
    load.finish(world)?;
    done
}

/// The existing pods of the cluster.
fn pods(world: &World) -> Vec<Value> {
    let pod = |n| world.get(SHOP, &format!("pod/{CLUSTER}-{n}")).ok();
    (0..3).filter_map(pod).collect()
}

fn uids(world: &World) -> Vec<String> {
    let uid = |pod: &Value| pod["metadata"]["uid"].to_string();
    pods(world).iter().map(uid).collect()
}

/// Waits until all three pods are new and ready. Checks that two of them are never down at the same
/// time.
fn wait_rolled(world: &World, is_new: impl Fn(&Value) -> bool) -> Result<()> {
    let mut most_down = 0;
    wait::until_true("all three have restarted", ROLL_LIMIT, || {
        let pods = pods(world);
        let up = pods.iter().filter(|pod| is_ready(pod)).count();
        most_down = most_down.max(3 - up);
        let new = pods.iter().filter(|pod| is_new(pod)).count();
        ensure!(new == 3 && up == 3, "{new} are new, {up} are ready");
        Ok(true)
    })?;
    ensure!(most_down <= 1, "{most_down} pods were down at once");
    Ok(())
}

/// The memory request of a broker's container. Changing it restarts the broker.
fn requested(pod: &Value) -> &str {
    let requests = &pod["spec"]["containers"][0]["resources"]["requests"];
    requests["memory"].as_str().unwrap_or_default()
}

/// Waits until the condition Progressing reports that the work is on hold for this reason.
fn wait_held(world: &World, reason: &str) -> Result<()> {
    wait::until_true("the change is held", Duration::from_secs(60), || {
        let status = replicas::status(world, SHOP)?;
        let progressing = replicas::find_condition(&status, "Progressing")?;
        ensure!(progressing["reason"] == reason, "{progressing}");
        Ok(true)
    })
}

fn node_of(pod: &Value) -> Result<String> {
    let node = pod["spec"]["nodeName"].as_str();
    Ok(node.context("a broker is on no node")?.to_owned())
}
