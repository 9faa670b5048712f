//! Runs the manual's drill with two clusters as it is written, and then a link's bad days.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};

use super::backup::{kubectl, plugin, pods, wait_reason};
use super::install::helm_install;
use super::plugin::millrace;
use crate::case::{Case, Need, Verdict};
use crate::world::{RELEASE, SHOP, SYSTEM, World};
use crate::{shell, wait};

/// The cases run in this order, on the same clusters.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "the manual's drill links two clusters, promotes the second and goes back",
        need: Need::All,
        run: drill,
    },
    Case {
        name: "a wrong Secret is named, and a link is mended and forced without a restart",
        need: Need::None,
        run: forced,
    },
];

const MANUAL: &str = include_str!("../../../../docs/operate/failover-drill.md");
const LIMIT: Duration = Duration::from_secs(120);
const LINK: &str = "clusterlink/again";

fn drill(world: &mut World) -> Result<Verdict> {
    helm_install(world, RELEASE, SYSTEM, &[])?;
    let (folder, page) = (tempfile::tempdir()?, MANUAL.replace("shop", SHOP));
    let folder = folder.path();
    // The drill changes its kubeconfig's namespace.
    let config = world.shell.kubectl(&["config", "view", "--flatten"])?;
    fs::write(folder.join("kubeconfig"), config)?;
    for block in page.replace("\\\n", "").split("```").skip(1).step_by(2) {
        if let Some((name, yaml)) = block
            .strip_prefix("yaml\n# ")
            .and_then(|it| it.split_once('\n'))
        {
            fs::write(folder.join(name), yaml)?;
        }
        for step in block.split("\n$ ").skip(1) {
            let (line, shown) = step.split_once('\n').unwrap_or((step, ""));
            let said = typed(world, folder, line)?;
            print!("$ {line}\n{said}");
            ensure!(
                shown.is_empty() || said.trim() == shown.trim(),
                "not {shown:?}"
            );
            if line.contains("=Promoted") && line.ends_with("/from-east") {
                wait_reason(world, "queue.millrace.dev/orders", "Ready", "HandedOver")?;
            }
        }
    }
    Ok(Verdict::Holds)
}

fn typed(world: &World, folder: &Path, line: &str) -> Result<String> {
    let kubectl = millrace(world, [])?;
    let programs = [Path::new(kubectl.get_program()), &world.options.plugin];
    let folders = programs
        .into_iter()
        .filter_map(|it| it.parent()?.canonicalize().ok());
    let path = env::var_os("PATH").context("no PATH")?;
    let mut bash = Command::new("bash");
    bash.env(
        "PATH",
        env::join_paths(folders.chain(env::split_paths(&path)))?,
    );
    bash.env("KUBECONFIG", folder.join("kubeconfig"));
    shell::run(
        bash.current_dir(folder)
            .args(["-eo", "pipefail", "-c", line]),
    )
}

fn forced(world: &mut World) -> Result<Verdict> {
    let before = pods(world)?;
    wait::until_true("the brokers delete the drill's link", LIMIT, || {
        Ok(plugin(world, "--cluster west link show --json")?.trim() == "[]")
    })?;
    let link = format!(
        "{{apiVersion: millrace.dev/v1alpha1, kind: ClusterLink, metadata: {{name: again}}, \
         spec: {{cluster: {{name: west}}, queues: ['{SHOP}/*'], \
         source: {{url: 'https://east.{SHOP}.svc:7070', secretName: wrong}}}}}}"
    );
    world.shell.apply(SHOP, &format!("---\n{link}"))?;
    wait_reason(world, LINK, "Ready", "SecretUnusable")?;
    kubectl(
        world,
        "create secret generic wrong --from-literal=token=wrong",
    )?;
    wait_reason(world, LINK, "Ready", "LinkRefused")?;
    let patch = |spec: &str| {
        kubectl(
            world,
            &format!(r#"patch {LINK} --type=merge -p {{"spec":{spec}}}"#),
        )
    };
    patch(r#"{"source":{"secretName":"east-login"}}"#)?;
    wait_reason(world, LINK, "Ready", "Copying")?;
    plugin(world, "--cluster east publish queue/orders --message last")?;
    wait::until_true("the message is copied", LIMIT, || {
        Ok(plugin(world, "--cluster west peek queue/orders")?.contains("last"))
    })?;
    ensure!(pods(world)? == before, "pods changed");

    kubectl(world, "delete brokercluster/east")?;
    wait_reason(world, LINK, "Ready", "LinkInterrupted")?;
    kubectl(world, "delete secret/east-login")?;
    print!("{}", kubectl(world, "get clusterlinks")?);
    patch(r#"{"promote":"Forced"}"#)?;
    wait_reason(world, LINK, "Ready", "Promoted")?;
    let taken = plugin(world, "--cluster west consume queue/orders --count 1")?;
    ensure!(taken.contains("last"), "{taken}");
    Ok(Verdict::Holds)
}
