//! Runs `millrace` commands against the broker of the demonstration, as a user would.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::program;
use millrace_test_kit::wait::until;

/// Time limit for messages to arrive, which takes some milliseconds.
const SEEN_LIMIT: Duration = Duration::from_secs(20);
/// Exit code of `consume --count` if there are fewer messages.
const NOTHING_CAME: i32 = 5;

/// The command line of one broker. Arguments are given as one line, separated by spaces.
pub(crate) struct CommandLine {
    pub(crate) server: String,
}

impl CommandLine {
    pub(crate) fn command(&self, line: &str) -> Result<Command> {
        let mut command = program::command(line)?;
        command.env("MILLRACE_SERVER", &self.server);
        Ok(command)
    }

    /// Runs a command and returns its stdout. An empty queue is not a failure.
    pub(crate) async fn run(&self, line: &str) -> Result<Vec<String>> {
        Ok(self.run_with(line, "").await?.lines)
    }

    /// Like [`Self::run`], with text on stdin. Returns stderr, too.
    pub(crate) async fn run_with(&self, line: &str, stdin: &str) -> Result<program::Said> {
        let said = program::run(self.command(line)?, stdin).await?;
        let is_good = matches!(said.code, Some(0 | NOTHING_CAME));
        ensure!(is_good, "millrace {line} failed: {}", said.stderr);
        Ok(said)
    }

    /// Repeats a command until its output is as expected.
    pub(crate) async fn until(
        &self,
        line: &str,
        is_expected: impl Fn(&[String]) -> bool,
    ) -> Result<Vec<String>> {
        let mut last = Vec::new();
        let waited = until("the expected output", SEEN_LIMIT, async || {
            last = self.run(line).await?;
            Ok(is_expected(&last).then_some(()))
        });
        let waited = waited.await;
        waited.with_context(|| format!("millrace {line}:\n{}", last.join("\n")))?;
        Ok(last)
    }

    /// Consumes from a queue, until `options` say otherwise or no more messages arrive.
    pub(crate) async fn consume(&self, queue: &str, options: &str) -> Result<Vec<String>> {
        let line = format!("consume queue/{queue} --format raw --wait 2s {options}");
        self.run(&line).await
    }
}
