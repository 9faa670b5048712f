//! The ten tasks of docs/guides/client-tasks.md, which shows the parts between `task` and `end`.

use std::env;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use millrace_client::{
    Client, ConsumerOptions, Delivery, Failure, Message, Position, PublisherOptions, ReadOptions,
    WorkOptions,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<()> {
    // task: Connect
    let server = env::var("MILLRACE_SERVER").unwrap_or_else(|_| "http://127.0.0.1:7070".into());
    let client = Client::connect(server)?;
    // end
    publish(&client).await?;
    receive(&client).await?;
    ask(&client).await?;
    serve(&client).await
}

fn message(payload: &'static str) -> Message {
    Message {
        payload: payload.into(),
        ..Message::default()
    }
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(&message.payload).into_owned()
}

async fn publish(client: &Client) -> Result<()> {
    // task: Publish a message
    let billing = client.publisher("queue/default/billing", PublisherOptions::default());
    let mut order = message("5 EUR");
    order.key = "customer-7".into();
    let ack = billing.publish(order).await?;
    println!("stored at {}", ack.offset.context("no offset")?);
    // end

    // task: Publish many
    let orders = client.publisher("topic/default/orders", PublisherOptions::default());
    let mut acks = Vec::new();
    for line in ["7 EUR", "9 XYZ"] {
        let mut order = message(line);
        order.subject = "order.eu.created".into();
        acks.push(orders.send(&order).await?);
    }
    for ack in acks {
        ack.await?;
    }
    // end

    // task: Handle an error
    let missing = client.publisher("queue/default/missing", PublisherOptions::default());
    if let Err(error) = missing.publish(message("5 EUR")).await {
        println!("refused: {}", error.reason);
    }
    // end
    Ok(())
}

async fn receive(client: &Client) -> Result<()> {
    // task: Take messages one by one
    let mut orders = client.consumer("queue/default/billing", ConsumerOptions::default());
    for _ in 0..3 {
        let order = orders.next().await.context("the consumer has ended")??;
        if order.message.payload.ends_with(b"EUR") {
            println!("took {}", text(&order.message));
            order.accept().await?;
        } else {
            order.reject("unknown currency").await?;
        }
    }
    orders.close().await;
    // end

    // task: Read dead letters
    let mut letters = client.consumer("queue/default/billing/dead", ConsumerOptions::default());
    let letter = letters.next().await.context("the consumer has ended")??;
    if let Some(death) = &letter.message.death {
        println!("dead: {}", death.note);
    }
    letter.accept().await?;
    letters.close().await;
    // end

    // task: Read a topic
    let page = ReadOptions {
        partition: 0,
        from: Position::Earliest,
        messages_max: 100,
        bytes_max: 0,
    };
    let orders = client.reader("topic/default/orders");
    for event in orders.read(page).await?.messages {
        println!("read {} {}", event.offset, text(&event.message));
    }
    // end
    Ok(())
}

/// Plays both the service that asks and the one that answers.
async fn ask(client: &Client) -> Result<()> {
    // task: Request and reply
    async fn look_up(question: Arc<Delivery>) -> Result<(), Failure> {
        question.reply(message("1.08")).await?;
        Ok(())
    }
    let (rates, never) = ("queue/default/rates", pending::<()>());
    let answering = client.work(rates, look_up, WorkOptions::default(), never);

    let asking = client.request(rates, message("EUR"), Duration::from_secs(30));
    tokio::select! {
        rate = asking => println!("rate {}", text(&rate?)),
        ended = answering => ended?,
    }
    // end
    Ok(())
}

/// Runs as the pod of a Deployment.
async fn serve(client: &Client) -> Result<()> {
    let host = env::var("PROBE_HOST").unwrap_or_else(|_| "127.0.0.1".into());
    let port: u16 = env::var("PROBE_PORT").map_or(Ok(8080), |port| port.parse())?;
    // task: Report readiness
    async fn answer(mut probe: TcpStream, client: Client) -> Result<()> {
        probe.read_buf(&mut Vec::with_capacity(1024)).await?;
        let is_ready = client.health().await.connected;
        let response = format!("HTTP/1.0 {} \r\n\r\n", if is_ready { 200 } else { 503 });
        Ok(probe.write_all(response.as_bytes()).await?)
    }
    let (listener, watched) = (TcpListener::bind((host, port)).await?, client.clone());
    tokio::spawn(async move {
        while let Ok((probe, _)) = listener.accept().await {
            tokio::spawn(answer(probe, watched.clone()));
        }
    });
    // end

    // task: Work until SIGTERM
    async fn charge(order: Arc<Delivery>) -> Result<(), Failure> {
        if order.message.payload.is_empty() {
            return Err(Failure::reject("empty"));
        }
        println!("charged {}", text(&order.message));
        Ok(())
    }
    let options = WorkOptions {
        concurrency: 20,
        order_by_key: true,
        ..WorkOptions::default()
    };
    let (billing, mut sigterm) = ("queue/default/billing", signal(SignalKind::terminate())?);
    let working = client.work(billing, charge, options, sigterm.recv());
    working.await?;
    // end
    Ok(())
}
