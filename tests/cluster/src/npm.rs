//! Copies the project's client for Node out of the clone and installs its packages there, so that
//! tests write nothing to the clone.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use anyhow::Result;
use millrace_test_kit::program;
use tempfile::TempDir;
use tokio::sync::Mutex;

use crate::python::cache;

/// Directories with downloaded packages and build results, which are not copied.
const SKIPPED: [&str; 2] = ["node_modules", "build"];

/// Locked while packages are installed, because several cases share their directory.
static INSTALLING: Mutex<()> = Mutex::const_new(());

/// Creates a copy of the client. Its packages are installed once and kept between runs.
///
/// # Errors
/// When the packages cannot be installed.
pub async fn client() -> Result<TempDir> {
    let _installing = INSTALLING.lock().await;
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/clients/node");
    // Node also searches packages in the parent directories of the copy.
    let packages = cache()?.join("node-client");
    fs::create_dir_all(&packages)?;
    for name in ["package.json", "package-lock.json", ".npmrc"] {
        fs::copy(client.join(name), packages.join(name))?;
    }
    let install = command(&packages, "install --ignore-scripts --no-audit --no-fund");
    program::succeed(install).await?;
    let scratch = tempfile::tempdir_in(&packages)?;
    copy(&client, scratch.path())?;
    Ok(scratch)
}

/// Creates a command that runs npm in a directory. The arguments are separated by spaces.
#[must_use]
pub fn command(place: &Path, arguments: &str) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(place).args(arguments.split(' '));
    command
}

/// Copies the client's own files.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (name, target) = (entry.file_name(), to.join(entry.file_name()));
        if !entry.file_type()?.is_dir() {
            fs::copy(entry.path(), target)?;
        } else if !SKIPPED.iter().any(|skipped| name == *skipped) {
            copy(&entry.path(), &target)?;
        }
    }
    Ok(())
}
