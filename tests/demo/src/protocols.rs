//! Sends one order through real clients of Kafka, AMQP, SQS and gRPC, on three brokers of which one
//! is killed. `python/order.py` has the clients, and checks what each of them sees.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::python::Environment;
use millrace_test_kit::{cache, ports, program};

use crate::command_line::CommandLine;
use crate::output::{show, tell};
use crate::{Args, SHOP, page, traffic};

const BROKERS: usize = 3;
/// Time limit of a step. The clients' own limits are shorter, and give better errors.
const STEP_LIMIT: Duration = Duration::from_secs(180);

/// The addresses of one broker.
struct Listeners {
    grpc: SocketAddr,
    kafka: SocketAddr,
    amqp: SocketAddr,
    sqs: SocketAddr,
    page: SocketAddr,
}

/// The interpreter that has the clients.
struct Python(PathBuf);

/// Runs the demonstration.
///
/// # Errors
/// When the clients cannot be installed, or a step has the wrong result.
pub(crate) async fn run(args: &Args) -> Result<()> {
    tell("The first run installs confluent-kafka, pika, boto3 and grpcio into the cache.");
    let python = Environment::Demo.interpreter().await;
    let python = Python(python.context("cannot install the clients for Python")?);
    let mut nodes = Nodes::new(BROKERS, SHOP, &[]).await?;
    let listeners = (0..BROKERS).map(|node| Listeners::reserve(nodes.disk(node)));
    let brokers = listeners.collect::<Result<Vec<_>>>()?;
    nodes.start_all().await?;
    nodes.whole().await?;
    for node in 0..BROKERS {
        for address in ["topic/default/orders", "queue/default/mails"] {
            nodes.knows(node, address).await?;
        }
    }
    tell("Three brokers run with tests/demo/orders.yaml: topic/orders feeds three queues.");
    let first = &brokers[0];
    page::announce(first.page).await?;
    one_order(&python, &mut nodes, &brokers).await?;
    if args.stay {
        tell(&format!(
            "Clients can connect: Kafka at {}, AMQP at {}, SQS at http://{}",
            first.kafka, first.amqp, first.sqs
        ));
        let server = nodes.broker(0)?.url();
        return traffic::run(&CommandLine { server }, first.page, || nodes.all_run()).await;
    }
    nodes.all_run()
}

async fn one_order(python: &Python, nodes: &mut Nodes, brokers: &[Listeners]) -> Result<()> {
    tell("Kafka (confluent-kafka) produces one order to topic/orders:");
    python.step("produce", brokers[0].kafka).await?;
    tell("AMQP (pika) works on its copy in queue/billing, and fails once:");
    python.step("bill", brokers[1].amqp).await?;
    tell("SQS (boto3) takes its copy from queue/shipping:");
    python.step("begin_shipping", brokers[2].sqs).await?;

    let killed = nodes.leader_of("queue/default/shipping").await?;
    nodes.kill(killed);
    tell(&format!(
        "Broker {killed}, the leader of queue/shipping, is killed (kill -9)."
    ));
    let successor = nodes.leader_of("queue/default/shipping").await?;
    tell(&format!("Broker {successor} takes over, and SQS goes on:"));
    python.step("ship", brokers[successor].sqs).await?;
    tell("gRPC (Millrace's client) works on queue/mails with two brokers left, and always fails:");
    python.step("mail", brokers[successor].grpc).await?;

    nodes.start(killed).await?;
    nodes.whole().await?;
    tell(&format!(
        "Broker {killed} is started again and catches up. Clients ask it for the outcome:"
    ));
    python.step("count", brokers[killed].sqs).await?;
    python.step("replay", brokers[killed].kafka).await?;
    tell("Checked: the order is stored once, billed and shipped, and its mail is a dead letter.");
    Ok(())
}

impl Listeners {
    /// Reserves the ports, and adds them to the options of the node.
    fn reserve(node: &mut Node) -> Result<Self> {
        let grpc = ports::free()?;
        node.set_address(grpc);
        let mut listen = |option: &str| -> Result<SocketAddr> {
            let address = ports::free()?;
            node.set([option, &address.to_string()]);
            Ok(address)
        };
        Ok(Self {
            grpc,
            kafka: listen("--kafka-listen")?,
            amqp: listen("--amqp-listen")?,
            sqs: listen("--sqs-listen")?,
            page: listen("--ui-listen")?,
        })
    }
}

impl Python {
    async fn step(&self, name: &str, broker: SocketAddr) -> Result<()> {
        let mut command = Command::new(&self.0);
        command.arg(cache::source("tests/demo/python/order.py"));
        command.args([name, &broker.to_string()]).env_clear();
        command.env("PYTHONPATH", cache::source("proto/clients/python/src"));
        command.envs([
            ("PYTHONDONTWRITEBYTECODE", "1"),
            // boto3 must read neither the user's settings nor the metadata of the machine's cloud.
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);
        let said = tokio::time::timeout(STEP_LIMIT, program::run(command, "")).await;
        let said = said.with_context(|| format!("the step {name} took over {STEP_LIMIT:?}"))??;
        show(said.lines);
        ensure!(said.code == Some(0), "the step {name}: {}", said.stderr);
        Ok(())
    }
}
