//! A broker between the start of its process and the moment at which it serves.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};

use super::{Addresses, Broker, logs};
use crate::process::Process;
use crate::wait::{until, until_every};

/// Pause between two checks whether the broker serves. It is the error of a measured start.
const PAUSE: Duration = Duration::from_millis(5);

/// A broker that is starting. Dropping it kills the process.
#[derive(Debug)]
pub struct Launch {
    pub(super) child: Process,
    /// The file that the broker writes when it serves.
    pub(super) ready: PathBuf,
    pub(super) log: File,
    pub(super) time_limit: Duration,
}

/// Result of a broker that ended instead of serving.
#[derive(Debug)]
pub struct Ended {
    /// Its exit code; `None` when a signal ended it.
    pub code: Option<i32>,
    /// Everything that the broker logged.
    pub log: String,
}

impl Launch {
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
        let limit = self.time_limit;
        until_every(PAUSE, "the broker to be ready", limit, async || {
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
        let status = until("the broker to end", self.time_limit, async || {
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
            log: self.log,
            time_limit: self.time_limit,
            is_end_known: false,
        })
    }

    /// The log so far.
    #[must_use]
    pub fn log(&self) -> String {
        logs::read(&self.log)
    }
}
