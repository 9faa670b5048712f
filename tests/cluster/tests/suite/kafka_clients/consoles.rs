//! What a monitor sees of the replicas.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;
use millrace_test_kit::volume::Volume;

use super::{python, succeed};

const TOPIC: &str = "topic/default/events";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 1}
";

async fn monitor(broker: &str, in_sync: &str) -> Result<Command> {
    let mut monitor = python(Environment::Kafka, "kafka_monitor.py").await?;
    monitor.args([broker, in_sync]);
    Ok(monitor)
}

#[tokio::test(flavor = "multi_thread")]
async fn python_finds_a_replica_whose_disk_hangs_out_of_sync() -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    let (mut brokers, mut volumes) = (Vec::new(), Vec::new());
    for node in 0..nodes.len() {
        brokers.push(ports::free()?.to_string());
        let disk = nodes.disk(node);
        disk.set(["--kafka-listen", &brokers[node]]);
        volumes.push(Volume::mount(&disk.data_dir(), &disk.file("backing"))?);
    }
    nodes.start_all().await?;
    nodes.whole().await?;
    succeed(monitor(&brokers[0], "3").await?).await?;
    let leader = nodes.leader_of(TOPIC).await?;
    let (slow, other) = (&volumes[(leader + 1) % 3], &brokers[(leader + 2) % 3]);

    slow.slow_down(Duration::from_secs(20));
    succeed(monitor(other, "2").await?).await?;
    slow.heal();
    succeed(monitor(other, "3").await?).await?;
    nodes.stop_all().await
}
