//! Prepares the test kit's nodes for a measurement, and reads what they and their brokers use.

use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use millrace_client::{Client, ReceiveOptions};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::wait::until;
use rustix::fs::Advice;

use crate::options::Options;
use crate::process::{self, Usage};
use crate::scrape::Scrape;

/// Time limit for a start or a stop. Reaching it is a result, too.
const START_LIMIT: Duration = Duration::from_secs(900);
/// The environment variable that the image sets. It makes large messages dearer, so a broker
/// without it would look better than the one that users run.
const IMAGE_VARIABLE: [&str; 2] = ["MALLOC_MMAP_THRESHOLD_", "131072"];

/// A broker or cluster that can be published to and consumed from.
pub trait Served {
    /// Creates a client with connections of its own.
    ///
    /// # Errors
    /// Never in practice, because the address is valid.
    fn client(&self) -> Result<Client>;
}

/// Duration of a start, from the start of the process.
#[derive(Clone, Copy, Debug)]
pub struct Started {
    /// Time until the broker reported that it is ready.
    pub ready: Duration,
    /// Time until a message was received.
    pub received: Duration,
}

impl Served for Broker {
    fn client(&self) -> Result<Client> {
        Self::client(self)
    }
}

/// Creates a node with an empty data directory on the disk to measure, and this YAML as topology.
///
/// # Errors
/// When it cannot be created.
pub fn new_node(options: &Options, topology: &str) -> Result<Node> {
    let mut node = Node::new_in(&options.dir, topology)?;
    node.set_binary(Some(options.binary.clone()));
    node.set_time_limit(START_LIMIT);
    node.set_variable(IMAGE_VARIABLE);
    Ok(node.with(["--memory-limit", &options.memory_limit]))
}

/// Starts a broker and measures the time until a message of `queue` is received.
///
/// # Errors
/// When the broker ends instead, or the queue is empty.
pub async fn start_until_received(node: &mut Node, queue: &str) -> Result<(Broker, Started)> {
    let began = Instant::now();
    let broker = node.start().await?;
    let ready = began.elapsed();
    let options = ReceiveOptions {
        wait: Duration::from_secs(30),
        ..ReceiveOptions::default()
    };
    let received = broker.client()?.receive(queue, options).await?;
    if received.is_empty() {
        bail!("{queue} has no message after the restart");
    }
    let received = began.elapsed();
    Ok((broker, Started { ready, received }))
}

/// Reads the metrics of the broker.
///
/// # Errors
/// When the broker does not answer.
pub async fn scrape(broker: &Broker) -> Result<Scrape> {
    Scrape::of(broker.addresses().metrics).await
}

/// Reads the resources that the process has used.
///
/// # Errors
/// When the process has ended.
pub fn usage(broker: &Broker) -> Result<Usage> {
    process::usage(broker.pid())
}

/// Waits until the cluster has the feature level of this broker.
///
/// # Errors
/// When that takes too long, or the broker does not answer.
pub async fn reach_own_feature_level(broker: &Broker) -> Result<()> {
    until("the feature level", START_LIMIT, async || {
        let scrape = scrape(broker).await?;
        let own = scrape.total("millrace_node_feature_level");
        Ok((scrape.total("millrace_cluster_feature_level") >= own).then_some(()))
    })
    .await
}

/// Bytes that the data takes on the disk.
///
/// # Errors
/// When the directory cannot be read.
pub fn disk_bytes(node: &Node) -> Result<u64> {
    let mut bytes = 0;
    each_file(&node.data_dir(), &mut |path| {
        bytes += fs::metadata(path).map_or(0, |file| file.len());
    })?;
    Ok(bytes)
}

/// Size of the checkpoints of all shards, without the message bodies that they list.
///
/// # Errors
/// When the directory cannot be read.
pub fn checkpoint_bytes(node: &Node) -> Result<u64> {
    let mut bytes = 0;
    each_file(&node.data_dir(), &mut |path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("checkpoint-") {
            bytes += fs::metadata(path).map_or(0, |file| file.len());
        }
    })?;
    Ok(bytes)
}

/// Drops the data from the page cache, as far as the kernel accepts this hint, so that the next
/// start has to read the disk.
///
/// # Errors
/// When the directory cannot be read.
pub fn forget_cached(node: &Node) -> Result<()> {
    each_file(&node.data_dir(), &mut |path| {
        if let Ok(file) = File::open(path) {
            // Pages that are not written yet would stay in the cache. If this fails, only
            // accuracy is lost.
            drop(file.sync_data());
            rustix::fs::fadvise(file.as_fd(), 0, None, Advice::DontNeed).ok();
        }
    })
}

fn each_file(dir: &Path, look: &mut impl FnMut(&Path)) -> Result<()> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            each_file(&path, look)?;
        } else {
            look(&path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_benchmark_gives_brokers_the_environment_of_the_image() {
        let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
        let setting = IMAGE_VARIABLE.join("=");
        let image = fs::read_to_string(bench.join("../../Dockerfile")).unwrap();
        let (_, last_stage) = image.rsplit_once("\nFROM ").unwrap();
        let variables = last_stage.lines().filter_map(|it| it.strip_prefix("ENV "));
        assert_eq!(variables.collect::<Vec<_>>(), [&setting]);

        let mut scripts = vec![bench.join("../cluster/rabbitmq/start")];
        let mut note = |path: &Path| {
            let is_python = path.extension().is_some_and(|it| it == "py");
            if is_python && fs::read_to_string(path).unwrap().contains("\"serve\"") {
                scripts.push(path.to_owned());
            }
        };
        each_file(bench, &mut note).unwrap();
        assert!(scripts.len() > 1);
        for script in scripts {
            let text = fs::read_to_string(&script).unwrap();
            let has_it = text.contains(&setting) || text.contains("*run.AS_IN_IMAGE");
            assert!(has_it, "{}", script.display());
        }
    }
}
