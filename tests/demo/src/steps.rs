//! The demonstration with one broker and the command line. A topic routes lines into two queues, a
//! message that fails twice becomes a dead letter, and a broker that is killed under load still has
//! everything that it acknowledged. A worker that is killed has each of its results once.

use std::io::{self, Write};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::ledger::Lines;
use millrace_test_kit::ports;
use millrace_test_kit::process::Process;

use crate::command_line::CommandLine;
use crate::output::{show, tell};
use crate::packages::{self, LockedPackage};
use crate::{Args, SHOP, exactly_once, page, traffic};

/// The topology file, relative to the clone.
const TOPOLOGY: &str = "crds/examples/dependencies.yaml";
const PUBLISH: &str =
    "publish topic/packages --lines --json-key name --json-subject origin --json-subject name";
/// The queues, which are named after the origin of their packages.
const REGISTRY: &str = "registry";
const WORKSPACE: &str = "workspace";
const DEAD: &str = "queue/default/workspace/dead";

/// Runs the demonstration.
///
/// # Errors
/// When a step has the wrong result.
pub(crate) async fn run(args: &Args) -> Result<()> {
    let packages = packages::read()?;
    let topology = std::fs::read_to_string(TOPOLOGY).context(TOPOLOGY)?;
    let page = ports::free()?;
    let mut node = Node::new(&format!(
        "{topology}---\n{SHOP}---{}",
        exactly_once::TOPOLOGY
    ))?;
    node.set(["--ui-listen", &page.to_string()]);
    let broker = node.start().await?;
    let server = broker.url();
    page::announce(page).await?;
    tell(&format!(
        "A broker serves at {server}, with {TOPOLOGY} and tests/demo/orders.yaml:"
    ));
    let millrace = CommandLine { server };
    show(millrace.run("list").await?);
    routing(&millrace, &packages).await?;
    dead_letter(&millrace, &packages).await?;
    let mut broker = killed_under_load(&millrace, &mut node, broker, &packages).await?;
    nothing_is_lost(&millrace, &packages).await?;
    exactly_once::run(&millrace).await?;
    if args.stay {
        return traffic::run(&millrace, page, || {
            ensure!(!broker.has_ended()?, "the broker has ended");
            Ok(())
        })
        .await;
    }
    broker.stop().await
}

/// Publishes a message for every package, and shows the queues that received them.
async fn routing(millrace: &CommandLine, packages: &[LockedPackage]) -> Result<()> {
    let count = packages.len();
    tell(&format!(
        "{count} packages of Cargo.lock, one JSON line each, go into topic/packages:"
    ));
    let said = millrace.run_with(PUBLISH, &text_of(packages)).await?;
    show(said.lines);
    show(said.stderr.lines());
    tell("The topic copied each into the queue whose pattern its subject matches:");
    let has_all = |table: &[String]| ready(table, REGISTRY) + ready(table, WORKSPACE) == count;
    show(millrace.until("list", has_all).await?);
    let all = format!("--ack --count {}", count_of(packages, REGISTRY));
    let lines = millrace.consume(REGISTRY, &all).await?;
    let belongs = |line: &String| line.contains(r#""origin":"registry""#);
    ensure!(
        lines.iter().all(belongs),
        "queue/{REGISTRY} has lines that do not belong there"
    );
    tell(&format!(
        "{} lines were consumed from queue/{REGISTRY}, each accepted.",
        lines.len()
    ));
    Ok(())
}

/// Lets one message fail as often as its queue allows.
async fn dead_letter(millrace: &CommandLine, packages: &[LockedPackage]) -> Result<()> {
    let all_but_one = format!("--ack --count {}", count_of(packages, WORKSPACE) - 1);
    millrace.consume(WORKSPACE, &all_but_one).await?;
    let failed = millrace.consume(WORKSPACE, "--retry --count 1").await?;
    ensure!(!failed.is_empty(), "nothing to fail");
    tell(&format!(
        "A consumer of queue/{WORKSPACE} fails with the last of its messages:"
    ));
    show(&failed);
    let again = millrace.consume(WORKSPACE, "--retry --count 1").await?;
    ensure!(again == failed, "another message came back: {again:?}");
    tell("It came back, and failed again. This queue allows no more, so it is a dead letter now:");
    let peek = format!("peek {DEAD}");
    show(millrace.until(&peek, |lines| !lines.is_empty()).await?);
    Ok(())
}

/// Kills the broker while all packages are published again, and returns its successor.
async fn killed_under_load(
    millrace: &CommandLine,
    node: &mut Node,
    broker: Broker,
    packages: &[LockedPackage],
) -> Result<Broker> {
    let mut command = millrace.command(PUBLISH)?;
    command.stdin(Stdio::piped());
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut publisher = Process::spawn(&mut command)?;
    let mut pipe = publisher.stdin.take().context("stdin is piped")?;
    let (before, after) = packages.split_at(packages.len() / 3);
    let (under_way, after) = after.split_at(after.len() / 2);
    pipe.write_all(text_of(before).as_bytes())?;
    let has_many = |table: &[String]| ready(table, REGISTRY) > before.len() / 2;
    millrace.until("list", has_many).await?;
    pipe.write_all(text_of(under_way).as_bytes())?;
    broker.kill();
    pipe.write_all(text_of(after).as_bytes())?;
    drop(pipe);
    tell("The same lines again. Under way, the broker is killed (kill -9), then started anew:");
    let broker = node.start().await?;
    let said = io::read_to_string(publisher.stderr.take().context("stderr is piped")?)?;
    let status = publisher.ended().await?;
    ensure!(status.success(), "the publisher failed: {said}");
    show(said.lines());
    Ok(broker)
}

/// Compares the acknowledged messages with those that arrive.
async fn nothing_is_lost(millrace: &CommandLine, packages: &[LockedPackage]) -> Result<()> {
    let mut ledger = Lines::default();
    for package in packages {
        ledger.acknowledge(&package.line, package.origin);
    }
    for queue in [REGISTRY, WORKSPACE] {
        for line in millrace.consume(queue, "--ack").await? {
            ledger.arrive(line, queue);
        }
    }
    ledger.verdict().good()?;
    tell("Everything that was acknowledged is there, and where it belongs:");
    show([ledger.summary()]);
    let dead = millrace.run(&format!("peek {DEAD} --format raw")).await?;
    ensure!(dead.len() == 1, "the dead letter did not survive: {dead:?}");
    tell("And the dead letter is still in its queue.");
    Ok(())
}

fn text_of(packages: &[LockedPackage]) -> String {
    let lines = packages.iter().map(|package| format!("{}\n", package.line));
    lines.collect()
}

fn count_of(packages: &[LockedPackage], origin: &str) -> usize {
    let of_origin = packages.iter().filter(|package| package.origin == origin);
    of_origin.count()
}

/// The first number in the row of a queue: messages that are ready for delivery.
pub(crate) fn ready(table: &[String], queue: &str) -> usize {
    let name = format!("queue/default/{queue} ");
    let row = table.iter().find(|line| line.contains(&name));
    let mut words = row.into_iter().flat_map(|row| row.split_whitespace());
    words.find_map(|word| word.parse().ok()).unwrap_or(0)
}
