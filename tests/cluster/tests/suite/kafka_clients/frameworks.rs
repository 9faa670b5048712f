//! Kafka's programs that need compaction or transactions. `kafka_frameworks.py` runs and checks
//! them. Their topics have fixed names, so a control has to be new for each run.

use anyhow::Result;
use millrace_cluster_tests::kafka::{KafkaBroker, java_with};
use millrace_cluster_tests::python::Environment;

use super::{python, succeed};

/// Runs a scenario with the libraries of a project, on the brokers with these addresses.
async fn run(scenario: &str, project: &str, brokers: &[&str]) -> Result<()> {
    let java = java_with(project).await?;
    let mut driver = python(Environment::Kafka, "kafka_frameworks.py").await?;
    driver.arg(scenario).args(brokers).arg("--");
    driver.arg(java.get_program()).args(java.get_args());
    succeed(driver).await
}

async fn on_one_broker(scenario: &str, project: &str) -> Result<()> {
    let broker = KafkaBroker::start().await?;
    run(scenario, project, &[&broker.address]).await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_runs_the_java_tester_of_log_compaction() -> Result<()> {
    on_one_broker("compaction", "tools").await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_runs_the_java_smoke_test_of_streams() -> Result<()> {
    on_one_broker("streams", "streams").await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_runs_the_java_smoke_test_of_streams_exactly_once() -> Result<()> {
    on_one_broker("streams_exactly_once", "streams").await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_kills_the_java_copier_with_transactions() -> Result<()> {
    on_one_broker("copier", "tools").await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_shows_and_ends_a_transaction_with_the_java_tool() -> Result<()> {
    on_one_broker("transactions_tool", "tools").await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_restarts_a_java_worker_of_connect() -> Result<()> {
    on_one_broker("connect", "connect").await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_follows_postgresql_with_the_java_connector_of_debezium() -> Result<()> {
    on_one_broker("debezium", "debezium").await
}

/// With a control, the topic moves from Kafka to Millrace.
#[tokio::test(flavor = "multi_thread")]
async fn python_moves_a_topic_and_its_group_with_the_java_mirror_maker() -> Result<()> {
    let (old, new) = (KafkaBroker::start().await?, KafkaBroker::millrace().await?);
    run("mirror", "connect", &[&old.address, &new.address]).await?;
    old.stop().await?;
    new.stop().await
}
