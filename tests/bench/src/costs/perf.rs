//! Counts the system calls of a running process with `perf stat`, which does not slow it down.

use std::process::Stdio;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

const EVENT: &str = "raw_syscalls:sys_enter";

/// A running count.
pub(super) struct SystemCalls(Child);

impl SystemCalls {
    /// Begins to count in all threads. Needs `perf`, and the right to use tracepoints.
    pub(super) async fn start(pid: u32) -> Result<Self> {
        // perf counts for as long as `cat` runs, whose echo tells that it has begun.
        let mut perf = Command::new("perf")
            .args(["stat", "-x,", "-e", EVENT, "-p", &pid.to_string()])
            .args(["--", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start perf: apt-get install linux-perf")?;
        if let Some((input, output)) = perf.stdin.as_mut().zip(perf.stdout.as_mut()) {
            // If perf has ended instead, `stop` reports its reason.
            drop(input.write_all(b"\n").await);
            drop(output.read_u8().await);
        }
        Ok(Self(perf))
    }

    pub(super) async fn stop(mut self) -> Result<u64> {
        drop(self.0.stdin.take());
        let output = self.0.wait_with_output().await?;
        let text = String::from_utf8_lossy(&output.stderr);
        let mut lines = text.lines().filter(|line| line.contains(EVENT));
        let count = lines.find_map(|line| line.split(',').next()?.parse().ok());
        count.with_context(|| format!("perf has counted nothing: {text}"))
    }
}
