//! Python with packages, for clients and programs in that language. The virtual environments are
//! kept between runs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use millrace_test_kit::program;
use tokio::sync::Mutex;

/// Packages that the project's own client needs, and tools that check it. Tests use the latest
/// versions, like users.
const CLIENT: [&str; 9] = [
    "google-crc32c",
    "grpcio",
    "mypy",
    "opentelemetry-sdk",
    "protobuf",
    "pytest",
    "ruff",
    "types-grpcio",
    "types-protobuf",
];

/// Locked while packages are searched and installed, because several cases run at the same time.
static INSTALLING: Mutex<()> = Mutex::const_new(());

/// Directory for files that tests keep between runs.
///
/// # Errors
/// Neither `MILLRACE_CACHE` nor `HOME` is set.
pub fn cache() -> Result<PathBuf> {
    if let Some(cache) = std::env::var_os("MILLRACE_CACHE") {
        return Ok(cache.into());
    }
    let home = std::env::var_os("HOME").context("HOME is not set, nor MILLRACE_CACHE")?;
    Ok(Path::new(&home).join(".cache/millrace"))
}

/// Path of a Python interpreter with the packages of [`CLIENT`].
///
/// # Errors
/// When the packages cannot be installed.
pub async fn for_client() -> Result<PathBuf> {
    let probe =
        "import google_crc32c, grpc, google.protobuf, mypy, opentelemetry.sdk, pytest, ruff";
    environment("venv-client", &CLIENT, probe).await
}

/// Path of the Python interpreter in the virtual environment `name`. Installs `packages`, unless
/// the program `probe` can import them.
///
/// # Errors
/// When the packages cannot be installed.
pub async fn environment(name: &str, packages: &[&str], probe: &str) -> Result<PathBuf> {
    let _installing = INSTALLING.lock().await;
    let venv = cache()?.join(name);
    let python = venv.join("bin/python");
    let mut has_packages = Command::new(&python);
    has_packages.args(["-c", probe]);
    if program::run(has_packages, "")
        .await
        .is_ok_and(|said| said.code == Some(0))
    {
        return Ok(python);
    }
    let mut make = Command::new("python3");
    make.args(["-m", "venv"]).arg(&venv);
    let made = program::run(make, "").await;
    if !made.as_ref().is_ok_and(|said| said.code == Some(0)) {
        bail!("python3 cannot make a virtual environment: {made:?}");
    }
    let mut install = Command::new(&python);
    install
        .args([
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
        ])
        .args(packages);
    program::succeed(install).await?;
    Ok(python)
}
