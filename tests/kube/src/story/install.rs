//! Tests the installation with Helm.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::case::{Case, Need, Verdict};
use crate::world::{RELEASE, SYSTEM, World};

pub(super) const CASES: &[Case] = &[Case {
    name: "helm installs the operator and it is ready",
    need: Need::All,
    run: install,
}];

fn install(world: &mut World) -> Result<Verdict> {
    let notes = helm_install(world, RELEASE, SYSTEM, &[])?;
    ensure!(
        notes.contains("kubectl apply"),
        "the notes do not say what to do next: {notes}"
    );
    Ok(Verdict::Holds)
}

/// Installs two operators, as the chart does by default.
pub(super) fn install_two(world: &mut World) -> Result<Verdict> {
    helm_install(world, RELEASE, SYSTEM, &["--set", "replicas=2"])?;
    Ok(Verdict::Holds)
}

/// Installs the chart with the image under test and waits until the operator is ready.
///
/// # Errors
/// When Helm fails.
pub(super) fn helm_install(
    world: &World,
    release: &str,
    namespace: &str,
    more: &[&str],
) -> Result<String> {
    helm(world, "install", release, namespace, more)
}

/// Upgrades an existing release in the same way.
///
/// # Errors
/// When Helm fails.
pub(super) fn helm_upgrade(
    world: &World,
    release: &str,
    namespace: &str,
    more: &[&str],
) -> Result<String> {
    helm(world, "upgrade", release, namespace, more)
}

fn helm(
    world: &World,
    verb: &str,
    release: &str,
    namespace: &str,
    more: &[&str],
) -> Result<String> {
    install_chart(world, verb, &world.options.chart, release, namespace, more)
}

/// Runs `helm install` or `helm upgrade` with the operator's chart in the given directory.
///
/// # Errors
/// When Helm fails.
pub(super) fn install_chart(
    world: &World,
    verb: &str,
    chart: &Path,
    release: &str,
    namespace: &str,
    more: &[&str],
) -> Result<String> {
    let chart = chart.to_string_lossy();
    let (repository, tag) = world
        .options
        .image
        .rsplit_once(':')
        .context("the image has no tag")?;
    let (repository, tag) = (
        format!("image.repository={repository}"),
        format!("image.tag={tag}"),
    );
    let mut arguments = vec![verb, release, &chart, "-n", namespace];
    arguments.extend([
        "--wait",
        "--timeout",
        "120s",
        "--set",
        &repository,
        "--set",
        &tag,
        // Cases that count requests or stop the operator expect a single one.
        "--set",
        "replicas=1",
    ]);
    arguments.extend(more);
    world.shell.helm(&arguments)
}
