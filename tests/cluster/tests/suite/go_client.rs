//! Millrace's own Go client: its tests, which start brokers, and its installation.

use std::fs;
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::cache;
use millrace_test_kit::program;

use crate::tasks::{self, REPOSITORY_URL, Repository, Stage};

#[tokio::test(flavor = "multi_thread")]
async fn the_go_client_passes_its_tests() -> Result<()> {
    let mut go = Command::new("go");
    go.current_dir(cache::source("proto/clients/go"));
    go.args(["test", "-count=1", "./..."]);
    go.env(program::BINARY_ENV, program::path()?);
    program::succeed(go).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_go_client_is_installed_from_git_and_does_the_tasks() -> Result<()> {
    let repository = Repository::with("go").await?;
    let stage = Stage::new().await?;
    let tasks = fs::read_to_string(tasks::source("tasks.go"))?;
    for (name, source) in [("tasks", tasks), ("worker", stage.readme_program("go")?)] {
        fs::create_dir_all(repository.file(&format!("shop/{name}")))?;
        fs::write(repository.file(&format!("shop/{name}/main.go")), source)?;
    }
    let module = REPOSITORY_URL.trim_start_matches("https://");
    for arguments in [
        "mod init shop",
        &format!("mod edit -replace millrace.dev/client={module}.git/proto/clients/go@main"),
        "mod tidy",
        "build -o ../bin/ ./...",
    ] {
        let mut go = repository.command("go", arguments);
        go.current_dir(repository.file("shop"));
        go.env("GOPRIVATE", module.to_owned() + ".git");
        program::succeed(go).await?;
    }

    let [tasks, readme] = ["bin/tasks", "bin/worker"].map(|name| repository.file(name));
    stage
        .run(Command::new(tasks), Some(Command::new(readme)))
        .await
}
