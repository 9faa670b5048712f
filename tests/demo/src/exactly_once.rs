//! Kills the example worker between and during its commits, and counts its results.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use millrace_test_kit::process::Process;

use crate::command_line::CommandLine;
use crate::output::{show, tell};
use crate::steps::ready;

/// The worker's queues. With short leases, the messages of a killed worker return soon.
pub(crate) const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: payments}
spec: {delivery: {ackDeadline: 2s, maxDeliveries: 100, backoff: {initial: 10ms, max: 10ms}}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: invoices}
spec: {}
";
const KILLS: usize = 3;
/// Payments that are published before each start of the worker.
const PAYMENTS: usize = 100;

pub(crate) async fn run(millrace: &CommandLine) -> Result<()> {
    let worker = std::env::current_exe()?.with_file_name("millrace-demo-worker");
    let start = || Process::spawn(Command::new(&worker).env("MILLRACE_SERVER", &millrace.server));
    tell("docs/examples/rust/exactly_once.rs accepts a payment and publishes its invoice at once:");
    let payments = Vec::from_iter((0..KILLS * PAYMENTS).map(|it| format!("{it} EUR")));
    let mut done = 0;
    for some in payments.chunks(PAYMENTS) {
        millrace
            .run_with("publish queue/payments --lines", &some.join("\n"))
            .await?;
        let mut running = start()?;
        millrace
            .until("list", |table| {
                ready(table, "invoices") > done + PAYMENTS / 10
            })
            .await?;
        running.kill()?;
        done = ready(&millrace.run("list").await?, "invoices");
        show([format!(
            "the worker is killed (kill -9) after {done} invoices"
        )]);
    }
    let _running = start()?;
    while done < payments.len() {
        let table = millrace
            .until("list", |table| ready(table, "invoices") > done)
            .await?;
        done = ready(&table, "invoices");
    }
    let invoices = millrace.consume("invoices", "--ack").await?;
    let distinct = BTreeSet::from_iter(&invoices);
    let missing = payments.iter().filter(|it| !distinct.contains(it)).count();
    let (count, twice) = (invoices.len(), invoices.len() - distinct.len());
    let summary = format!("{count} invoices: {missing} missing, {twice} twice");
    ensure!(missing + twice == 0, "{summary}");
    tell(&format!("{} payments made {summary}.", payments.len()));
    Ok(())
}
