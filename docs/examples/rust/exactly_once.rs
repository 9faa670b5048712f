//! Turns each payment into exactly one invoice, wherever this process is killed.

use std::sync::Arc;

use millrace_client::{Client, Delivery, Failure, Message, WorkOptions};

async fn invoice(client: Client, payment: Arc<Delivery>) -> Result<(), Failure> {
    let mut invoice = Message::default();
    invoice.payload.clone_from(&payment.message.payload);
    let mut commit = client.commit();
    commit.accept(&payment);
    commit.publish("queue/default/invoices", invoice);
    commit.send().await?; // both happen, or neither; a full queue only delays the payment
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(std::env::var("MILLRACE_SERVER")?.as_str())?;
    let handler = |payment| invoice(client.clone(), payment);
    let (options, stop) = (WorkOptions::default(), tokio::signal::ctrl_c());
    let working = client.work("queue/default/payments", handler, options, stop);
    Ok(working.await?)
}
