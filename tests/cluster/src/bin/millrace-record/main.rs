//! The program behind `cargo xtask released --record`: lets a released broker use every feature
//! that it has, and saves its data directories for the tests of later versions.
//!
//! A new feature level adds its steps to `steps`. The test `recordings_have_every_feature` of
//! `millrace-node` names what they leave out.

mod backups;
mod clients;
mod cluster;
mod first_levels;
mod level_4;
mod level_5;
mod session;
mod story;
mod tasks;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use clap::Parser as _;
use millrace_cluster_tests::{recording, versions};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::program;

use story::Story;

/// Two data shards let messages move within a shard and between shards. The sizes keep files small.
const OPTIONS: [[&str; 2]; 3] = [
    ["--shards", "2"],
    ["--journal-file-size", "1Mi"],
    ["--disk-reserve", "64Ki"],
];

/// Records data directories of a released broker.
#[derive(clap::Parser)]
struct Args {
    /// The released broker
    #[arg(long)]
    broker: PathBuf,
    /// The example `checksums` of `millrace-node`, built from the same sources
    #[arg(long)]
    checksums: PathBuf,
    /// Directory for the recordings, which must not exist
    #[arg(long)]
    into: PathBuf,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(!args.into.exists(), "{} exists", args.into.display());
    let recorded = record(&args).await;
    if recorded.is_err() && args.into.exists() {
        fs::remove_dir_all(&args.into)?;
    }
    recorded
}

async fn record(args: &Args) -> Result<()> {
    let level = versions::level_of(&args.broker).await?;
    cluster::record(&args.broker, level, &args.into.join("cluster")).await?;
    if level >= 4 {
        backups::record_restored(&args.broker, level, &args.into.join("restored")).await?;
    }
    if level >= 5 {
        cluster::record_emptied(&args.broker, level, &args.into.join("emptied")).await?;
    }

    let mut node = node_of(&args.broker, "")?;
    if level >= 3 {
        node.set(["--sqs-listen", "127.0.0.1:0"]);
    }

    let (broker, story) = journal(&mut node, &args.broker, level).await?;
    let held = story.held().await?;
    broker.kill();
    recording::save(&args.into.join("journal"), &node.data_dir(), &held)?;

    // A graceful stop writes checkpoints and segments.
    node.start().await?.stop().await?;
    let broker = node.start().await?;
    let mut story = story.after_restart(&broker, level).await?;
    // The second backup shares objects with the first.
    let bucket = tempfile::tempdir()?;
    if level >= 4 {
        level_4::compaction(&mut story, 0).await?;
        backups::take(&args.broker, &broker, &bucket).await?;
    }
    first_levels::tail(&mut story).await?;
    if level >= 4 {
        backups::take(&args.broker, &broker, &bucket).await?;
    }
    let held = story.held().await?;
    broker.kill();
    recording::save(&args.into.join("checkpoints"), &node.data_dir(), &held)?;

    for recording in fs::read_dir(&args.into)? {
        write_checksums(&args.checksums, &recording?.path()).await?;
    }
    if level >= 4 {
        recording::save(&args.into.join("backup"), bucket.path(), &held)?;
    }
    fs::write(args.into.join("level"), format!("{level}\n"))?;
    Ok(())
}

fn node_of(binary: &Path, topology: &str) -> Result<Node> {
    let mut node = Node::new(topology)?;
    node.set_binary(Some(binary.to_owned()));
    OPTIONS.into_iter().for_each(|option| node.set(option));
    Ok(node)
}

/// Uses all features up to a level, with so little data that the journal keeps every entry. The
/// broker begins one level lower, as after an upgrade, because it writes some entries differently
/// there.
async fn journal(node: &mut Node, binary: &Path, level: u32) -> Result<(Broker, Story)> {
    let broker = start_at(node, level - 1).await?;
    let mut story = Story::new(&broker, level - 1).await?;
    steps(&mut story, &broker).await?;
    session::hold(&mut story, "killed").await?;
    broker.kill();

    let protocols = (level >= 4)
        .then(|| recording::Clients::of(node))
        .transpose()?;
    let broker = start_at(node, level).await?;
    let mut story = story.after_restart(&broker, level).await?;
    steps(&mut story, &broker).await?;
    if level >= 3 {
        clients::run(&mut story, &broker).await?;
    }
    if let Some(protocols) = protocols {
        protocols.run("write", level, binary, &broker).await?;
    }
    session::await_lost(&story).await?;
    session::hold(&mut story, "held").await?;
    Ok((broker, story))
}

/// The steps over gRPC that the broker's present level allows.
async fn steps(story: &mut Story, broker: &Broker) -> Result<()> {
    first_levels::run(story).await?;
    if story.level >= 3 {
        session::level_3(story).await?;
        tasks::run(story).await?;
    }
    // From level 5 on, a restore skips the offsets of later topics too, so it comes after the
    // clients of Kafka, in `recorded_links.py`.
    if matches!(story.level, 3 | 4) {
        tasks::restore(story).await?;
    }
    if story.level >= 4 {
        session::level_4(story).await?;
        level_4::run(story).await?;
    }
    if story.level >= 5 {
        session::level_5(story).await?;
        level_5::run(story, broker).await?;
    }
    Ok(())
}

async fn start_at(node: &mut Node, level: u32) -> Result<Broker> {
    versions::hold_level(node, level)?;
    node.start().await
}

async fn write_checksums(checksums: &Path, recording: &Path) -> Result<()> {
    let copy = tempfile::tempdir()?;
    recording::unpack(recording, copy.path())?;
    let mut command = Command::new(checksums);
    command.arg(copy.path());
    if recording.ends_with("journal") || recording.ends_with("emptied") {
        command.arg("--without-checkpoints");
    }
    let said = program::run(command, "").await?;
    ensure!(said.code == Some(0), "no checksums: {}", said.stderr);
    let text = said.lines.join("\n") + "\n";
    Ok(fs::write(recording.join("checksums.txt"), text)?)
}
