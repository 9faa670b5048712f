//! Backups of a cluster that has lost the only replica of a queue.

use anyhow::{Result, ensure};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::program;

use super::super::grown::client;
use super::super::place::Place;

const TOPOLOGY: &str = "
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: orders}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: scratch}, spec: {replication: 1}}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_queue_costs_only_itself_and_its_last_backup_goes_only_by_name() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let place = Place::of_directory(directory.path());
    let mut nodes = Nodes::new(3, TOPOLOGY, &[["--shards", "2"]]).await?;
    nodes.start_all().await?;
    let lost = nodes.leader_of("queue/default/scratch").await?;
    let other = (lost + 1) % 3;
    for queue in ["orders", "scratch"] {
        client(
            nodes.broker(other)?,
            &format!("publish queue/{queue} --message before"),
        )
        .await?;
    }
    let whole = place.back_up(nodes.broker(other)?, "").await?.name;
    nodes.kill(lost);
    let create = place.create(nodes.broker(other)?, "--keep-last 1 --timeout 45s")?;
    let said = program::run(create, "").await?;
    let is_named = said.stderr.contains("lacks \"queue/default/scratch\"");
    ensure!(said.code == Some(1) && is_named, "{said:?}");
    drop(nodes);

    place.succeed("prune --keep-last 1").await?;
    place.succeed(&format!("verify {whole}")).await?;
    place.succeed(&format!("prune --backup {whole}")).await?;
    assert_eq!(place.list().await?, said.lines);

    let mut node = Node::new(TOPOLOGY)?;
    place.restore_on(&mut node, "latest");
    let broker = node.start().await?;
    assert!(
        client(&broker, "peek queue/orders")
            .await?
            .contains("before")
    );
    client(&broker, "publish queue/scratch --message after").await?;
    let found = client(&broker, "peek queue/scratch").await?;
    assert!(
        found.contains("after") && !found.contains("before"),
        "{found}"
    );
    Ok(())
}
