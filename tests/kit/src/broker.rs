//! Runs broker processes: starts them on reserved ports, kills them by their pid, and starts them
//! again on the same disk. A [`Node`] has the files and options, a [`Launch`] is a process that is
//! starting, and a [`Broker`] one that serves.

mod launch;
mod logs;
mod node;

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Result, bail};
use millrace_client::{Client, Control};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

pub use self::launch::{Ended, Launch};
pub use self::node::Node;
use crate::process::Process;
use crate::wait::until;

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
    /// Stays readable after the directory of the node was deleted.
    log: File,
    time_limit: Duration,
    /// True if the owner has been told that the process has ended.
    is_end_known: bool,
}

impl Broker {
    /// The most memory that the process has had, less the pages of files that it has now.
    ///
    /// # Errors
    /// When the process has ended.
    pub fn memory_peak_bytes(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let kibibytes = |name| {
            let mut words = status.split_whitespace().skip_while(|word| *word != name);
            words.nth(1).unwrap_or_default().parse::<u64>()
        };
        Ok(kibibytes("VmHWM:")?.saturating_sub(kibibytes("RssFile:")?) << 10)
    }

    /// The addresses of the broker.
    #[must_use]
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Id of the process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The log so far.
    #[must_use]
    pub fn log(&self) -> String {
        logs::read(&self.log)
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
        drop(self);
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// When the process has ended already.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Whether the process has ended by itself.
    ///
    /// # Errors
    /// When the system cannot tell.
    pub fn has_ended(&mut self) -> Result<bool> {
        self.is_end_known = self.child.try_wait()?.is_some();
        Ok(self.is_end_known)
    }

    /// Waits for the end of the process.
    ///
    /// # Errors
    /// When it does not end in time.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let ended = async || Ok(self.child.try_wait()?);
        let status = until("the broker to end", self.time_limit, ended).await?;
        self.is_end_known = true;
        Ok(status)
    }

    /// Stops the broker with SIGTERM and waits for its end.
    ///
    /// # Errors
    /// When it does not end in time, or with an error.
    pub async fn stop(mut self) -> Result<()> {
        self.signal(Signal::TERM)?;
        let status = self.wait().await?;
        if !status.success() {
            let end = logs::tail(&self.log());
            bail!("a drained broker ended with {status}:\n{end}");
        }
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Clients only see a lost connection, which does not tell that the broker has crashed.
        if !self.is_end_known
            && let Ok(Some(status)) = self.child.try_wait()
            && !status.success()
            && status.signal() != Some(Signal::KILL.as_raw())
        {
            let end = logs::tail(&self.log());
            eprintln!("a broker ended by itself with {status}:\n{end}");
        }
    }
}
