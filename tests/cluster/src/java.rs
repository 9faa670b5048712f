//! Builds the project's client for Java with Maven in a directory outside of the clone, so that
//! tests write nothing to the clone.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::program;
use crate::python::cache;
use crate::suite::skip;

/// Directory for what Maven builds. It has the client's dependencies in `dependency`. Cases that
/// run at the same time need different names for it.
///
/// # Errors
/// When Maven fails. The case is skipped without a JDK and Maven.
pub async fn client(name: &str) -> Result<PathBuf> {
    for tool in ["javac", "mvn"] {
        let mut version = Command::new(tool);
        version.arg("-version");
        let said = program::run(version, "").await;
        if !said.is_ok_and(|said| said.code == Some(0)) {
            return skip(format!("{tool} is not installed"));
        }
    }
    let folder = cache()?.join(name);
    let fetch = maven(&folder, "dependency:copy-dependencies -DincludeScope=test");
    program::succeed(fetch).await?;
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
