//! Tests a QueuePolicy from its creation to its deletion.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::plugin::millrace;
use crate::case::{Case, Need, Verdict};
use crate::world::{SHOP, World};
use crate::{shell, wait};

const POLICY: &str = "queuepolicy.millrace.dev/bounded";
const LIMIT: Duration = Duration::from_secs(90);

pub(super) const CASES: &[Case] = &[Case {
    name: "a QueuePolicy reaches the brokers, outlasts a wrong pattern, and goes with its resource",
    need: Need::None,
    run: followed,
}];

fn followed(world: &mut World) -> Result<Verdict> {
    let world = &*world;
    let listed = || -> Result<String> { shell::run(&mut millrace(world, ["policy", "list"])?) };
    for (pattern, said) in [("^app-", "InForce"), ("^app(", "character 5")] {
        let resource = json!({
            "apiVersion": "millrace.dev/v1alpha1",
            "kind": "QueuePolicy",
            "metadata": { "name": "bounded" },
            "spec": { "pattern": pattern, "ceilings": { "expiry": { "after": "1h" } } },
        });
        world.shell.apply(SHOP, &resource.to_string())?;
        wait::until_true("the status has the brokers' reply", LIMIT, || {
            let status = world.get(SHOP, POLICY)?["status"].to_string();
            ensure!(status.contains(said), "{status}");
            Ok(true)
        })?;
        let text = listed()?;
        let parts = ["^app-", "resource", "expiry.after at most 1h"];
        ensure!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
    world.shell.kubectl(&["delete", "-n", SHOP, POLICY])?;
    wait::until_true("the policy is gone", LIMIT, || {
        Ok(!listed()?.contains("bounded"))
    })?;
    Ok(Verdict::Holds)
}
