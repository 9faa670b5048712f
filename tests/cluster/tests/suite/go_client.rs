//! The project's own Go client: its formatting, its vet, and its tests, which start brokers; and
//! its installation.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail, ensure};
use millrace_test_kit::program;

use crate::tasks::{self, REPOSITORY_URL, Repository, Stage};

#[tokio::test(flavor = "multi_thread")]
async fn the_go_client_passes_its_linters_and_tests() -> Result<()> {
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/clients/go");
    for (name, arguments) in [
        ("go", "version"),
        ("gofmt", "-l . ../../../docs/examples/tasks"),
        ("go", "vet ./..."),
        ("go", "test -count=1 ./..."),
    ] {
        let mut command = Command::new(name);
        command.current_dir(&client).args(arguments.split(' '));
        command.env("MILLRACE_BIN", program::path()?);
        let said = program::run(command, "").await;
        if arguments == "version" && said.is_err() {
            bail!("go is not installed");
        }
        let said = said?;
        let told = said.lines.join("\n");
        let is_fine = said.code == Some(0) && (name != "gofmt" || told.is_empty());
        ensure!(is_fine, "{name} {arguments}\n{told}\n{}", said.stderr);
    }
    Ok(())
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
