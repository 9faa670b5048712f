//! Runs a broker process with a data directory of its own: starts, measures, kills and restarts it.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{Client, Control, ReceiveOptions};
use millrace_test_kit::wait::until;
use rustix::fs::Advice;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tempfile::TempDir;

use crate::options::Options;
use crate::process::{self, Usage};
use crate::scrape::{self, Scrape};

/// Pause between two checks whether the broker serves. It is the error of a measured start.
const PAUSE: Duration = Duration::from_millis(5);
/// Time limit for a start. Reaching it is a result, too.
const START_LIMIT: Duration = Duration::from_secs(900);

/// The data directory of a broker. Dropping it deletes the directory.
#[derive(Debug)]
pub struct Node {
    dir: TempDir,
    binary: PathBuf,
    arguments: Vec<String>,
}

/// A running broker. Dropping it kills the process.
#[derive(Debug)]
pub struct Broker {
    child: Child,
    addresses: Addresses,
    /// Stays readable after the directory of the node was deleted.
    log: File,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Addresses {
    clients: SocketAddr,
    control: SocketAddr,
    metrics: SocketAddr,
}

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
    /// Time until `/readyz` reported that the broker is ready.
    pub ready: Duration,
    /// Time until a message was received; equal to `ready` if no queue was given.
    pub received: Duration,
}

impl Node {
    /// Creates an empty data directory on the disk to measure, with this YAML as topology.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn new(options: &Options, topology: &str) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("millrace-bench-")
            .tempdir_in(&options.dir)?;
        fs::write(dir.path().join("topology.yaml"), topology)?;
        let mut arguments = vec!["--memory-limit".to_owned(), options.memory_limit.clone()];
        if !topology.is_empty() {
            let file = dir.path().join("topology.yaml");
            arguments.extend(["--topology".to_owned(), file.to_string_lossy().into_owned()]);
        }
        Ok(Self {
            dir,
            binary: options.binary.clone(),
            arguments,
        })
    }

    /// Sets an option of `millrace serve`.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.arguments.extend([name.to_owned(), value.to_string()]);
        self
    }

    /// Replaces the data by an empty directory. The broker must not run.
    ///
    /// # Errors
    /// When it cannot be deleted.
    pub fn wipe(&self) -> Result<()> {
        Ok(fs::remove_dir_all(self.data_dir())?)
    }

    /// Starts a broker and waits until it is ready.
    ///
    /// # Errors
    /// When the broker ends instead.
    pub async fn start(&self) -> Result<Broker> {
        let (broker, _) = self.launch().await?;
        Ok(broker)
    }

    /// Starts a broker and measures the time until a message of `queue` is received.
    ///
    /// # Errors
    /// When the broker ends instead, or the queue is empty.
    pub async fn start_until_received(&self, queue: &str) -> Result<(Broker, Started)> {
        let (broker, began) = self.launch().await?;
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

    async fn launch(&self) -> Result<(Broker, Instant)> {
        let ready = self.dir.path().join("ready");
        drop(fs::remove_file(&ready));
        let log = self.dir.path().join("log");
        let mut command = Command::new(&self.binary);
        command.arg("serve").arg("--data-dir").arg(self.data_dir());
        for listen in ["--listen", "--control-listen", "--metrics-listen"] {
            if !self.arguments.iter().any(|given| given == listen) {
                command.args([listen, "127.0.0.1:0"]);
            }
        }
        command
            .arg("--ready-file")
            .arg(&ready)
            .args(&self.arguments);
        command.env_remove("RUST_LOG").stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(File::create(&log)?);
        let began = Instant::now();
        let child = command.spawn();
        let child = child.with_context(|| format!("cannot start {}", self.binary.display()))?;
        let mut starting = Starting(Some(child));
        let addresses = loop {
            if let Some(status) = starting.child()?.try_wait()? {
                let said = fs::read_to_string(&log).unwrap_or_default();
                bail!("the broker ended with {status}:\n{said}");
            }
            // The file may be missing or incomplete. Then it is read again.
            let addresses = fs::read(&ready).ok();
            let addresses = addresses.and_then(|text| serde_json::from_slice(&text).ok());
            if let Some(addresses) = addresses
                && is_ready(addresses).await
            {
                break addresses;
            }
            if began.elapsed() > START_LIMIT {
                bail!("the broker does not serve after {START_LIMIT:?}");
            }
            tokio::time::sleep(PAUSE).await; // polls
        };
        let broker = Broker {
            log: File::open(&log)?,
            child: starting.0.take().context("it is taken once")?,
            addresses,
        };
        Ok((broker, began))
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Bytes that the data takes on the disk.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn disk_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        each_file(&self.data_dir(), &mut |path| {
            bytes += fs::metadata(path).map_or(0, |file| file.len());
        })?;
        Ok(bytes)
    }

    /// Size of the checkpoints of all shards, without the message bodies that they list.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn checkpoint_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        each_file(&self.data_dir(), &mut |path| {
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
    pub fn forget_cached(&self) -> Result<()> {
        each_file(&self.data_dir(), &mut |path| {
            if let Ok(file) = File::open(path) {
                // Pages that are not written yet would stay in the cache. If this fails, only
                // accuracy is lost.
                drop(file.sync_data());
                rustix::fs::fadvise(file.as_fd(), 0, None, Advice::DontNeed).ok();
            }
        })
    }
}

