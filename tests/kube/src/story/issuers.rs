//! Tests tokens that brokers cannot verify with what the API server has published to the operator:
//! those of a second issuer, and those of a key that the operator has never read.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::teams::{INFRA, LIMIT, TEAM, in_team, with_shared_cluster};
use crate::case::{Case, Need, Verdict};
use crate::driver::Act;
use crate::world::{CLUSTER, World};
use crate::{shell, wait};

/// The ClusterRoleBinding that lets every ServiceAccount read the keys.
const DISCOVERY: &str = "clusterrolebinding/system:service-account-issuer-discovery";

pub(super) const CASES: &[Case] = &[Case {
    name: "tokens of a second issuer and of a key that the operator lacks count",
    need: Need::None,
    run: reviewed,
}];

fn reviewed(world: &mut World) -> Result<Verdict> {
    if !world.driver.can(Act::ChangeIssuer) {
        return Ok(Verdict::Skipped(
            "the API server cannot be changed".to_owned(),
        ));
    }
    with_shared_cluster(world, || {
        second_issuer(world)?;
        let_read_keys(world, json!([]))?;
        let counted = unread_key(world);
        let everybody = json!([{ "kind": "Group", "name": "system:serviceaccounts" }]);
        let_read_keys(world, everybody).and(counted)
    })
}

fn second_issuer(world: &World) -> Result<()> {
    let (old, issuers) = (token(world)?, known_issuers(world)?);
    world.driver.act(Act::ChangeIssuer, "")?;

    counts(world, &token(world)?)?;
    wait::until_true("the brokers get the new issuer", LIMIT, || {
        Ok(known_issuers(world)? != issuers)
    })?;
    wait::until_true("the operator warns of its own token", LIMIT, || {
        let cluster = world.get(INFRA, &format!("brokercluster/{CLUSTER}"))?;
        Ok(cluster["status"]["conditions"]
            .to_string()
            .contains("KeysIncomplete"))
    })?;
    counts(world, &old)
}

fn unread_key(world: &World) -> Result<()> {
    let issuers = known_issuers(world)?;
    world.driver.act(Act::ChangeKey, "")?;

    counts(world, &token(world)?)?;
    ensure!(
        known_issuers(world)? == issuers,
        "the operator has read the new key"
    );
    Ok(())
}

/// Sets the subjects that may read the keys, in a way that outlasts a restart of the API server.
fn let_read_keys(world: &World, subjects: Value) -> Result<()> {
    let annotations = json!({ "rbac.authorization.kubernetes.io/autoupdate": "false" });
    let patch = json!({ "metadata": { "annotations": annotations }, "subjects": subjects });
    let patch = ["patch", DISCOVERY, "--type=merge", "-p", &patch.to_string()];
    world.shell.kubectl(&patch).map(drop)
}

/// Issuers and keys in the brokers' access file.
fn known_issuers(world: &World) -> Result<Value> {
    let settings = world.get(INFRA, &format!("configmap/{CLUSTER}-config"))?;
    let file: Value =
        serde_json::from_str(settings["data"]["access"].as_str().unwrap_or_default())?;
    Ok(file["serviceAccounts"]["issuers"].clone())
}

fn token(world: &World) -> Result<String> {
    let audience = format!("--audience=millrace.dev/{INFRA}/{CLUSTER}");
    world
        .shell
        .kubectl(&["create", "token", "default", "-n", TEAM, &audience])
}

/// Waits until the token publishes, and checks that it does not with a damaged signature.
fn counts(world: &World, token: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let publish = |token: &str| {
        fs::write(&file, token)?;
        let mut command = in_team(world, "publish queue/orders --message hello --token-file")?;
        shell::run(command.arg(file.path()))
    };
    wait::until("the token counts", LIMIT, || publish(token).map(Some))?;
    let (signed, signature) = token.trim().rsplit_once('.').unwrap_or_default();
    let damaged = format!("{signed}.AAAA{}", signature.get(4..).unwrap_or_default());
    ensure!(publish(&damaged).is_err(), "a damaged token counts");
    Ok(())
}
