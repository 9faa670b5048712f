//! The project's own client for Node: its linters, its type checker and its tests, which start
//! brokers; and the tasks of the documentation.

use std::fs;
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::npm;
use millrace_test_kit::program;

use crate::tasks::{self, Stage};

#[tokio::test(flavor = "multi_thread")]
async fn the_node_client_passes_its_linters_and_tests() -> Result<()> {
    let client = npm::client().await?;
    // In this folder, the linters see the program, and it can import the package by its name.
    let source = client.path().join("tasks.mjs");
    fs::copy(tasks::source("tasks.mjs"), &source)?;
    for arguments in ["run build", "run lint", "test"] {
        let mut npm = npm::command(client.path(), arguments);
        npm.env("MILLRACE_BIN", program::path()?);
        program::succeed(npm).await?;
    }
    let mut tasks = Command::new("node");
    tasks.arg(source);
    // The client's own tests install its package and run the worker of its README.
    Stage::new().await?.run(tasks, None).await
}
