//! Tests a new cluster with a typing error in its StorageClass.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::replicas::{STABLE_LIMIT, find_condition, status, wait_stable};
use crate::case::{Case, Need, Verdict};
use crate::world::{CLUSTER, SHOP, World};

const HOME: &str = "millrace-test-class";

/// Needs the cluster of the suite, whose class it uses.
pub(super) const CASES: &[Case] = &[Case {
    name: "a mistyped StorageClass stalls a new cluster until it is corrected",
    need: Need::None,
    run: corrected,
}];

fn corrected(world: &mut World) -> Result<Verdict> {
    let apply = |class: &Value| {
        let cluster = json!({
            "apiVersion": "millrace.dev/v1alpha1", "kind": "BrokerCluster",
            "metadata": { "name": CLUSTER },
            "spec": {
                "replicas": 1, "storage": { "storageClassName": class },
                "config": { "shards": 4 }, "shutdown": { "drainTimeout": "10s" },
            },
        });
        world.shell.apply(HOME, &cluster.to_string())
    };
    let story = || -> Result<Verdict> {
        apply(&json!("mistyped"))?;
        let object = format!("brokercluster/{CLUSTER}");
        world.wait_for(HOME, &object, "Stalled", STABLE_LIMIT)?;
        let stalled = find_condition(&status(world, HOME)?, "Stalled")?;
        ensure!(stalled["reason"] == "StorageClassMissing", "{stalled}");

        let claim = world.get(SHOP, &format!("pvc/data-{CLUSTER}-0"))?;
        apply(&claim["spec"]["storageClassName"])?;
        wait_stable(world, HOME)?;
        Ok(Verdict::Holds)
    };
    world.shell.kubectl(&["create", "namespace", HOME])?;
    let verdict = story();
    super::remove::delete_namespace(world, HOME)?;
    verdict
}
