//! The project's own Python client: its linters, its type checker and its tests, which start
//! brokers; and its installation.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::python;
use millrace_test_kit::program;

use crate::tasks::{self, REPOSITORY_URL, Repository, Stage};

/// What the linters check, from the client's folder.
const SOURCES: &str = "src tests conform.py ../../../docs/examples/tasks/tasks.py";

#[tokio::test(flavor = "multi_thread")]
async fn the_python_client_passes_its_linters_and_tests() -> Result<()> {
    let python = python::for_client().await?;
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/clients/python");
    let client = client.canonicalize()?;
    // Caches and compiled files stay out of the clone.
    let scratch = tempfile::tempdir()?;
    for line in [
        &format!("ruff check --config pyproject.toml {SOURCES}"),
        &format!("ruff format --config pyproject.toml --check {SOURCES}"),
        &format!("mypy {SOURCES}"),
        "pytest",
    ] {
        check(&python, &client, scratch.path().to_path_buf(), line).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_client_is_installed_from_git_and_does_the_tasks() -> Result<()> {
    let python = python::for_client().await?;
    let repository = Repository::with("python").await?;
    let pip = |arguments: &str| {
        let line = format!("-m pip --quiet --disable-pip-version-check {arguments}");
        repository.command(&python, &line)
    };
    let url = format!("git+{REPOSITORY_URL}.git#subdirectory=proto/clients/python");
    program::succeed(pip(&format!("wheel --no-deps --wheel-dir wheels {url}"))).await?;
    let wheel = fs::read_dir(repository.file("wheels"))?.next();
    let mut install = pip("install --no-compile --target packages");
    install.arg(wheel.context("pip has built no wheel")??.path());
    program::succeed(install).await?;

    let stage = Stage::new().await?;
    fs::write(
        repository.file("worker.py"),
        stage.readme_program("python")?,
    )?;
    fs::copy(tasks::source("tasks.py"), repository.file("tasks.py"))?;
    // With -S, Python finds only the packages that the wheel asks for.
    let [tasks, readme] = ["-S -u tasks.py", "-S -u worker.py"].map(|arguments| {
        let mut command = repository.command(&python, arguments);
        command.env("PYTHONPATH", "packages");
        command
    });
    stage.run(tasks, Some(readme)).await
}

/// Runs a Python module in the client's folder, and fails with what it said.
async fn check(python: &Path, client: &Path, scratch: PathBuf, line: &str) -> Result<()> {
    let mut command = Command::new(python);
    command.current_dir(client).arg("-m").args(line.split(' '));
    command
        .env("MILLRACE_BIN", program::path()?)
        .env("PYTHONPATH", client.join("src"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("RUFF_NO_CACHE", "true")
        .env("MYPY_CACHE_DIR", &scratch)
        .env("PYTEST_ADDOPTS", "-p no:cacheprovider");
    let said = program::run(command, "").await?;
    let told = said.lines.join("\n");
    ensure!(said.code == Some(0), "{line}\n{told}\n{}", said.stderr);
    Ok(())
}
