//! A driver in another process, for clients in other languages. The program reads one command from
//! each line of its stdin, and answers it with one line on its stdout, both in JSON:
//!
//! | `command` | other fields | answer |
//! |---|---|---|
//! | `publish` | `queue`, `messages` | a list of [`Answer`] |
//! | `take` | `queue`, `max` | `{"Ok": [`[`Taken`]`, …]}` or `{"Err": REFUSAL}` |
//! | `accept`, `fail` | `receipts` | a list of `"acknowledged"`, `"refused"` or `"unknown"` |
//! | `backlog` | `queue` | `{"Ok": COUNT}` or `{"Err": REFUSAL}` |
//!
//! After any other error the program exits. Its stderr is that of the test.

use std::process::Command;

use anyhow::{Context as _, Result};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::driver::{Answer, Driver, Outgoing, Queue, Receipt, Refusal, Taken};
use crate::ledger::Outcome;
use crate::piped::Piped;

/// The running program, which is killed when this is dropped.
#[derive(Debug)]
pub struct Subprocess {
    program: Piped,
    /// At most one line for each command, and `None` at the end.
    lines: UnboundedReceiver<Option<String>>,
}

impl Subprocess {
    /// Starts the program. The command must tell it where the cluster is, and how to log in.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(command: Command) -> Result<Self> {
        let (heard, lines) = unbounded_channel();
        // Sending fails only after the driver was dropped.
        let program = Piped::start(command, move |line| drop(heard.send(line)))?;
        Ok(Self { program, lines })
    }

    /// Sends a command, and reads its answer. For a program that has commands of its own.
    ///
    /// # Errors
    /// When the program has ended, or its answer has another type.
    pub async fn ask<T: DeserializeOwned>(&mut self, command: Value) -> Result<T> {
        self.program.input().tell(&command);
        let name = &command["command"];
        let line = self.lines.recv().await.flatten();
        let line = line.with_context(|| format!("the driver has ended at {name}"))?;
        serde_json::from_str(&line).with_context(|| format!("the answer to {name} is {line}"))
    }
}

impl Driver for Subprocess {
    async fn publish(&mut self, queue: Queue, messages: &[Outgoing]) -> Result<Vec<Answer>> {
        let command = json!({"command": "publish", "queue": queue, "messages": messages});
        self.ask(command).await
    }

    async fn take(&mut self, queue: Queue, max: usize) -> Result<Result<Vec<Taken>, Refusal>> {
        let command = json!({"command": "take", "queue": queue, "max": max});
        self.ask(command).await
    }

    async fn accept(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        let command = json!({"command": "accept", "receipts": receipts});
        self.ask(command).await
    }

    async fn fail(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        let command = json!({"command": "fail", "receipts": receipts});
        self.ask(command).await
    }

    async fn backlog(&mut self, queue: Queue) -> Result<Result<u64, Refusal>> {
        let command = json!({"command": "backlog", "queue": queue});
        self.ask(command).await
    }

    async fn die(self) -> Result<()> {
        drop(self.program);
        Ok(())
    }
}
