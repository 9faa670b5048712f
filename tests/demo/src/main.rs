//! Demonstrates the main features on this machine, without Kubernetes, and prints each step. A
//! topic routes lines into two queues, a message that fails twice becomes a dead letter, and a
//! broker that is killed under load still has everything that it acknowledged. No process and no
//! file is left, also after Ctrl-C.

mod command_line;
mod packages;
mod steps;

use anyhow::Result;
use clap::Parser;

/// Shows the main features; runs in the top directory of the clone
#[derive(Parser)]
struct Args {
    /// Keep the broker running at the end, until Ctrl-C
    #[arg(long)]
    stay: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
        ended = steps::run(&args) => ended,
    }
}
