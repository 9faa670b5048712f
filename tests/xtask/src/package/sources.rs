//! Packs the charts and the client libraries, each with its usual tool. The tools work on copies of
//! the files that git tracks, so the clone stays as it is and stray files stay out.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{NO_LOOKUPS, Packing, copy};
use crate::house::{output, succeed};

pub(super) fn charts(packing: &Packing) -> Result<()> {
    for chart in ["charts/millrace", "charts/millrace-cluster"] {
        let staged = stage(packing, chart, "LICENSE")?;
        let mut helm = tool(packing, &staged, "helm", "package . --destination");
        succeed(helm.arg(&packing.out))?;
    }
    Ok(())
}

pub(super) fn wheel(packing: &Packing) -> Result<()> {
    let staged = stage(packing, "proto/clients/python", "LICENSE")?;
    let environment = packing.scratch.path().join("venv");
    succeed(tool(packing, &staged, "python3", "-m venv").arg(&environment))?;
    let python = environment.join("bin/python");
    let arguments = "-m pip wheel --quiet --no-deps . --wheel-dir";
    succeed(tool(packing, &staged, python, arguments).arg(&packing.out))
}

pub(super) fn npm_package(packing: &Packing) -> Result<()> {
    let staged = stage(packing, "proto/clients/node", "LICENSE")?;
    succeed(&mut tool(packing, &staged, "npm", "ci --ignore-scripts"))?;
    let arguments = "pack --loglevel=warn --ignore-scripts=false --pack-destination";
    succeed(tool(packing, &staged, "npm", arguments).arg(&packing.out))
}

/// Makes the jar, that of its sources, and the POM, which names its dependencies.
pub(super) fn jar(packing: &Packing) -> Result<()> {
    let licence = "src/main/resources/META-INF/LICENSE";
    let staged = stage(packing, "proto/clients/java", licence)?;
    let arguments = "--batch-mode --quiet --no-transfer-progress -Dmaven.test.skip=true package";
    succeed(&mut tool(packing, &staged, "mvn", arguments))?;
    let stem = format!("millrace-client-{}", packing.version);
    for name in [format!("{stem}.jar"), format!("{stem}-sources.jar")] {
        copy(&staged.join("target").join(&name), &packing.out.join(name))?;
    }
    let pom = packing.out.join(format!("{stem}.pom"));
    copy(&staged.join("pom.xml"), &pom)
}

/// Copies a directory of the clone, and adds the project's licence at the path `licence` in it.
fn stage(packing: &Packing, directory: &str, licence: &str) -> Result<PathBuf> {
    eprintln!("packing {directory}");
    let (root, scratch) = (packing.house.root(), packing.scratch.path());
    let mut git = packing.house.command("git");
    let files = output(git.args(["ls-files", "-z", directory]))?;
    for file in files.split_terminator('\0') {
        copy(&root.join(file), &scratch.join(file))?;
    }
    let staged = scratch.join(directory);
    copy(&root.join("LICENSE"), &staged.join(licence))?;
    Ok(staged)
}

/// A command that runs in `directory`. The arguments are separated by spaces.
fn tool(
    packing: &Packing,
    directory: &Path,
    program: impl AsRef<OsStr>,
    arguments: &str,
) -> Command {
    let mut command = packing.house.command(program);
    command.current_dir(directory).envs(NO_LOOKUPS);
    command.args(arguments.split(' '));
    command
}
