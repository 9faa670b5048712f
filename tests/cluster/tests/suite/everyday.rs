//! `cargo xtask test --long everyday`: real frameworks raise no finding or alert in twenty healthy
//! minutes, and each is named when it breaks. So is each way to lose a message.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::python::Environment;
use millrace_cluster_tests::{cache, java};
use millrace_test_kit::broker::Node;
use millrace_test_kit::{ports, program};

const POM: &str = "tests/cluster/everyday/pom.xml";
const HEALTHY_SECONDS: &str = "1200";

#[tokio::test(flavor = "multi_thread")]
async fn python_and_java_frameworks_need_a_look_only_when_they_break() -> Result<()> {
    let install = async |folder: &Path| {
        fs::copy(cache::source(POM), folder.join("pom.xml"))?;
        java::maven(folder, "dependency:copy-dependencies -DoutputDirectory=lib").await
    };
    let jars = cache::prepared("everyday-java", &[POM], install).await?;
    let mut driver = Command::new(Environment::Everyday.interpreter().await?);
    driver.arg(cache::source("tests/cluster/python/everyday.py"));
    driver
        .arg(program::path()?)
        .arg(jars.join("lib"))
        .arg(HEALTHY_SECONDS);
    program::succeed(driver).await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_clients_lose_messages_in_every_way_and_each_is_a_finding() -> Result<()> {
    let mut node = Node::new("")?.with(["--client-objects", "99"]);
    node.set(["--verdict-hold", "2s"]);
    let mut fronts = Vec::new();
    for option in ["--amqp-listen", "--kafka-listen", "--mqtt-listen"] {
        let address = ports::free()?;
        node.set([option, &address.to_string()]);
        fronts.push(address.port().to_string());
    }
    let broker = node.start().await?;
    let mut driver = Command::new(Environment::Recorded.interpreter().await?);
    driver.arg(cache::source("tests/cluster/python/losses.py"));
    driver.arg(program::path()?).arg(broker.url()).args(fronts);
    program::succeed(driver).await?;
    broker.stop().await
}
