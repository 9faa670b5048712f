//! A broker without a replica of a queue serves it, whichever other broker is lost.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use millrace_client::{Client, ClientOptions};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;

use crate::given::{self, SOON};

const QUEUE: &str = "queue/default/orders";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: orders}
";

async fn each_broker_serves_without_any_other(is_frozen: bool) -> Result<()> {
    let mut nodes = Nodes::new(5, TOPOLOGY, &[["--shards", "2"]]).await?;
    nodes.start_all().await?;
    for lost in 0..nodes.len() {
        nodes.whole().await?;
        match is_frozen {
            true => nodes.pause(lost)?,
            false => nodes.kill(lost),
        }

        let others = Vec::from_iter((0..nodes.len()).filter(|node| *node != lost));
        // Kafka's clients are refused anywhere but at the leader that a broker names.
        until("all to name one leader", SOON, async || {
            let mut named = BTreeSet::new();
            for node in &others {
                named.insert(nodes.ask_leader(nodes.broker(*node)?, QUEUE).await?);
            }
            let agreed = named.pop_first().flatten().filter(|_| named.is_empty());
            Ok(agreed.filter(|leader| *leader != lost))
        })
        .await?;
        for node in others {
            let options = ClientOptions::new(nodes.broker(node)?.url());
            let client = Client::connect(options.no_direct())?;
            let published = given::publish(&client, QUEUE, "order").await;
            published.with_context(|| format!("through node {node} without node {lost}"))?;
        }

        match is_frozen {
            true => nodes.resume(lost)?,
            false => nodes.start(lost).await?,
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_broker_serves_while_another_is_down() -> Result<()> {
    each_broker_serves_without_any_other(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_broker_serves_while_another_is_frozen() -> Result<()> {
    each_broker_serves_without_any_other(true).await
}
