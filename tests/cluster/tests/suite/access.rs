//! Tests a broker whose access file changes while clients are at work.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use millrace_client::{Client, ClientOptions, Error, Settle};
use millrace_test_kit::broker::Node;
use millrace_test_kit::wait;
use tokio::time::sleep;

use crate::given::{self, SOON};

const QUEUE: &str = "queue/default/orders";
/// The token of the worker, which no log may show.
const TOKEN: &str = "token-3f9a61c07b5d4e28a1";
/// The beginning of every message, which no log may show either.
const SECRET: &str = "payload-88d20be6f1";

/// Pause between two messages.
const PACE: Duration = Duration::from_millis(20);

/// Writes the access file as a whole, so that the broker never reads a part of it.
fn set_mode(settings: &Path, mode: &str) -> Result<()> {
    let file = format!(
        "mode: {mode}\nusers: [{{name: worker, token: {TOKEN}}}]\n\
         rights: [{{users: [worker], verbs: [publish, consume], queues: [default/orders]}}]\n"
    );
    let new = settings.join("new");
    fs::write(&new, file)?;
    fs::rename(new, settings.join("access")).context("the access file cannot be replaced")
}

/// Publishes numbered messages until it is told to stop, and returns how many were acknowledged.
async fn publish(client: Client, is_over: Arc<AtomicBool>) -> Result<usize, Error> {
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        given::publish(&client, QUEUE, &format!("{SECRET} {count}")).await?;
        count += 1;
        sleep(PACE).await;
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread")]
async fn from_open_to_enforce_and_back_nothing_is_lost_and_no_secret_logged() -> Result<()> {
    let mut node = Node::new(given::TOPOLOGY)?;
    let settings = node.file("settings");
    fs::create_dir(&settings)?;
    fs::write(settings.join("log"), "trace")?;
    set_mode(&settings, "Open")?;
    node.set([
        "--settings-dir",
        settings.to_str().context("the path is no text")?,
    ]);
    let broker = node.start().await?;
    let token = node.file("token");
    fs::write(&token, TOKEN)?;
    let worker = Client::connect(ClientOptions {
        token_file: Some(token),
        ..ClientOptions::new(broker.url())
    })?;
    let stranger = broker.client()?;

    let is_over = Arc::new(AtomicBool::new(false));
    let publishing = tokio::spawn(publish(worker.clone(), Arc::clone(&is_over)));
    for mode in ["Enforce", "Audit", "Enforce", "Open"] {
        set_mode(&settings, mode)?;
        let is_refused = mode == "Enforce";
        wait::until(mode, SOON, async || {
            let looked = stranger.admin().describe(QUEUE).await;
            Ok((looked.is_err() == is_refused).then_some(()))
        })
        .await?;
    }
    is_over.store(true, Ordering::Relaxed);
    let published = publishing.await??;
    assert!(published > 0);
    for n in 0..published {
        let received = given::take(&worker, QUEUE).await?;
        assert_eq!(received.message.payload, format!("{SECRET} {n}"));
        given::settle(&worker, QUEUE, &received, Settle::Accept).await??;
    }
    broker.stop().await?;
    let audit = node.last_audit_log();
    assert!(audit.contains(r#""principal":"worker""#), "{audit}");
    let log = node.last_log() + &audit;
    for secret in [TOKEN, SECRET] {
        let line = log.lines().find(|line| line.contains(secret));
        assert_eq!(line, None, "the log shows a secret");
    }
    Ok(())
}
