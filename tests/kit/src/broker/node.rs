//! The files and options of a broker, and the only place where tests build `millrace serve`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use tempfile::TempDir;

use super::logs::Logs;
use super::{Broker, Ended, Launch};
use crate::process::Process;
use crate::{ports, program};

/// Time limit for a start or a graceful stop. On a busy machine, a debug build may recover slowly,
/// and the broker waits up to 15 s for its clients.
const TIME_LIMIT: Duration = Duration::from_secs(60);
const TOPOLOGY_FILE: &str = "topology.yaml";
/// A new broker fills its journal files with zeros. At their default size, that takes longer than
/// most tests.
const SMALL_JOURNAL: [&str; 2] = ["--journal-file-size", "8Mi"];
/// With few shards, several queues of a test share one, and its faults reach all of them soon.
const FEW_SHARDS: [&str; 2] = ["--shards", "4"];

/// The data directory of a broker, and the options to start one. Dropping it deletes the directory.
#[derive(Debug)]
pub struct Node {
    logs: Logs,
    dir: TempDir,
    /// What the output of a failed test calls the node.
    name: String,
    /// Binary to start; `None` for the binary under test.
    binary: Option<PathBuf>,
    options: Vec<(String, String)>,
    variables: BTreeMap<String, String>,
    /// Address for clients. It is chosen at the first start and kept, so that clients find the
    /// broker again.
    listen: Option<SocketAddr>,
    time_limit: Duration,
    starts: u32,
}

impl Node {
    /// Creates an empty data directory, with this YAML as topology. If the YAML is empty, the
    /// broker gets no topology file, and so lets clients declare queues.
    ///
    /// # Errors
    /// When no directory can be created.
    pub fn new(topology: &str) -> Result<Self> {
        let node = Self::new_in(&std::env::temp_dir(), topology)?;
        Ok(node.with(SMALL_JOURNAL).with(FEW_SHARDS))
    }

    /// Like [`Self::new`], below this directory, and with all options at their defaults.
    ///
    /// # Errors
    /// When no directory can be created.
    pub fn new_in(parent: &Path, topology: &str) -> Result<Self> {
        let dir = TempDir::with_prefix_in("millrace-", parent)?;
        if !topology.is_empty() {
            fs::write(dir.path().join(TOPOLOGY_FILE), topology)?;
        }
        Ok(Self {
            logs: Logs::new(dir.path()),
            dir,
            name: "the broker".to_owned(),
            binary: None,
            options: Vec::new(),
            variables: BTreeMap::new(),
            listen: None,
            time_limit: TIME_LIMIT,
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
        self.unset(name);
        self.options.push((name.to_owned(), value.to_owned()));
    }

    /// Removes an option for `serve`, from the next start on.
    pub fn unset(&mut self, name: &str) {
        self.options.retain(|(option, _)| option != name);
    }

    /// Sets an environment variable of the broker, from the next start on.
    pub fn set_variable(&mut self, [name, value]: [&str; 2]) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// Another disk, still empty, for a broker with the same options.
    ///
    /// # Errors
    /// No directory can be made.
    pub fn twin(&self) -> Result<Self> {
        let topology = fs::read_to_string(self.file(TOPOLOGY_FILE)).unwrap_or_default();
        let mut twin = Self::new(&topology)?;
        twin.binary.clone_from(&self.binary);
        twin.options.clone_from(&self.options);
        twin.variables.clone_from(&self.variables);
        Ok(twin)
    }

    /// Sets the binary for further starts; `None` for the binary under test.
    pub fn set_binary(&mut self, binary: Option<PathBuf>) {
        self.binary = binary;
    }

    /// Sets how long further starts and graceful stops may take.
    pub const fn set_time_limit(&mut self, limit: Duration) {
        self.time_limit = limit;
    }

    /// Sets what the output of a failed test calls the node.
    pub fn set_name(&mut self, name: String) {
        self.name = name;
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
        fs::read_to_string(self.logs.path(self.starts)).unwrap_or_default()
    }

    /// The log files of all processes so far, the oldest first.
    #[must_use]
    pub fn log_files(&self) -> Vec<PathBuf> {
        (1..=self.starts).map(|at| self.logs.path(at)).collect()
    }

    /// The audit log of the newest process, which is its stdout.
    #[must_use]
    pub fn last_audit_log(&self) -> String {
        fs::read_to_string(self.audit_file()).unwrap_or_default()
    }

    fn audit_file(&self) -> PathBuf {
        self.file(&format!("audit-{}", self.starts))
    }

    /// The command for a broker with these files and options. It listens on ports that the system
    /// chooses, unless the node has an address or an option says otherwise.
    ///
    /// # Errors
    /// When the binary is not there.
    pub fn command(&self) -> Result<Command> {
        let binary = match &self.binary {
            Some(binary) => binary,
            None => program::path()?,
        };
        let mut command = program::command_of(binary, "serve");
        command.arg("--data-dir").arg(self.data_dir());
        if self.file(TOPOLOGY_FILE).exists() {
            command.arg("--topology").arg(self.file(TOPOLOGY_FILE));
        }
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        for (name, address) in [
            ("--listen", self.listen.unwrap_or(any)),
            ("--control-listen", any),
            ("--metrics-listen", any),
        ] {
            if !self.options.iter().any(|(given, _)| given == name) {
                command.arg(name).arg(address.to_string());
            }
        }
        for (name, value) in &self.options {
            command.arg(name).arg(value);
        }
        command.envs(&self.variables);
        Ok(command)
    }

    /// Starts a broker and waits until it serves.
    ///
    /// # Errors
    /// When the broker ends instead; the error has its log.
    pub async fn start(&mut self) -> Result<Broker> {
        self.launch()?.broker().await
    }

    /// Starts a broker without waiting for it.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn launch(&mut self) -> Result<Launch> {
        self.launch_with(|command| command)
    }

    /// Like [`Self::launch`], after `change` has given the command another environment, or has
    /// wrapped it in a program that replaces itself by the broker.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn launch_with(&mut self, change: impl FnOnce(Command) -> Command) -> Result<Launch> {
        let listen = self.listen.map_or_else(ports::free, Ok)?;
        self.listen = Some(listen);
        let mut command = self.command()?;
        self.starts += 1;
        let ready = self.file(&format!("ready-{}", self.starts));
        command.arg("--ready-file").arg(&ready);
        let mut command = change(command);
        let name = format!("{} at {listen}", self.name);
        command.stdin(Stdio::null());
        command.stdout(File::create(self.audit_file())?);
        command.stderr(self.logs.create(self.starts, name)?);
        Ok(Launch {
            child: Process::spawn(&mut command)?,
            ready,
            log: File::open(self.logs.path(self.starts))?,
            time_limit: self.time_limit,
        })
    }

    /// Starts a broker that is expected to fail, and waits for its end.
    ///
    /// # Errors
    /// When the broker serves.
    pub async fn must_not_start(&mut self) -> Result<Ended> {
        self.launch()?.ended().await
    }
}
