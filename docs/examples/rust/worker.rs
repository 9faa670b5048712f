//! Charges the orders of the queue `billing` until SIGTERM.

use std::sync::Arc;
use std::time::Duration;

use millrace_client::{Client, Delivery, Failure, WorkOptions};
use tokio::signal::unix::{SignalKind, signal};

async fn charge(order: Arc<Delivery>) -> Result<(), Failure> {
    // `?` is a failure: the message comes again after the queue's backoff.
    let amount = std::str::from_utf8(&order.message.payload)?;
    if amount.is_empty() {
        return Err(Failure::reject("empty")); // a dead letter at once
    }
    if amount.ends_with("XYZ") {
        if order.last_attempt {
            println!("giving up on {amount} after {} failures", order.attempts);
        }
        return Err(Failure::retry_after(Duration::from_secs(1), "no rate"));
    }
    println!("charged {amount}");
    Ok(()) // accepts the message
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = std::env::var("MILLRACE_SERVER");
    let client = Client::connect(server.as_deref().unwrap_or("http://127.0.0.1:7070"))?;
    let options = WorkOptions {
        concurrency: 20,
        ..WorkOptions::default()
    };
    let (billing, mut sigterm) = ("queue/default/billing", signal(SignalKind::terminate())?);
    let working = client.work(billing, charge, options, sigterm.recv());
    Ok(working.await?)
}
