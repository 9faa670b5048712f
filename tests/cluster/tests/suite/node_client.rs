//! Millrace's own client for Node: its tests, which start brokers, and the tasks of the manual.

use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::npm;
use millrace_test_kit::program;

use crate::tasks::Stage;

#[tokio::test(flavor = "multi_thread")]
async fn the_node_client_passes_its_tests() -> Result<()> {
    // Without the script that compiles the client again.
    let mut npm = npm::command(&npm::client().await?, "test --ignore-scripts");
    npm.env(program::BINARY_ENV, program::path()?);
    program::succeed(npm).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_client_does_the_tasks() -> Result<()> {
    let mut tasks = Command::new("node");
    tasks.arg(npm::client().await?.join("tasks.mjs"));
    // The client's own tests install its package and run the worker of its README.
    Stage::new().await?.run(tasks, None).await
}
