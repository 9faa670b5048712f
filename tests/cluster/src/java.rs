//! Builds the project's client for Java with Maven in a directory outside of the clone, so that
//! tests write nothing to the clone.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};
use millrace_test_kit::program;
use tokio::sync::Mutex;

use crate::python::cache;

/// Locked while Maven may fetch packages that several cases need. Maven 3.8 does not lock its local
/// repository.
pub static FETCHING: Mutex<()> = Mutex::const_new(());

/// Compiles the client and its tests, with further `options` for Maven. Returns the directory of
/// the build, which has the client's dependencies in `dependency`. Cases that run at the same time
/// need different names for it.
///
/// # Errors
/// When Maven fails.
pub async fn client(name: &str, options: &[&str]) -> Result<PathBuf> {
    for tool in ["javac", "mvn"] {
        let mut version = Command::new(tool);
        version.arg("-version");
        let said = program::run(version, "").await;
        if !said.is_ok_and(|said| said.code == Some(0)) {
            bail!("{tool} is not installed");
        }
    }
    let folder = cache()?.join(name);
    let mut build = maven(&folder, "dependency:copy-dependencies -DincludeScope=test");
    // Compiling needs the lock, too, because it fetches plugins.
    build.arg("test-compile").args(options);
    let _fetching = FETCHING.lock().await;
    program::succeed(build).await?;
    Ok(folder)
}

/// Creates a command that runs Maven for the client. The arguments are separated by spaces.
#[must_use]
pub fn maven(folder: &Path, arguments: &str) -> Command {
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/clients/java");
    let mut command = Command::new("mvn");
    command
        .current_dir(client)
        .args(["--batch-mode", "--quiet", "--no-transfer-progress"])
        .arg(format!("-Dbuild.folder={}", folder.display()))
        .args(arguments.split(' '));
    command
}