/// A process that is killed when it is dropped, unless it was taken out before.
struct Starting(Option<Child>);

impl Starting {
    fn child(&mut self) -> Result<&mut Child> {
        self.0.as_mut().context("it is taken once")
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            kill(child);
        }
    }
}

async fn is_ready(addresses: Addresses) -> bool {
    let asked = tokio::task::spawn_blocking(move || scrape::get(addresses.metrics, "/readyz"));
    asked.await.is_ok_and(|answer| answer.is_ok())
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

impl Served for Broker {
    fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.url())?)
    }
}

impl Broker {
    /// URL for clients.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.addresses.clients)
    }

    /// Creates a client of the control port.
    ///
    /// # Errors
    /// Never in practice, because the address is valid.
    pub fn control(&self) -> Result<Control> {
        let url = format!("http://{}", self.addresses.control);
        Ok(Control::connect(url, "none")?)
    }

    /// Reads the metrics of the broker.
    ///
    /// # Errors
    /// When the broker does not answer.
    pub async fn scrape(&self) -> Result<Scrape> {
        Scrape::of(self.addresses.metrics).await
    }

    /// Reads the resources that the process has used.
    ///
    /// # Errors
    /// When the process has ended.
    pub fn usage(&self) -> Result<Usage> {
        process::usage(self.child.id())
    }

    /// Bytes that the process has sent over its open connections; `None` if the system does not
    /// report it.
    #[must_use]
    pub fn sent_bytes(&self) -> Option<u64> {
        process::sent_bytes(self.child.id())
    }

    /// Id of the process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the cluster has the feature level of this broker.
    ///
    /// # Errors
    /// When that takes too long, or the broker does not answer.
    pub async fn reach_own_feature_level(&self) -> Result<()> {
        until("the feature level", START_LIMIT, async || {
            let scrape = self.scrape().await?;
            let own = scrape.total("millrace_node_feature_level");
            Ok((scrape.total("millrace_cluster_feature_level") >= own).then_some(()))
        })
        .await
    }

    /// Stops the broker with SIGTERM, so that it writes its checkpoints.
    ///
    /// # Errors
    /// When it fails, or does not end in time.
    pub async fn stop(mut self) -> Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        let ended = async || Ok(self.child.try_wait()?);
        let status = until("the broker to stop", START_LIMIT, ended).await?;
        ensure!(status.success(), "the broker stopped with {status}");
        Ok(())
    }

    /// Kills the process.
    pub fn kill(mut self) {
        kill(&mut self.child);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Clients only see a lost connection. Scenarios kill brokers, or stop them.
        if let Ok(Some(status)) = self.child.try_wait()
            && !status.success()
            && status.signal() != Some(Signal::KILL.as_raw())
        {
            let log = std::io::read_to_string(&self.log).unwrap_or_default();
            eprintln!("a broker ended by itself with {status}:\n{log}");
        }
        kill(&mut self.child);
    }
}

fn kill(child: &mut Child) {
    // An error means that the process has ended already.
    drop(child.kill());
    drop(child.wait());
}
