//! Installs, compiles and lints everything that is not Rust. These tests keep all cores busy, so
//! they run before those that depend on time, which then find their programs in the cache.

mod programs;

use std::process::Command;

use anyhow::{Result, ensure};
use millrace_cluster_tests::conformance::language::Language;
use millrace_cluster_tests::{cache, java, npm, python};
use millrace_test_kit::program;

#[tokio::test]
async fn the_python_client_passes_its_linters() -> Result<()> {
    let sources = "src tests conform.py ../../../docs/examples/tasks/tasks.py";
    for linter in [
        "ruff check --config pyproject.toml",
        "ruff format --config pyproject.toml --check",
        "mypy",
    ] {
        program::succeed(python::module(&format!("{linter} {sources}")).await?).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_go_client_compiles_and_passes_its_linters() -> Result<()> {
    Language::Go.program().await?;
    go_is_formatted(&["proto/clients/go", "docs/examples/tasks"]).await?;
    // The second command compiles the tests, and runs none.
    for arguments in ["vet ./...", "test -run=^$ ./..."] {
        let mut go = Command::new("go");
        go.current_dir(cache::source("proto/clients/go"));
        go.args(arguments.split(' '));
        program::succeed(go).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_node_client_compiles_and_passes_its_linters() -> Result<()> {
    program::succeed(npm::command(&npm::client().await?, "run lint")).await
}

#[tokio::test]
async fn the_javascript_that_drives_chromium_has_its_packages() -> Result<()> {
    npm::browser_driver().await.map(drop)
}

#[tokio::test]
async fn the_java_client_compiles_and_passes_its_linters() -> Result<()> {
    java::client().await.map(drop)
}

#[tokio::test]
async fn proton_compiles() -> Result<()> {
    python::Environment::Proton.interpreter().await?;
    // The second environment takes the compiled package from the cache of pip.
    python::Environment::Estate.interpreter().await.map(drop)
}

/// Checks files and directories of the repository with gofmt, which succeeds whatever it finds.
async fn go_is_formatted(paths: &[impl AsRef<str>]) -> Result<()> {
    let mut gofmt = Command::new("gofmt");
    gofmt.current_dir(cache::source("")).arg("-l");
    gofmt.args(paths.iter().map(AsRef::as_ref));
    let said = program::run(gofmt, "").await?;
    let is_formatted = said.code == Some(0) && said.lines.is_empty();
    ensure!(is_formatted, "gofmt: {:?} {}", said.lines, said.stderr);
    Ok(())
}
