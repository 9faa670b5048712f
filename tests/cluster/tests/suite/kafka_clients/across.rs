//! Messages between Kafka's Java client and a client of gRPC.

use std::fs;

use anyhow::{Result, ensure};
use millrace_cluster_tests::cache;
use millrace_cluster_tests::kafka::tool;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::broker::Node;
use millrace_test_kit::{ports, program};

use super::{python, succeed};

const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: answers}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec: {bindings: [{topic: {name: orders}}]}
";
const CODECS: [&str; 4] = ["gzip", "snappy", "lz4", "zstd"];
/// Number of records in each compression.
const RECORDS: usize = 50;

#[tokio::test(flavor = "multi_thread")]
async fn compressed_java_records_reach_a_python_worker_and_its_answer_comes_back() -> Result<()> {
    let address = ports::free()?.to_string();
    let mut node = Node::new(TOPOLOGY)?.with(["--kafka-listen", &address]);
    let (broker, settings) = (node.start().await?, node.file("producer.properties"));
    for codec in CODECS {
        fs::write(
            &settings,
            format!("compression.type={codec}\nlinger.ms=500\nretries=100"),
        )?;
        let line = format!(
            "VerifiableProducer --bootstrap-server {address} --topic orders \
             --max-messages {RECORDS} --command-config {}",
            settings.display()
        );
        program::succeed(tool(&line).await?).await?;
    }

    let mut worker = python(Environment::Default, "kafka_worker.py").await?;
    worker.env("PYTHONPATH", cache::source("proto/clients/python/src"));
    worker.env("PYTHONDONTWRITEBYTECODE", "1");
    worker.args([broker.url(), CODECS.len().to_string(), RECORDS.to_string()]);
    succeed(worker).await?;

    let line = format!(
        "VerifiableConsumer --bootstrap-server {address} --topic answers --group-id java \
         --max-messages 1 --verbose"
    );
    let lines = program::run(tool(&line).await?, "").await?.lines;
    let answer = r#""key":"customer-7","value":"billed""#;
    ensure!(lines.iter().any(|line| line.contains(answer)), "{lines:?}");
    broker.stop().await
}
