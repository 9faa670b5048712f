//! Each verdict from a real fault with the real hold time, and every page in the browser. The
//! screenshots go to `MILLRACE_SCREENSHOTS`, or else to `screenshots` in the cache.

mod content;
mod faults;
mod people;
mod surfaces;
mod traffic;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use millrace_client::{Client, ConsumerOptions};
use millrace_cluster_tests::cache;
use millrace_proto::v1::verdict::Kind;
use serde_json::json;
use tokio::time::{Interval, MissedTickBehavior, interval};

use self::faults::{FAULTS, Faults, MISSED};
use self::surfaces::{Subject, Surfaces};
use self::traffic::Traffic;
use super::browser::Browser;
use super::site::{LIMIT, MANAGER, NODES, Site, WORKER};

/// A verdict has to show this long after its cause.
const SHOWN_WITHIN: Duration = Duration::from_secs(60);
/// Longer than a cause has to hold, with two samples more.
const AFTERMATH: Duration = Duration::from_secs(40);

/// The YAML of these files of `tests/cluster/page/topologies`.
fn topology(names: &[&str]) -> Result<String> {
    let read = |name| {
        let path = cache::source(&format!("tests/cluster/page/topologies/{name}.yaml"));
        fs::read_to_string(path)
    };
    let texts: Result<Vec<String>, _> = names.iter().map(read).collect();
    Ok(texts?.join("---\n"))
}

