//! Parts of a billing service.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millrace_client::{
    Client, ClientOptions, Error, GroupOptions, Message, Publisher, PublisherOptions, StoredMessage,
};

pub(crate) fn billing(client: &Client) -> Publisher {
    client.publisher("queue/default/billing", PublisherOptions::default())
}

pub(crate) async fn send_invoice(billing: &Publisher) -> Result<bool, Error> {
    let invoice = Message {
        payload: "5 EUR".into(),
        key: "customer-7".into(),
        dedup_id: "invoice-4711".into(),
        ..Message::default()
    };
    Ok(billing.publish(invoice).await?.duplicate)
}

pub(crate) async fn schedule_and_cancel(billing: &Publisher) -> Result<bool, Error> {
    let fee = Message {
        payload: "2 EUR".into(),
        ..Message::default()
    };
    let ack = billing
        .publish_delayed(fee, Duration::from_mins(10))
        .await?;
    billing.cancel(&ack).await
}

pub(crate) async fn audit(client: &Client, stop: impl Future) -> Result<(), Error> {
    let record = |order: Arc<StoredMessage>| async move {
        println!("saw {}", std::str::from_utf8(&order.message.payload)?);
        Ok(())
    };
    let (orders, options) = ("topic/default/orders", GroupOptions::default());
    client
        .read_group(orders, "audit", record, options, stop)
        .await
}

pub(crate) fn connect_securely(url: &str, secrets: &Path) -> Result<Client, Error> {
    let options = ClientOptions {
        token_file: Some(secrets.join("token")),
        ..ClientOptions::new(url)
    };
    Client::connect_trusting(options, secrets.join("ca.crt"))
}
