//! Records a backup, and a broker that was restored from another one.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use millrace_client::PublisherOptions;
use millrace_cluster_tests::{cache, recording};
use millrace_proto::v1::Message;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::program;
use millrace_test_kit::wait::until;
use tempfile::TempDir;

use crate::cluster::{QUEUE, TOPOLOGY};
use crate::story::{LIMIT, Story};
use crate::{clients, level_4, level_5, node_of, session};

/// So many large messages fill two journal files.
const LARGE_MESSAGES: usize = 32;
const LARGE_BYTES: usize = 64 << 10;
const TOKEN: &str = "the-token-of-the-recorded-consumer";

/// Adds a backup to a directory, with the command line of the released binary.
pub(crate) async fn take(binary: &Path, broker: &Broker, bucket: &TempDir) -> Result<()> {
    let control = broker.addresses().control;
    let line = format!("backup create --control http://{control} --to");
    let mut command = program::command_of(binary, &line);
    command.arg(bucket.path());
    program::succeed(command).await
}

/// The broker writes checkpoints and linked segments while it is held. Then it is resumed, and gets
/// another shard, a compacted topic and consumers that log in.
pub(crate) async fn record_restored(binary: &Path, level: u32, into: &Path) -> Result<()> {
    let mut original = node_of(binary, TOPOLOGY)?;
    let (broker, bucket) = (original.start().await?, tempfile::tempdir()?);
    let mut story = Story::new(&broker, level).await?;
    let publisher = story.client.publisher(QUEUE, PublisherOptions::default());
    publisher.publish(story.message()).await?;
    take(binary, &broker, &bucket).await?;
    broker.kill();

    let mut node = node_of(binary, "")?;
    node.set(["--restore-from", &bucket.path().display().to_string()]);
    node.set_variable(["MILLRACE_HOLD", "true"]);
    let broker = node.start().await?;
    let mut story = story.after_restart(&broker, level).await?;
    clients::declare(&story, "topic/linked").await?;
    for _message in 0..LARGE_MESSAGES {
        story.publish("topic/linked", [()], enlarge).await?;
    }
    broker.stop().await?;

    fs::write(node.file("topology.yaml"), TOPOLOGY)?;
    let access = format!("mode: Audit\nusers: [{{name: billing, token: {TOKEN}}}]");
    fs::write(node.file("access.yaml"), access)?;
    node.set(["--auth", &node.file("access.yaml").display().to_string()]);
    node.set(["--client-objects", &format!("level-{level}=1000")]);
    let broker = node.start().await?;
    let mut story = story.after_restart(&broker, level).await?;
    story.control.resume_cluster().await?;
    story.control.set_shards(3).await?;
    let before = files(&node, "checkpoint-")?;
    level_4::compaction(&mut story, 0).await?;
    let has_new = async || Ok((files(&node, "checkpoint-")? != before).then_some(()));
    until("the checkpoint after a compaction", LIMIT, has_new).await?;
    level_4::compaction(&mut story, 1).await?;
    story.token = Some(TOKEN);
    if level >= 5 {
        level_5::creator(&story).await?;
    }
    session::hold(&mut story, "grown").await?;
    let held = story.held().await?;
    broker.kill();
    let linked = files(&node, ".in-journal-")?;
    ensure!(!linked.is_empty(), "no segment is linked");
    recording::save(into, &node.data_dir(), &held)
}

/// The files of a node's data directory whose paths contain a text.
fn files(node: &Node, text: &str) -> Result<Vec<PathBuf>> {
    let mut files = cache::files(&node.data_dir())?;
    files.retain(|file| file.to_string_lossy().contains(text));
    Ok(files)
}

fn enlarge(message: &mut Message, (): ()) {
    let times = LARGE_BYTES / message.payload.len();
    message.payload = message.payload.repeat(times).into();
}
