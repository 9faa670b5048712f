//! Ties a child process to its owner, so that a case that fails or reaches its time limit does not
//! leave the process running. Processes that the child has started are not killed.

use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result};

/// Pause between two checks whether the process has ended.
const PAUSE: Duration = Duration::from_millis(5);

/// A child process that is killed with SIGKILL when this value is dropped.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts a command without waiting for its end.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.spawn();
        let child = child.with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self(child))
    }

    /// Waits for the end of the process without blocking the thread. There is no time limit.
    ///
    /// # Errors
    /// When the system cannot tell whether the process has ended.
    pub async fn ended(&mut self) -> Result<ExitStatus> {
        loop {
            if let Some(status) = self.0.try_wait()? {
                return Ok(status);
            }
            tokio::time::sleep(PAUSE).await; // polls
        }
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
