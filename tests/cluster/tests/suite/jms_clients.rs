//! Clients of AMQP 1.0 other than Proton, on three brokers. A program first passes against ActiveMQ
//! Artemis, which shows that it expects what is right. They run in `cargo xtask test --long jms`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_cluster_tests::python::Environment;
use millrace_cluster_tests::{cache, java, npm};
use millrace_proto::v1::summary::Stats;
use millrace_test_kit::fronts::Subprocess;
use millrace_test_kit::ledger::{Id, Ledger, Outcome, Plan, Seen};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;
use millrace_test_kit::{ports, program};
use serde_json::json;
use tempfile::TempDir;

const FOLDER: &str = "tests/cluster/jms";
const ORDERS: &str = "queue/default/orders";
const RESULTS: [&str; 2] = ["queue/default/invoices", "queue/default/shipments"];

#[tokio::test(flavor = "multi_thread")]
async fn qpid_jms_for_java_finds_what_it_expects_of_artemis() -> Result<()> {
    passes_with_both(async || java_class("Cases").await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_java_evaluator_agrees_on_random_selectors() -> Result<()> {
    passes_with_both(async || java_class("Selectors").await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rhea_for_javascript_finds_what_it_expects_of_artemis() -> Result<()> {
    let install = async |folder: &Path| {
        // Node searches packages beside the program.
        for name in ["cases.js", "package.json", "package-lock.json"] {
            fs::copy(source("node").join(name), folder.join(name))?;
        }
        program::succeed(npm::command(folder, "ci --ignore-scripts")).await
    };
    let folder = cache::prepared("jms-node", &[&format!("{FOLDER}/node")], install).await?;
    let cases = async || {
        let mut node = Command::new("node");
        node.arg(folder.join("cases.js"));
        Ok(node)
    };
    passes_with_both(cases).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_for_go_finds_what_it_expects_of_artemis() -> Result<()> {
    let build = async |folder: &Path| {
        let mut go = Command::new("go");
        go.current_dir(source("go"));
        go.args(["build", "-buildvcs=false", "-o"]);
        go.arg(folder.join("cases")).arg(".");
        program::succeed(go).await
    };
    let folder = cache::prepared("jms-go", &[&format!("{FOLDER}/go")], build).await?;
    passes_with_both(async || Ok(Command::new(folder.join("cases")))).await
}

/// Artemis has no `/management`.
#[tokio::test(flavor = "multi_thread")]
async fn rabbitmqs_python_client_declares_binds_and_deletes() -> Result<()> {
    let mut cases = Command::new(Environment::RabbitmqAmqp1.interpreter().await?);
    let (mut nodes, ports) = three_brokers().await?;
    cases.arg(source("rabbitmq_cases.py")).arg(ports);
    program::succeed(cases).await?;
    nodes.all_run()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_java_listener_of_spring_handles_each_order_once_while_brokers_fail() -> Result<()> {
    let artemis = Artemis::start().await?;
    let mut shop = Shop::start(&artemis.port).await?;
    let outcomes = shop.stop_orders().await?;
    shop.judge(outcomes).await?;
    drop(artemis);

    let (mut nodes, ports) = three_brokers().await?;
    let mut shop = Shop::start(&ports).await?;
    for node in 0..nodes.len() {
        nodes.stop(node).await?;
        shop.works().await?;
        nodes.start(node).await?;
        nodes.whole().await?;
    }
    for queue in [ORDERS, RESULTS[0], RESULTS[1]] {
        let leader = nodes.leader_of(queue).await?;
        nodes.kill(leader);
        shop.works().await?;
        nodes.start(leader).await?;
        nodes.whole().await?;
    }
    let (outcomes, client) = (shop.stop_orders().await?, nodes.client(0)?);
    let empty = until("the last order", Duration::from_secs(120), async || {
        let described = client.admin().describe(ORDERS).await.ok();
        Ok(match described.and_then(|it| it.summary?.stats) {
            Some(Stats::Queue(it)) if it.ready + it.in_flight + it.delayed == 0 => Some(()),
            _ => None,
        })
    });
    empty.await?;
    shop.judge(outcomes).await?;
    nodes.all_run()
}

struct Artemis {
    port: String,
    _process: Subprocess,
    _folder: TempDir,
}

impl Artemis {
    async fn start() -> Result<Self> {
        let mut command = java_class("Artemis").await?;
        let (port, folder) = (ports::free()?.port().to_string(), tempfile::tempdir()?);
        command.arg(&port).arg(folder.path());
        let mut process = Subprocess::start(command)?;
        // It prints one line, once it listens.
        ensure!(process.ask::<bool>(json!("ready")).await?);
        Ok(Self {
            port,
            _process: process,
            _folder: folder,
        })
    }
}

/// The program `Shop.java`.
struct Shop(Subprocess);

impl Shop {
    async fn start(ports: &str) -> Result<Self> {
        let mut command = java_class("Shop").await?;
        command.arg(ports);
        let mut shop = Self(Subprocess::start(command)?);
        shop.works().await?;
        Ok(shop)
    }

    async fn works(&mut self) -> Result<()> {
        let works: bool = self.0.ask(json!("work")).await?;
        ensure!(works, "the listener handles no more orders");
        Ok(())
    }

    async fn stop_orders(&mut self) -> Result<Vec<Outcome>> {
        self.0.ask(json!("stop")).await
    }

    async fn judge(mut self, outcomes: Vec<Outcome>) -> Result<()> {
        let mut ledger = Ledger::default();
        let mut plan = Plan::once(RESULTS[0]);
        plan.places.push(RESULTS[1].to_owned());
        for (id, outcome) in (0..).zip(outcomes) {
            ledger.sending(id, plan.clone());
            ledger.published_as(id, outcome);
        }
        let mut results: [Vec<Id>; 2] = self.0.ask(json!("read")).await?;
        for (queue, ids) in RESULTS.into_iter().zip(&mut results) {
            ids.sort_unstable();
            for (offset, id) in (0..).zip(ids) {
                let seen = Seen {
                    at: (0, offset),
                    id: Some(*id),
                    attempts: 0,
                    acquired: 1,
                    death: None,
                };
                ledger.seen(queue, seen);
            }
        }
        println!("{}", ledger.verdict().good()?.line());
        // This also holds for the orders whose outcome is unknown.
        ensure!(results[0] == results[1], "an order has only one result");
        Ok(())
    }
}

/// The program takes the name of the broker and its ports.
async fn passes_with_both(command: impl AsyncFn() -> Result<Command>) -> Result<()> {
    let (mut control, artemis) = (command().await?, Artemis::start().await?);
    control.args(["artemis", &artemis.port]);
    program::succeed(control).await?;
    drop(artemis);

    let (mut cases, (mut nodes, ports)) = (command().await?, three_brokers().await?);
    cases.args(["millrace", &ports]);
    program::succeed(cases).await?;
    nodes.all_run()
}

/// Also returns the ports for AMQP, separated by commas.
async fn three_brokers() -> Result<(Nodes, String)> {
    let topology = fs::read_to_string(source("topology.yaml"))?;
    let mut nodes = Nodes::new(3, &topology, &[["--client-objects", "1000"]]).await?;
    let addresses = [ports::free()?, ports::free()?, ports::free()?];
    for (node, address) in addresses.iter().enumerate() {
        let disk = nodes.disk(node);
        disk.set(["--amqp-listen", &address.to_string()]);
    }
    nodes.start_all().await?;
    nodes.whole().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, "queue/default/work").await?;
    }
    Ok((nodes, addresses.map(|it| it.port().to_string()).join(",")))
}

async fn java_class(name: &str) -> Result<Command> {
    let build = async |folder: &Path| {
        fs::copy(source("java/pom.xml"), folder.join("pom.xml"))?;
        let goal = "dependency:copy-dependencies -DoutputDirectory=dependency";
        java::maven(folder, goal).await?;
        let mut javac = Command::new("javac");
        javac.current_dir(folder);
        javac.args("-encoding UTF-8 -cp dependency/* -d classes".split(' '));
        let files = cache::files(&source("java"))?;
        javac.args(files.iter().filter(|it| !it.ends_with("pom.xml")));
        program::succeed(javac).await
    };
    let folder = cache::prepared("jms-java", &[&format!("{FOLDER}/java")], build).await?;
    let classes = format!("{0}/classes:{0}/dependency/*", folder.display());
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    java.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    java.args(["-cp", &classes, name]);
    Ok(java)
}

fn source(name: &str) -> PathBuf {
    cache::source(FOLDER).join(name)
}
