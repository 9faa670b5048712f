//! Runs the `console` blocks of the README and the guides with `tests/cluster/manual/play.py`.

use std::fs;
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::python::Environment;
use millrace_cluster_tests::{cache, kafka};
use millrace_test_kit::program;

use crate::given::assert_has;

async fn runner() -> Result<Command> {
    let mut runner = Command::new(Environment::Default.interpreter().await?);
    runner.current_dir(cache::source(""));
    runner.args(["-B", "-u", "tests/cluster/manual/play.py"]);
    runner.arg(program::path()?);
    Ok(runner)
}

#[tokio::test]
async fn every_block_does_what_its_page_says_or_is_marked() -> Result<()> {
    let mut runner = runner().await?;
    runner.env("KAFKA_JARS", kafka::libraries("tools").await?);
    program::succeed(runner).await
}

#[tokio::test]
async fn wrong_blocks_and_marks_fail() -> Result<()> {
    let cases = [
        ("", "millrace peek queue/absent", "ends with code 4"),
        ("", "millrace list --absent | cat", "ends with code 2"),
        ("", "echo one\ntwo", "does not print: two"),
        ("", "seq 2\n2\n1", "does not print: 1"),
        ("", "helm list", "needs the mark"),
        ("", "millrace serve --absent", "ended before: is_ready"),
        ("<!-- then: false -->", "true", "exit code 1"),
        ("<!-- not run -->", "true", "is no mark"),
        ("<!-- not run `gone`: old -->", "true", "fits no command"),
    ];
    let folder = tempfile::tempdir()?;
    let page = folder.path().join("page.md");
    for (mark, command, fault) in cases {
        fs::write(&page, format!("{mark}\n```console\n$ {command}\n```\n"))?;
        let mut runner = runner().await?;
        runner.arg(&page);
        let said = program::run(runner, "").await?;
        assert_has(&said.lines.join("\n"), fault);
        assert_eq!(said.code, Some(1), "{command}: {}", said.stderr);
    }
    Ok(())
}
