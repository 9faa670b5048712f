//! Runs broker processes: starts them on free ports, kills them by their pid, and starts them again
//! on the same disk.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use millrace_client::{Client, Control};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tempfile::TempDir;

use crate::process::Process;
use crate::wait::until;
use crate::{ports, program};

/// Time limit for a start. On a busy machine, a debug build may recover slowly.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a clean stop. The broker waits up to 15 s for its clients.
const STOP_LIMIT: Duration = Duration::from_secs(40);

/// The data directory of a broker, and the options to start one. Dropping it deletes the directory.
#[derive(Debug)]
pub struct Node {
    dir: TempDir,
    /// Binary to start; `None` for the binary under test.
    binary: Option<PathBuf>,
    options: Vec<(String, String)>,
    /// Address for clients. It is chosen at the first start and kept, so that clients find the
    /// broker again.
    listen: Option<SocketAddr>,
    starts: u32,
}

/// Addresses of a running broker.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Addresses {
    /// Port for clients.
    pub clients: SocketAddr,
    /// Control port.
    pub control: SocketAddr,
    /// Port for metrics, over HTTP.
    pub metrics: SocketAddr,
    /// Port for clients of Amazon SQS, if the broker has one.
    pub sqs: Option<SocketAddr>,
}

/// A running broker. Dropping it kills the process.
#[derive(Debug)]
pub struct Broker {
    child: Process,
    addresses: Addresses,
}

/// Result of a broker that ended instead of serving.
#[derive(Debug)]
pub struct Ended {
    /// Its exit code; `None` when a signal ended it.
    pub code: Option<i32>,
    /// Everything that the broker logged.
    pub log: String,
}

impl Node {
    /// Creates an empty data directory, with this YAML as topology.
    ///
    /// # Errors
    /// When no directory can be created.
    pub fn new(topology: &str) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("millrace-test-")
            .tempdir()?;
        fs::write(dir.path().join("topology.yaml"), topology)?;
        Ok(Self {
            dir,
            binary: None,
            options: Vec::new(),
            listen: None,
            starts: 0,
        })
    }

    /// Sets an option of `millrace serve`, and replaces an earlier value.
    #[must_use]
    pub fn with(mut self, option: [&str; 2]) -> Self {
        self.set(option);
        self
    }

    /// Changes an option for `serve`, from the next start on.
    pub fn set(&mut self, [name, value]: [&str; 2]) {
        self.options.retain(|(option, _)| option != name);
        self.options.push((name.to_owned(), value.to_owned()));
    }

    /// Another disk, still empty, for a broker with the same options.
    ///
    /// # Errors
    /// No directory can be made.
    pub fn twin(&self) -> Result<Self> {
        let topology = fs::read_to_string(self.file("topology.yaml"))?;
        let mut twin = Self::new(&topology)?;
        twin.binary.clone_from(&self.binary);
        twin.options.clone_from(&self.options);
        Ok(twin)
    }

    /// Sets the binary for further starts; `None` for the binary under test.
    pub fn set_binary(&mut self, binary: Option<PathBuf>) {
        self.binary = binary;
    }

    /// Sets the address for clients for further starts.
    pub const fn set_address(&mut self, listen: SocketAddr) {
        self.listen = Some(listen);
    }

    /// Lets the next start choose a free port again.
    pub const fn forget_address(&mut self) {
        self.listen = None;
    }

    /// The data directory of the broker.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Path for a file of the test, outside of the data directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The log of the newest process.
    #[must_use]
    pub fn last_log(&self) -> String {
        fs::read_to_string(self.file(&format!("log-{}", self.starts))).unwrap_or_default()
    }

    /// The audit log of the newest process, which is its stdout.
    #[must_use]
    pub fn last_audit_log(&self) -> String {
        fs::read_to_string(self.audit_file()).unwrap_or_default()
    }

    fn audit_file(&self) -> PathBuf {
        self.file(&format!("audit-{}", self.starts))
    }

    /// The command that starts the broker, without the address for clients.
    ///
    /// # Errors
    /// When the binary cannot be built.
    pub fn command(&self) -> Result<Command> {
        let mut command = match &self.binary {
            Some(binary) => program::command_of(binary, "serve"),
            None => program::command("serve")?,
        };
        command.arg("--data-dir").arg(self.data_dir());
        command.arg("--topology").arg(self.file("topology.yaml"));
        command.args(["--metrics-listen", "127.0.0.1:0"]);
        if !self
            .options
            .iter()
            .any(|(name, _)| name == "--control-listen")
        {
            command.args(["--control-listen", "127.0.0.1:0"]);
        }
        for (name, value) in &self.options {
            command.arg(name).arg(value);
        }
        Ok(command)
    }

    /// Starts a broker and waits until it serves.
    ///
    /// # Errors
    /// When the broker ends instead; the error has the end of its log.
    pub async fn start(&mut self) -> Result<Broker> {
        let mut launch = self.launch()?;
        let addresses = launch.ready().await?;
        self.listen = Some(addresses.clients);
        Ok(Broker {
            child: launch.child,
            addresses,
        })
    }

    /// Starts a broker without waiting for it.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn launch(&mut self) -> Result<Launch> {
        self.starts += 1;
        let ready = self.file(&format!("ready-{}", self.starts));
        let log = self.file(&format!("log-{}", self.starts));
        let listen = self.listen.map_or_else(ports::free, Ok)?;
        let mut command = self.command()?;
        command.arg("--listen").arg(listen.to_string());
        command.arg("--ready-file").arg(&ready);
        command.stdout(File::create(self.audit_file())?);
        let child = spawn(&mut command, &log)?;
        Ok(Launch { child, ready, log })
    }

    /// Starts a broker that is expected to fail, and waits for its end.
    ///
    /// # Errors
    /// When the broker serves.
    pub async fn must_not_start(&mut self) -> Result<Ended> {
        self.launch()?.ended().await
    }
}

