//! Clients for Amazon SQS other than today's boto3, and programs that combine them with others.
//! They run in `cargo xtask test --long sqs`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::python::Environment;
use millrace_cluster_tests::{cache, java, npm};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::program;

use crate::sqs;

const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: orders}
spec: {}
";
/// The signatures of requests are checked with this access key.
const ACCESS: &str = "
users:
- name: service
  token: of-service
  accessKey: {id: AKSERVICE, secret: secret-of-service}
rights:
- {users: [service], verbs: [publish, consume, declare], queues: [default/orders]}
- {users: [service], verbs: [publish, consume, declare], topics: [default/news]}
";

/// Path of a file of the clients.
fn source(name: &str) -> PathBuf {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("sqs");
    clients.join(name)
}

/// Starts a broker with the port for SQS, and returns its URL.
pub(crate) async fn start(node: &mut Node) -> Result<(Broker, String)> {
    node.set(["--sqs-listen", "127.0.0.1:0"]);
    let broker = node.start().await?;
    let address = broker.addresses().sqs.context("the port for SQS")?;
    Ok((broker, format!("http://{address}")))
}

/// Runs a client to its end. Its last line has to be `all good`.
pub(crate) async fn succeed(mut client: Command) -> Result<()> {
    // Without this, an SDK may ask the machine's cloud for settings.
    client.env("AWS_EC2_METADATA_DISABLED", "true");
    let said = program::run(client, "").await?;
    let is_good = said.code == Some(0) && said.lines.last().is_some_and(|line| line == "all good");
    ensure!(is_good, "{}\n{}", said.lines.join("\n"), said.stderr);
    Ok(())
}

/// Runs a client that signs its requests, against a broker that checks the signatures.
async fn signing(mut client: Command) -> Result<()> {
    let mut node = Node::new(TOPOLOGY)?.with(["--client-objects", "10"]);
    let access = node.file("access.yaml");
    fs::write(&access, ACCESS)?;
    node.set(["--auth", access.to_str().context("the path is no text")?]);
    let (broker, url) = start(&mut node).await?;
    client.arg(url);
    succeed(client).await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_of_the_year_2022_works_with_the_older_protocol() -> Result<()> {
    sqs::serve(Environment::Boto3Of2022.interpreter().await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_the_sdk_for_javascript_works() -> Result<()> {
    let install = async |folder: &Path| {
        // Node searches packages beside the program.
        for name in ["client.js", "package.json", "package-lock.json"] {
            fs::copy(source("node").join(name), folder.join(name))?;
        }
        program::succeed(npm::command(folder, "ci --ignore-scripts")).await
    };
    let folder = cache::prepared("sqs-node", &["tests/cluster/sqs/node"], install).await?;
    let mut client = Command::new("node");
    client.arg(folder.join("client.js"));
    signing(client).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_the_sdk_for_go_works() -> Result<()> {
    let build = async |folder: &Path| {
        let mut go = Command::new("go");
        go.current_dir(source("go"));
        go.args(["build", "-o"]).arg(folder.join("client")).arg(".");
        program::succeed(go).await
    };
    let folder = cache::prepared("sqs-go", &["tests/cluster/sqs/go"], build).await?;
    signing(Command::new(folder.join("client"))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_the_sdk_for_java_works() -> Result<()> {
    let install = async |folder: &Path| {
        fs::copy(source("java/pom.xml"), folder.join("pom.xml"))?;
        let goal = "dependency:copy-dependencies -DoutputDirectory=dependency";
        java::maven(folder, goal).await
    };
    let folder = cache::prepared("sqs-java", &["tests/cluster/sqs/java"], install).await?;
    let mut client = Command::new("java");
    client
        .args(["-XX:TieredStopAtLevel=1", "-Dfile.encoding=UTF-8", "-cp"])
        .arg(folder.join("dependency/*"))
        .arg(source("java/Client.java"));
    signing(client).await
}

/// Celery creates its queue by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_celery_worker_retries_and_waits() -> Result<()> {
    with_celery("sqs_celery.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn kombu_fans_out_through_sns() -> Result<()> {
    with_celery("sns_kombu.py").await
}

async fn with_celery(name: &str) -> Result<()> {
    let python = Environment::Celery.interpreter().await?;
    let mut node = Node::new(TOPOLOGY)?.with(["--client-objects", "10"]);
    let (broker, url) = start(&mut node).await?;
    let mut worker = Command::new(python);
    worker.arg(script(name)).arg(url.replace("http://", ""));
    succeed(worker).await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_go_between_boto3_and_a_worker_with_grpc() -> Result<()> {
    let mut client = Command::new(sqs::python().await?);
    let mut node = Node::new(TOPOLOGY)?;
    let (broker, url) = start(&mut node).await?;
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/clients/python/src");
    client
        .env("PYTHONPATH", own)
        .env("PYTHONDONTWRITEBYTECODE", "1");
    client
        .arg(script("sqs_worker.py"))
        .args([url, broker.url()]);
    succeed(client).await?;
    broker.stop().await
}

/// Path of a Python program of the tests.
pub(crate) fn script(name: &str) -> PathBuf {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("python");
    scripts.join(name)
}
