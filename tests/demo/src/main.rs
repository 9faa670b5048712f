//! Demonstrates the main features on this machine, without Kubernetes. Each step checks its result
//! and prints it. No process and no data is left, also after Ctrl-C or SIGTERM.

mod command_line;
mod exactly_once;
mod output;
mod packages;
mod page;
mod protocols;
mod steps;
mod traffic;

use anyhow::{Result, ensure};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::output::tell;

/// The topic `orders` and its queues.
const SHOP: &str = include_str!("../orders.yaml");

/// Shows the main features; runs in the top directory of the clone
#[derive(Parser)]
struct Args {
    /// Keep the brokers running at the end, with some traffic, until Ctrl-C
    #[arg(long)]
    stay: bool,
    /// Send one order through clients of Kafka, AMQP, SQS and gRPC, on three brokers
    #[arg(long)]
    protocols: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let is_complete = tokio::select! {
        biased;
        _ = interrupt.recv() => false,
        _ = terminate.recv() => false,
        _ = hangup.recv() => false,
        ended = run(&args) => ended.map(|()| true)?,
    };
    tell("All brokers have ended, and their data is removed.");
    ensure!(is_complete || args.stay, "interrupted before the last step");
    if is_complete {
        println!("With --stay they keep running, with some traffic to watch on the page.");
    }
    Ok(())
}

async fn run(args: &Args) -> Result<()> {
    if args.protocols {
        Box::pin(protocols::run(args)).await
    } else {
        Box::pin(steps::run(args)).await
    }
}
