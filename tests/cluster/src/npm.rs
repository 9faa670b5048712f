//! Builds Millrace's client for Node, and the program that drives Chromium, in copies outside of
//! the clone, so that tests write nothing to the clone.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use millrace_test_kit::program;

use crate::cache;

const BROWSER_DRIVER: &str = "tests/cluster/page";
const CLIENT: &str = "proto/clients/node";
/// In the copy of the client, the linters see this program, and it can import the package by name.
const TASKS: &str = "docs/examples/tasks/tasks.mjs";

/// A directory with the client's dependencies and linters in `node_modules`.
///
/// # Errors
/// When the packages cannot be installed.
pub async fn packages() -> Result<PathBuf> {
    install("node", CLIENT).await
}

/// Installs the packages of a directory of the repository in the directory `name` of the cache.
async fn install(name: &str, project: &str) -> Result<PathBuf> {
    let lists = ["package.json", "package-lock.json", ".npmrc"];
    let sources = lists.map(|name| format!("{project}/{name}"));
    let install = async |folder: &Path| {
        for (source, name) in sources.iter().zip(lists) {
            fs::copy(cache::source(source), folder.join(name))?;
        }
        program::succeed(command(folder, "ci --ignore-scripts")).await
    };
    cache::prepared(name, &sources.each_ref().map(String::as_str), install).await
}

/// The directory of the compiled client and its tests, with `tasks.mjs` of the manual.
///
/// # Errors
/// When the packages cannot be installed, or the client does not compile.
pub async fn client() -> Result<PathBuf> {
    packages().await?;
    let build = async |folder: &Path| {
        copy_files(CLIENT, folder)?;
        fs::copy(cache::source(TASKS), folder.join("tasks.mjs"))?;
        program::succeed(command(folder, "run build")).await
    };
    // Node and npm also search for packages in the parent directory.
    cache::prepared("node/client", &[CLIENT, TASKS], build).await
}

/// The main file of the program that drives Chromium.
///
/// # Errors
/// When its packages cannot be installed.
pub async fn browser_driver() -> Result<PathBuf> {
    install("page", BROWSER_DRIVER).await?;
    let copy = async |folder: &Path| copy_files(BROWSER_DRIVER, folder);
    let folder = cache::prepared("page/driver", &[BROWSER_DRIVER], copy).await?;
    Ok(folder.join("driver.js"))
}

fn copy_files(project: &str, folder: &Path) -> Result<()> {
    let project = cache::source(project);
    for file in cache::files(&project)? {
        let copy = folder.join(file.strip_prefix(&project)?);
        fs::create_dir_all(copy.parent().context("a file is in a directory")?)?;
        fs::copy(file, copy)?;
    }
    Ok(())
}

/// Creates a command that runs npm in a directory. The arguments are separated by spaces.
#[must_use]
pub fn command(place: &Path, arguments: &str) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(place).args(arguments.split(' '));
    for request in ["AUDIT", "FUND", "UPDATE_NOTIFIER"] {
        command.env(format!("NPM_CONFIG_{request}"), "false");
    }
    command
}
