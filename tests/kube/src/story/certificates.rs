//! Tests the cluster's own authority, by which clients trust the brokers, and the NetworkPolicy.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::case::{Case, Need, Verdict};
use crate::forward::Forward;
use crate::shell;
use crate::wait;
use crate::world::{CLUSTER, SHOP, World};

/// Time limit for everything that the operator does at its next look at the cluster.
const LIMIT: Duration = Duration::from_secs(90);
/// Marks the beginning of each certificate in PEM text.
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";

pub(super) const CASES: &[Case] = &[
    Case {
        name: "clients trust the brokers by the authority in a ConfigMap",
        need: Need::None,
        run: trusted,
    },
    Case {
        name: "who deletes the authority gets another one, and clients trust both at first",
        need: Need::None,
        run: replaced,
    },
    Case {
        name: "a NetworkPolicy comes and goes with its field",
        need: Need::None,
        run: policy,
    },
];

/// The authorities that clients trust, as PEM.
fn authorities(world: &World) -> Result<String> {
    let config_map = world.get(SHOP, &format!("configmap/{CLUSTER}-ca"))?;
    let pem = config_map["data"]["ca.crt"].as_str();
    Ok(pem.context("the ConfigMap has no ca.crt")?.to_owned())
}

/// Lists queues over TLS, trusting only these authorities.
fn list(world: &World, authorities: &str) -> Result<()> {
    let forward = Forward::to(&world.shell, SHOP, &format!("pod/{CLUSTER}-0"), 7070)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("ca.crt");
    fs::write(&file, authorities)?;
    let server = format!("https://localhost:{}", forward.port());
    let mut list = Command::new(&world.options.cli);
    list.args([
        "list",
        "--no-direct",
        "--server",
        &server,
        "--tls-authorities",
    ]);
    shell::run(list.arg(&file)).map(drop)
}

fn trusted(world: &mut World) -> Result<Verdict> {
    wait::until_true("a client trusts the broker", LIMIT, || {
        list(world, &authorities(world)?).map(|()| true)
    })?;
    let stranger = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    ensure!(
        list(world, &stranger.cert.pem()).is_err(),
        "every authority will do"
    );
    Ok(Verdict::Holds)
}

fn replaced(world: &mut World) -> Result<Verdict> {
    let before = authorities(world)?;
    let secret = format!("secret/{CLUSTER}-authority");
    world.shell.kubectl(&["delete", "-n", SHOP, &secret])?;
    let both = wait::until("clients learn of the new authority", LIMIT, || {
        let now = authorities(world)?;
        let count = now.matches(BEGIN).count();
        ensure!(count == 2 && now.contains(&before), "{count} authorities");
        Ok(Some(now))
    })?;
    list(world, &before).context("a client that knows only the old authority")?;
    list(world, &both)?;
    // The next steps follow after some minutes, while other cases run.
    wait::until_true("the change is told of", LIMIT, || {
        let status = world.get(SHOP, &format!("brokercluster/{CLUSTER}"))?["status"].clone();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let warning = conditions.find(|condition| condition["type"] == "Warning");
        let reason = warning.map(|warning| &warning["reason"]);
        ensure!(
            reason.is_some_and(|it| it == "AuthorityChanging"),
            "{status}"
        );
        Ok(status["authority"]["step"] == "Trust")
    })?;
    Ok(Verdict::Holds)
}

fn policy(world: &mut World) -> Result<Verdict> {
    let set = |mode: &str| {
        let patch = json!({ "spec": { "networkPolicy": { "mode": mode } } }).to_string();
        let object = format!("brokercluster/{CLUSTER}");
        let patch = ["patch", "-n", SHOP, &object, "--type=merge", "-p", &patch];
        world.shell.kubectl(&patch).map(drop)
    };
    let object = format!("networkpolicy/{CLUSTER}");
    set("Managed")?;
    let made: Value = wait::until("the NetworkPolicy is made", LIMIT, || {
        world.get(SHOP, &object).map(Some)
    })?;
    let rules = made["spec"]["ingress"].as_array().map(Vec::len);
    ensure!(rules == Some(5), "{made}");
    set("None")?;
    wait::until_true("the NetworkPolicy is deleted", LIMIT, || {
        let names = ["get", "networkpolicies", "-n", SHOP, "-o", "name"];
        Ok(world.shell.kubectl(&names)?.trim().is_empty())
    })?;
    Ok(Verdict::Holds)
}
