//! Tests Python clients that are generated from the protocol files.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use millrace_cluster_tests::cache;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::process::Process;
use millrace_test_kit::program;
use rustix::process::{Pid, Signal, kill_process};

use crate::given::{self, assert_has};

/// Creates a command for a Python program of the repository, with generated protocol code in the
/// directory `stubs`.
async fn python_program(program: &str, stubs: &Path) -> Result<Command> {
    let python = Environment::Default.interpreter().await?;
    let root = cache::source("");
    std::fs::create_dir_all(stubs)?;
    let mut generate = Command::new(&python);
    generate.arg("-m").arg("grpc_tools.protoc");
    generate.arg(format!("--proto_path={}", root.join("proto").display()));
    for kind in ["--python_out", "--grpc_python_out"] {
        generate.arg(format!("{kind}={}", stubs.display()));
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(root.join("proto/millrace/v1"))? {
        files.push(entry?.path());
    }
    files.sort();
    generate.args(&files);
    let generated = program::run(generate, "").await?;
    assert_eq!(generated.code, Some(0), "{}", generated.stderr);
    let mut command = Command::new(&python);
    command.arg(root.join(program)).env("PYTHONPATH", stubs);
    Ok(command)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_generated_from_the_protocol_files_works() -> Result<()> {
    let (node, broker) = given::broker().await?;
    let program = "tests/cluster/python/client.py";
    let mut client = python_program(program, &node.file("stubs")).await?;
    client.arg(broker.addresses().clients.to_string());
    let said = program::run(client, "").await?;

    assert_eq!(
        said.code,
        Some(0),
        "{}\n{}",
        said.lines.join("\n"),
        said.stderr
    );
    assert_has(&said.lines.join("\n"), "all good");
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_programs_in_the_documentation_work() -> Result<()> {
    let (node, broker) = given::broker().await?;
    let server = broker.addresses().clients.to_string();
    let stubs = node.file("stubs");
    let mut publisher = python_program("docs/examples/publisher.py", &stubs).await?;
    publisher.args([&server, "queue/default/orders"]);
    let said = program::run(publisher, "no JSON\n{\"id\": 7}\n").await?;
    assert_eq!(said.code, Some(0), "{}", said.stderr);

    let mut worker = python_program("docs/examples/worker.py", &stubs).await?;
    worker.args([&server, "queue/default/orders"]);
    worker.stdout(Stdio::piped());
    let mut worker = Process::spawn(&mut worker)?;
    let stdout = worker.stdout.take().context("stdout is piped")?;
    let line = tokio::task::spawn_blocking(move || BufReader::new(stdout).lines().next());
    let line = line.await?.context("the worker printed nothing")??;
    assert_eq!(line, "handled order 7");
    let pid = i32::try_from(worker.id()).ok().and_then(Pid::from_raw);
    kill_process(pid.context("a pid")?, Signal::TERM)?;

    assert_eq!(worker.ended().await?.code(), Some(0));
    let client = broker.client()?;
    assert!(given::is_empty(&client, "queue/default/orders").await?);
    let dead = given::take(&client, "queue/default/orders/dead").await?;
    assert_eq!(dead.message.payload, "no JSON");
    let death = dead.message.death.context("a dead letter says why")?;
    assert_has(&death.note, "no JSON");
    broker.stop().await
}
