//! Talks with a program by lines on its stdin and stdout. Tests drive real clients in other
//! languages in this way.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::process::Process;

/// A running program, which is killed when this is dropped.
#[derive(Debug)]
pub struct Piped {
    process: Process,
    input: Input,
}

/// Writes to the stdin of a program, also from other tasks.
#[derive(Clone, Debug)]
pub struct Input(Sender<String>);

impl Input {
    /// Sends a command as one line of JSON, without waiting. If the program has ended, the command
    /// is dropped.
    pub fn tell(&self, command: &Value) {
        drop(self.0.send(command.to_string()));
    }
}

impl Piped {
    /// Starts a program. Another thread calls `hear` with each line of its stdout, and with `None`
    /// when that ends.
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn start(
        mut command: Command,
        mut hear: impl FnMut(Option<String>) + Send + 'static,
    ) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command)?;
        let stdin = process.stdin.take().context("stdin is piped")?;
        let stdout = process.stdout.take().context("stdout is piped")?;
        let (input, commands) = channel();
        // A program that does not read blocks only this thread.
        thread::spawn(move || pass_on(&commands, stdin));
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                hear(Some(line));
            }
            hear(None);
        });
        let input = Input(input);
        Ok(Self { process, input })
    }

    /// The way to the program's stdin.
    #[must_use]
    pub const fn input(&self) -> &Input {
        &self.input
    }

    /// Sends a signal to the program.
    ///
    /// # Errors
    /// When it has ended already.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.process.id()).ok();
        let pid = pid.and_then(Pid::from_raw).context("a pid")?;
        Ok(kill_process(pid, signal)?)
    }

    /// The exit status, if the program has ended.
    ///
    /// # Errors
    /// When the system cannot tell.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.process.try_wait()?)
    }
}

fn pass_on(commands: &Receiver<String>, mut stdin: ChildStdin) {
    for line in commands {
        if writeln!(stdin, "{line}").is_err() {
            return;
        }
    }
}
