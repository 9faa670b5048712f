//! Builds Millrace's client for Java with Maven in a directory outside of the clone, so that tests
//! write nothing to the clone.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use millrace_test_kit::program;

use crate::cache;

const CLIENT: &str = "proto/clients/java";

/// The directory with the client's jar, its compiled tests, and its dependencies in `dependency`.
/// The build includes the checks of format and warnings.
///
/// # Errors
/// When Maven fails.
pub async fn client() -> Result<PathBuf> {
    let build = async |folder: &Path| {
        let goals = "dependency:copy-dependencies -DincludeScope=test package -DskipTests \
                     --activate-profiles check";
        run(for_client(folder, goals)).await
    };
    cache::prepared("java-client", &[CLIENT], build).await
}

/// Runs the client's own tests, which [`client`] has compiled.
///
/// # Errors
/// When a test fails.
pub async fn test_client() -> Result<()> {
    let mut maven = for_client(&client().await?, "surefire:test -DfailIfNoTests");
    maven.env(program::BINARY_ENV, program::path()?);
    run(maven).await
}

/// Runs Maven in `project`. The arguments are separated by spaces.
///
/// # Errors
/// When Maven fails.
pub async fn maven(project: &Path, arguments: &str) -> Result<()> {
    run(command(project, arguments)).await
}

fn for_client(folder: &Path, goals: &str) -> Command {
    let mut maven = command(&cache::source(CLIENT), goals);
    maven.arg(format!("-Dbuild.folder={}", folder.display()));
    maven
}

fn command(project: &Path, arguments: &str) -> Command {
    let mut command = Command::new("mvn");
    command
        .current_dir(project)
        .args(["--batch-mode", "--quiet", "--no-transfer-progress"])
        .args(arguments.split(' '));
    command
}

async fn run(maven: Command) -> Result<()> {
    // Tests share the local repository, and the output of the client.
    let _lock = cache::lock("maven").await?;
    program::succeed(maven).await
}
