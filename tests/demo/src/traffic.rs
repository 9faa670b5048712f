//! The traffic of `--stay`: some orders each second, and a worker for each queue of the shop.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, bail};
use millrace_test_kit::process::Process;

use crate::command_line::CommandLine;
use crate::output::{show, tell};
use crate::page;

const PUBLISH: &str = "publish topic/orders --lines";
/// Pause between two batches, and between two checks of brokers and workers.
const PAUSE: Duration = Duration::from_secs(1);
/// Orders between two pauses.
const BATCH: u64 = 5;
/// The worker of `mails` rejects every hundredth order, which makes a dead letter.
const SEND_MAIL: &str = r#"read -r order; case "$order" in *00,*) exit 65;; esac"#;
/// Id of the first order. The worker of `mails` rejects it.
const FIRST_ID: u64 = 100;

/// Runs until the future is dropped.
///
/// # Errors
/// When a worker ends, or `check_brokers` fails.
pub(crate) async fn run(
    millrace: &CommandLine,
    page: SocketAddr,
    mut check_brokers: impl FnMut() -> Result<()>,
) -> Result<()> {
    let mut workers = [
        worker(millrace, "billing", &["--ack"])?,
        worker(millrace, "shipping", &["--ack"])?,
        worker(millrace, "mails", &["--exec", SEND_MAIL])?,
    ];
    let mut next_id = FIRST_ID;
    millrace.run_with(PUBLISH, &orders(next_id)).await?;
    let rejected = order(FIRST_ID);
    let peek = "peek queue/default/mails/dead --format raw";
    millrace.until(peek, |it| it.contains(&rejected)).await?;
    tell(&format!(
        "About {BATCH} orders a second go through topic/orders to billing, shipping and mails.\n\
         One mail in a hundred becomes a dead letter. In another shell, try:"
    ));
    let program = millrace_test_kit::program::path()?.display();
    show([format!("{program} list --server {}", millrace.server)]);
    page::announce(page).await?;
    println!("Ctrl-C ends the brokers and removes their data.");
    loop {
        tokio::time::sleep(PAUSE).await; // polls
        check_brokers()?;
        for worker in &mut workers {
            if let Some(status) = worker.try_wait()? {
                bail!("a worker has ended with {status}");
            }
        }
        next_id += BATCH;
        // A refusal can be the result of the user's own experiments.
        if let Err(error) = millrace.run_with(PUBLISH, &orders(next_id)).await {
            eprintln!("{error:#}");
        }
    }
}

fn worker(millrace: &CommandLine, queue: &str, options: &[&str]) -> Result<Process> {
    let mut command = millrace.command(&format!("consume queue/{queue} --format raw"))?;
    // In a group of its own, a worker does not get Ctrl-C, which would look like its failure.
    command.args(options).process_group(0).stdin(Stdio::null());
    Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
}

fn orders(first_id: u64) -> String {
    let ids = first_id..first_id + BATCH;
    ids.map(|id| order(id) + "\n").collect()
}

fn order(id: u64) -> String {
    format!(r#"{{"id": {id}, "total": "5 EUR"}}"#)
}
