//! Runs the steps of `tests/cluster/page/driver.js` in Chromium.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use millrace_cluster_tests::{cache, npm};
use millrace_test_kit::piped::Piped;
use millrace_test_kit::program;
use millrace_test_kit::wait::until;
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

use super::site::{ACCOUNTS, LIMIT, Site};

/// Time limit for a step. The longest one checks all pages in two colour schemes.
const STEP_LIMIT: Duration = Duration::from_secs(480);

/// The driver with its Chromium, which ends when the driver does.
pub(super) struct Browser {
    driver: Piped,
    lines: UnboundedReceiver<Option<String>>,
    /// Has Chromium's profile and downloads.
    _home: TempDir,
}

impl Browser {
    pub(super) async fn start(site: &Site) -> Result<Self> {
        let home = tempfile::tempdir()?;
        let tokens = ACCOUNTS.map(|it| (it.1.to_owned(), json!(site.token_file(it))));
        let screenshots = match std::env::var_os("MILLRACE_SCREENSHOTS") {
            Some(directory) => PathBuf::from(directory),
            None => cache::directory()?.join("screenshots"),
        };
        let settings = json!({
            "millrace": program::path()?,
            "pages": site.pages,
            "kafka": site.kafka,
            "accessFile": site.access_file(),
            "servers": site.grpc_urls,
            "tokens": Map::from_iter(tokens),
            "screenshots": screenshots,
        });
        let mut node = Command::new("node");
        node.arg(npm::browser_driver().await?);
        node.arg(settings.to_string());
        node.env("HOME", home.path()).env("TMPDIR", home.path());
        let (heard, lines) = unbounded_channel();
        Ok(Self {
            driver: Piped::start(node, move |line| drop(heard.send(line)))?,
            lines,
            _home: home,
        })
    }

    /// Runs a step, and returns its result. A step also fails for an error in the browser's
    /// console, or a violation of the page's content security policy.
    pub(super) async fn step(&mut self, name: &str, arguments: Value) -> Result<Value> {
        let command = json!({"step": name, "arguments": arguments});
        self.driver.input().tell(&command);
        let line = timeout(STEP_LIMIT, self.lines.recv()).await;
        let line = line.with_context(|| format!("the step {name} does not end"))?;
        let line = line.flatten().context("the browser's driver has ended")?;
        let answer: Result<Value, String> = serde_json::from_str(&line).context(line.clone())?;
        answer.map_err(|error| anyhow!("in the step {name}: {error}"))
    }

    pub(super) async fn close(mut self) -> Result<()> {
        self.driver.input().tell(&json!({"step": "close"}));
        let ended = async || Ok(self.driver.ended()?.map(drop));
        until("the browser to close", LIMIT, ended).await
    }
}
