//! Millrace's own Python client: its tests, which start brokers, and its installation.

use std::fs;

use anyhow::{Context as _, Result};
use millrace_cluster_tests::cache;
use millrace_cluster_tests::python::{self, Environment};
use millrace_test_kit::program;

use crate::tasks::{self, REPOSITORY_URL, Repository, Stage};

#[tokio::test(flavor = "multi_thread")]
async fn the_python_client_passes_its_tests() -> Result<()> {
    let mut pytest = python::module("pytest").await?;
    pytest.env(program::BINARY_ENV, program::path()?);
    program::succeed(pytest).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_client_is_installed_from_git_and_does_the_tasks() -> Result<()> {
    let python = Environment::Default.interpreter().await?;
    let repository = Repository::with("python").await?;
    let pip = |arguments: &str| {
        let line = format!("-m pip --quiet --disable-pip-version-check {arguments}");
        repository.command(&python, &line)
    };
    let url = format!("git+{REPOSITORY_URL}.git#subdirectory=proto/clients/python");
    program::succeed(pip(&format!("wheel --no-deps --wheel-dir wheels {url}"))).await?;
    let wheel = fs::read_dir(repository.file("wheels"))?.next();
    let mut install = pip("install --no-compile --target packages --constraint");
    let versions = "tests/cluster/python/requirements/default.txt";
    install.arg(cache::source(versions));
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
