//! The chain of workers with commits, between a producer and a consumer of librdkafka.
//! `MILLRACE_CHAIN_MESSAGES` and `MILLRACE_CHAIN_KILLS` change its size.

use anyhow::Result;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;

use super::{python, succeed};
use crate::commit::chain;

fn size(variable: &str, default: u64) -> Result<u64> {
    Ok(std::env::var(variable).map_or(Ok(default), |it| it.parse())?)
}

#[tokio::test(flavor = "multi_thread")]
async fn python_gets_each_result_once_through_two_queues_and_many_kills() -> Result<()> {
    let count = size("MILLRACE_CHAIN_MESSAGES", 20_000)?;
    let mut nodes = Nodes::new(3, chain::TOPOLOGY, &[]).await?;
    let addresses = [ports::free()?, ports::free()?, ports::free()?].map(|it| it.to_string());
    for (node, address) in addresses.iter().enumerate() {
        nodes.disk(node).set(["--kafka-listen", address]);
    }
    nodes.start_all().await?;
    nodes.whole().await?;
    let kafka = async |verb: &str| {
        let mut client = python(Environment::Kafka, "kafka_chain.py").await?;
        client.args([addresses.join(","), verb.into(), count.to_string()]);
        succeed(client).await
    };

    kafka("produce").await?;
    chain::run(&mut nodes, count, size("MILLRACE_CHAIN_KILLS", 20)?).await?;
    kafka("check").await
}