/// Ticks at once, and then with at least this pause.
fn every(pause: Duration) -> Interval {
    let mut pace = interval(pause);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

/// Accepts all messages of a queue of `shop`. Ends only with an error.
async fn accept_for_ever(client: &Client, queue: &str) -> Result<()> {
    let options = ConsumerOptions {
        name: format!("{queue}-0"),
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer(format!("queue/shop/{queue}"), options);
    loop {
        let delivery = consumer.next().await.context("the consumer has ended")??;
        drop(delivery.accept());
    }
}

/// The failures of checks that do not depend on each other, so that one run shows all of them.
#[derive(Default)]
struct Failures(Vec<String>);

impl Failures {
    fn note<T>(&mut self, result: Result<T>) {
        if let Err(error) = result {
            eprintln!("{error:#}");
            self.0.push(format!("{error:#}"));
        }
    }

    fn none(self) -> Result<()> {
        ensure!(self.0.is_empty(), "{} checks have failed", self.0.len());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_page_of_an_empty_cluster_is_accessible() -> Result<()> {
    let (mut nodes, site) = Site::start("", &[]).await?;
    let mut browser = Browser::start(&site).await?;
    browser.step("tour", json!("empty")).await?;
    browser.close().await?;
    nodes.all_run()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_raises_no_verdict_and_counts_equal_the_ledgers() -> Result<()> {
    let (mut nodes, site) = Site::start(&topology(&["traffic"])?, &[]).await?;
    let (traffic, manager) = (Traffic::new(&site).await?, site.client(MANAGER)?);
    let restarts = async {
        for node in 0..NODES {
            nodes.whole().await?;
            traffic.avoid(node);
            nodes.stop(node).await?;
            nodes.start(node).await?;
            traffic.admit(node);
            traffic.goes_on().await?;
        }
        let restarted = Instant::now();
        while restarted.elapsed() < AFTERMATH {
            traffic.goes_on().await?;
        }
        Ok(())
    };
    let watched = async {
        tokio::select! {
            raised = surfaces::stay_good(&manager) => raised,
            restarted = restarts => restarted,
        }
    };
    traffic.during(Box::pin(watched)).await?;
    traffic.judge().await?;

    let mut browser = Browser::start(&site).await?;
    let mut surfaces = Surfaces::new(&nodes, &site, &mut browser);
    let queues = ["billing", "shipping", "clicks", "thumbnails"];
    let good = queues.map(|name| (Subject::Queue(name), None));
    surfaces.show(&good, Instant::now(), LIMIT).await?;
    browser.close().await?;
    nodes.all_run()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_verdict_shows_everywhere_in_time_and_goes_when_mended() -> Result<()> {
    let (mut nodes, site) = Site::start(&topology(&["traffic", "faults"])?, &[]).await?;
    faults::leaders_settle(&nodes).await?;
    let mut browser = Browser::start(&site).await?;
    let (traffic, faults) = (Traffic::new(&site).await?, Faults::new(&mut nodes, &site)?);
    let mut failures = Failures::default();
    let story = async {
        let mut surfaces = Surfaces::new(&nodes, &site, &mut browser);
        faults.cause().await?;
        let caused = Instant::now();
        let watched = async {
            let raised = FAULTS.map(|(subject, kind)| (subject, Some(kind)));
            // Consumers that have never worked steadily could have long jobs, or come rarely.
            let mut quick = raised.to_vec();
            quick.retain(|it| !matches!(it.1, Some(Kind::ConsumersStuck | Kind::NobodyConsumes)));
            failures.note(surfaces.show(&quick, caused, SHOWN_WITHIN).await);
            failures.note(surfaces.show(&raised, caused, 2 * SHOWN_WITHIN).await);
            failures.note(surfaces.browser.step("tour", json!("busy")).await);
            faults.mend(&nodes).await?;
            // `Missed` stays for an hour, whatever happens.
            let left = |kind| Some(kind).filter(|kind| *kind == Kind::Missed);
            let mended = FAULTS.map(|(subject, kind)| (subject, left(kind)));
            failures.note(surfaces.show(&mended, Instant::now(), LIMIT).await);
            Ok(())
        };
        tokio::select! {
            failed = faults.clients() => failed,
            watched = watched => watched,
        }
    };
    traffic.during(Box::pin(story)).await?;
    failures.note(traffic.judge().await);
    browser.close().await?;
    nodes.all_run()?;
    failures.none()
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_all_is_unknown_until_the_brokers_are_back() -> Result<()> {
    let (mut nodes, site) = Site::start(&topology(&["traffic"])?, &[]).await?;
    let mut browser = Browser::start(&site).await?;
    let traffic = Traffic::new(&site).await?;
    traffic.during(async { Ok(()) }).await?;
    let mut failures = Failures::default();
    let billing = Subject::Queue("billing");

    nodes.kill(1);
    nodes.kill(2);
    let mut surfaces = Surfaces::new(&nodes, &site, &mut browser);
    let lost = [(billing, Some(Kind::NoLeader))];
    failures.note(surfaces.show(&lost, Instant::now(), SHOWN_WITHIN).await);
    failures.note(browser.step("tour", json!("no-majority")).await);

    nodes.start_some(&[1, 2]).await?;
    let mut surfaces = Surfaces::new(&nodes, &site, &mut browser);
    let good = [(billing, None)];
    failures.note(surfaces.show(&good, Instant::now(), LIMIT).await);
    failures.note(traffic.judge().await);
    browser.close().await?;
    nodes.all_run()?;
    failures.none()
}

/// With this hold time, the hour for which `Missed` stays is 48 seconds.
#[tokio::test(flavor = "multi_thread")]
async fn missed_messages_are_forgotten_after_their_time() -> Result<()> {
    let options = [["--verdict-hold", "400ms"]];
    let (mut nodes, site) = Site::start(&topology(&["faults"])?, &options).await?;
    faults::leaders_settle(&nodes).await?;
    let mut browser = Browser::start(&site).await?;
    let client = site.client(WORKER)?;
    let begun = Instant::now();
    faults::outrun_a_binding(&client).await?;
    let mut surfaces = Surfaces::new(&nodes, &site, &mut browser);
    let watched = async {
        for verdict in [Some(Kind::Missed), None] {
            let wanted = [(Subject::Queue(MISSED), verdict)];
            surfaces.show(&wanted, Instant::now(), LIMIT).await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        failed = accept_for_ever(&client, MISSED) => failed?,
        watched = watched => watched?,
    }
    let lasted = begun.elapsed();
    ensure!(lasted.as_secs() >= 47, "`Missed` ended after {lasted:?}");
    browser.close().await?;
    nodes.all_run()
}
