//! Three of five brokers are lost for good, and one of the others has missed a change.

use std::net::SocketAddr;

use anyhow::Result;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;

use crate::given::{self, SOON, assert_has};

const QUEUE: &str = "queue/default/orders";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: orders}
";
const BEHIND: usize = 3;
const AHEAD: usize = 4;

/// Repeats a command until it succeeds.
async fn order(control: SocketAddr, line: &str) -> Result<String> {
    let attempt = async || Ok(given::order(control, line).await.ok());
    until(line, SOON, attempt).await
}

async fn the_survivors_go_on_together(do_both_restart: bool) -> Result<()> {
    let options = [["--shards", "2"], ["--replication", "5"]];
    let mut nodes = Nodes::new(5, TOPOLOGY, &options).await?;
    let (behind, ahead) = (ports::free()?, ports::free()?);
    for (node, port) in [(BEHIND, behind), (AHEAD, ahead)] {
        let disk = nodes.disk(node);
        disk.set(["--control-listen", &port.to_string()]);
    }
    nodes.start_all().await?;
    let mut ids = Vec::new();
    for node in 0..nodes.len() {
        let own = nodes.broker(node)?.control("")?.identify().await?;
        ids.push(format!("{:016x}", own.node_id));
    }
    // All three remaining brokers have to store what follows.
    nodes.kill(BEHIND);
    nodes.kill(0);
    order(ahead, &format!("drain {} --wait 0s", ids[0])).await?;
    let offset = given::publish(&nodes.client(AHEAD)?, QUEUE, "kept").await?;
    nodes.kill(1);
    nodes.kill(2);
    let mut launches = vec![(BEHIND, nodes.launch(BEHIND)?)];
    if do_both_restart {
        nodes.kill(AHEAD);
        launches.push((AHEAD, nodes.launch(AHEAD)?));
    }
    let without = ids[..BEHIND].join(" --without ");
    order(behind, &format!("restore --dry-run --without {without}")).await?;

    let recover = |node: usize| format!("recover --from {}", ids[node]);
    let refused = given::order(behind, &recover(BEHIND)).await.err();
    let later = format!("node {} has a later replica of shard 0", ids[AHEAD]);
    assert_has(&format!("{refused:?}"), &later);
    // The shards do not miss their leaders at the same moment.
    let mut said = String::new();
    while !(0..=2).all(|shard| said.contains(&format!("shard {shard} "))) {
        said += &order(ahead, &recover(AHEAD)).await?;
    }

    for (node, launch) in launches.into_iter().rev() {
        nodes.serves(node, launch).await?;
    }
    let taken = given::take(&nodes.client(BEHIND)?, QUEUE).await?;
    assert_eq!(taken.offset, offset);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_that_starts_waits_for_no_lost_broker_after_a_recovery() -> Result<()> {
    the_survivors_go_on_together(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_survivors_that_start_wait_for_no_lost_broker_after_a_recovery() -> Result<()> {
    the_survivors_go_on_together(true).await
}
