//! The number of shards: its default, and a busy cluster that gets more and is then restored.

use anyhow::{Result, ensure};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::program::{self, Said};

use super::place::Place;
use super::restored;
use super::traffic::{TOPOLOGY, Traffic};

/// Number of last values: so many that another hash would move some.
const SUBJECTS: usize = 4;

/// Runs a verb for the control port.
async fn control(broker: &Broker, line: &str) -> Result<Said> {
    let line = format!("{line} --control http://{}", broker.addresses().control);
    program::run(program::command(&line)?, "").await
}

/// Runs a verb for clients, and returns its output.
pub(super) async fn client(broker: &Broker, line: &str) -> Result<String> {
    let command = program::command(&format!("{line} --server {}", broker.url()))?;
    let said = program::run(command, "").await?;
    ensure!(said.code == Some(0), "{line}: {said:?}");
    Ok(said.lines.join("\n"))
}

async fn ordinary_shards(broker: &Broker) -> Result<u32> {
    Ok(broker.control("")?.shards().await?.ordinary_shards)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_cluster_gets_more_shards_and_its_backup_restores_all_of_them() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let place = Place::of_directory(directory.path());
    let options = [["--shards", "2"], ["--client-objects", "10"]];
    let mut nodes = Nodes::new(3, TOPOLOGY, &options).await?;
    nodes.start_all().await?;
    nodes.whole().await?;
    let (broker, traffic) = (nodes.broker(1)?, Traffic::start(&nodes.client(0)?));
    for at in 0..SUBJECTS {
        client(broker, &format!("last-values set s.{at} --message v{at}")).await?;
    }
    traffic.goes_on().await?;

    let raised = control(broker, "set-shards 4").await?;
    assert_eq!(raised.code, Some(0), "{raised:?}");
    client(broker, "declare queue/later").await?;
    nodes.whole().await?;
    client(broker, "publish queue/later --message kept").await?;

    let lowered = control(broker, "set-shards 3").await?;
    let is_told = lowered.stderr.contains("has 4 shards");
    assert!(lowered.code != Some(0) && is_told, "{lowered:?}");
    let table = control(broker, "shards").await?.lines;
    let ordinary = table.iter().filter(|line| line.ends_with("any"));
    assert_eq!(ordinary.count(), 4 * 3, "{table:?}");
    assert_eq!(nodes.shard_of("queue/default/later").await?, 3);
    let backup = place.back_up(broker, "").await?;
    traffic.goes_on().await?;
    let timeline = traffic.stop().await?;
    drop(nodes);

    let mut node = Node::new(TOPOLOGY)?;
    place.restore_on(&mut node, &backup.name);
    let broker = node.start().await?;
    restored::judge(&broker.client()?, &backup, &timeline).await?;
    assert_eq!(ordinary_shards(&broker).await?, 4);
    assert!(client(&broker, "peek queue/later").await?.contains("kept"));
    for at in 0..SUBJECTS {
        let value = client(&broker, &format!("last-values get s.{at}")).await?;
        assert!(value.contains(&format!("v{at}")), "{value}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_new_data_directory_gets_the_default_number_of_shards() -> Result<()> {
    let (mut old, mut new) = (Node::new("")?, Node::new("")?);
    old.start().await?.stop().await?;
    for (node, expected) in [(&mut old, 4), (&mut new, 18)] {
        node.unset("--shards");
        let broker = node.start().await?;
        assert_eq!(ordinary_shards(&broker).await?, expected);
    }
    Ok(())
}