fn spawn(command: &mut Command, log: &Path) -> Result<Process> {
    let log = File::create(log)?;
    command.stdin(Stdio::null()).stderr(log);
    Process::spawn(command)
}

/// A broker that is starting. Dropping it kills the process.
#[derive(Debug)]
pub struct Launch {
    child: Process,
    ready: PathBuf,
    log: PathBuf,
}

impl Launch {
    /// Starts a custom command. `ready` is the file that the broker writes when it serves, `log`
    /// the file for its output.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn of(mut command: Command, ready: PathBuf, log: PathBuf) -> Result<Self> {
        command.stdout(Stdio::null());
        let child = spawn(&mut command, &log)?;
        Ok(Self { child, ready, log })
    }

    /// Id of the process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the broker serves.
    ///
    /// # Errors
    /// When the broker ends instead, or does not serve in time.
    pub async fn ready(&mut self) -> Result<Addresses> {
        until("the broker to be ready", READY_LIMIT, async || {
            if let Some(status) = self.child.try_wait()? {
                bail!("the broker ended with {status}:\n{}", self.log());
            }
            match fs::read(&self.ready) {
                Ok(text) => Ok(Some(serde_json::from_slice(&text)?)),
                Err(_) => Ok(None),
            }
        })
        .await
    }

    /// Waits until the broker ends by itself.
    ///
    /// # Errors
    /// When the broker serves, or does not end in time.
    pub async fn ended(mut self) -> Result<Ended> {
        let status = until("the broker to end", READY_LIMIT, async || {
            if self.ready.exists() {
                bail!("the broker serves, which it must not");
            }
            Ok(self.child.try_wait()?)
        })
        .await?;
        Ok(Ended {
            code: status.code(),
            log: self.log(),
        })
    }

    /// Kills the process.
    pub fn kill(self) {
        drop(self.child);
    }

    /// Waits until the broker serves, and returns it.
    ///
    /// # Errors
    /// When the broker ends instead, or does not serve in time.
    pub async fn broker(mut self) -> Result<Broker> {
        let addresses = self.ready().await?;
        Ok(Broker {
            child: self.child,
            addresses,
        })
    }

    /// The log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Broker {
    /// The addresses of the broker.
    #[must_use]
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// URL for clients, as for `--server`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.addresses.clients)
    }

    /// Creates a client of the broker.
    ///
    /// # Errors
    /// Never in practice, because the URL is valid.
    pub fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.url())?)
    }

    /// Creates a client of the control port with this token.
    ///
    /// # Errors
    /// When the token contains characters that are not allowed in a header.
    pub fn control(&self, token: &str) -> Result<Control> {
        Ok(Control::connect(
            format!("http://{}", self.addresses.control),
            token,
        )?)
    }

    /// Kills the process with SIGKILL. Unlike a power failure, this keeps everything that was
    /// written, synced or not.
    pub fn kill(self) {
        drop(self.child);
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// When the process has ended already.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        Ok(kill_process(pid.context("a pid")?, signal)?)
    }

    /// Whether the process has ended by itself.
    ///
    /// # Errors
    /// When the system cannot tell.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Waits for the end of the process.
    ///
    /// # Errors
    /// When it does not end in time.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let ended = async || Ok(self.child.try_wait()?);
        until("the broker to end", STOP_LIMIT, ended).await
    }

    /// Stops the broker with SIGTERM and waits for its end.
    ///
    /// # Errors
    /// When it does not end in time, or with an error.
    pub async fn stop(mut self) -> Result<()> {
        self.signal(Signal::TERM)?;
        let status = self.wait().await?;
        if !status.success() {
            bail!("a drained broker ended with {status}");
        }
        Ok(())
    }
}
