//! Measures what it costs to watch three brokers with very many queues, in mode `Enforce`: the web
//! page, a scrape, the memory for the last hour, and the message rate while pages are open.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millrace_client::PublisherOptions;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;
use tokio::time::{MissedTickBehavior, interval, interval_at};

use super::access::{Identities, WithToken};
use super::{defaults, queues};
use crate::broker::{self, Served};
use crate::cluster::Cluster;
use crate::load::closed::{Closed, Plan};
use crate::load::message;
use crate::options::Options;
use crate::report::{Figure, Report, quantile};
use crate::scrape;

const BROKERS: usize = 3;
const SHARDS: u32 = 4;
/// Pause between two measured views. A broker shares an answer for a second, and gets each third
/// view, so no measured view has a shared answer.
const VIEW_PAUSE: Duration = Duration::from_millis(350);
/// Time in which a list can be sorted again after a change of leaders.
const SORTED_WITHIN: Duration = Duration::from_secs(20);
/// Time between two requests of an open page.
const REFRESH: Duration = Duration::from_secs(5);
/// Number of publishes that are under way while queues get their first message.
const AT_ONCE: usize = 12;
/// Number of queues under load, and of their publishers.
const BUSY_QUEUES: u64 = 12;
const PUBLISHERS: usize = 48;
const PAYLOAD_BYTES: u64 = 100;
const HISTORY: &str = "millrace_history_memory_bytes";

/// Options of the scenario.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of queues
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    queues: u64,
    /// Number of those that get a message, and so a history and a verdict
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    used: u64,
    /// Number of measured views of each page
    #[arg(long, value_name = "N", default_value_t = 120)]
    views: u64,
    /// Number of pages that are open under load
    #[arg(long, value_name = "N", default_value_t = 20)]
    pages: u32,
    /// Number of measurements of the message rate with open pages, and of those without
    #[arg(long, value_name = "N", default_value_t = 12)]
    passes: u64,
    /// Duration of each of these measurements
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    seconds: u64,
}
defaults!(Args);

/// The page's address at each broker, and a token that may browse everything.
struct Viewer {
    addresses: Vec<SocketAddr>,
    token: String,
}

impl Viewer {
    /// Gets a page or file from the broker whose turn it is, and returns its size.
    async fn view(&self, turn: usize, path: &str) -> Result<u64> {
        let at = self.addresses[turn % BROKERS];
        let get = async || match scrape::get(at, path, Some(&self.token)).await {
            // A new leader has no figures to sort by yet. The wait counts for the view.
            Err(error) if path.contains("sort=") && error.to_string().contains(" 503 ") => Ok(None),
            got => got.map(Some),
        };
        Ok(until(path, SORTED_WITHIN, get).await?.len() as u64)
    }

    /// Keeps pages open, with their refreshes evenly spread. Ends only with an error.
    async fn keep_open(&self, pages: u32) -> Result<()> {
        let open = (0..pages).map(async |page| -> Result<()> {
            // Half of the pages show the overview, the others each a queue under load.
            let path = match page % 2 {
                0 => "/overview".to_owned(),
                _ => queue_page(u64::from(page / 2) % BUSY_QUEUES),
            };
            let opened = Instant::now() + REFRESH * page / pages;
            let mut refresh = interval_at(opened.into(), REFRESH);
            loop {
                refresh.tick().await;
                self.view(page as usize, &path).await?;
            }
        });
        try_join_all(open).await.map(drop)
    }
}

pub(super) async fn run(options: &Options, args: &Args, report: &mut Report) -> Result<()> {
    options.check_room(6 << 30)?;
    let queues = options.scaled(args.queues).max(BUSY_QUEUES);
    let used = options.scaled(args.used).min(queues);
    report.setting("queues", queues);
    report.setting("used_queues", used);
    report.setting("open_pages", args.pages);
    let identities = Identities::new(1)?;
    let addresses = (0..BROKERS).map(|_| ports::free());
    let viewer = Viewer {
        addresses: addresses.collect::<Result<_>>()?,
        token: fs::read_to_string(&identities.tokens[0])?,
    };
    let adjust = |place: usize, node: &mut Node| {
        node.set(["--auth", &identities.access_file("Enforce")]);
        node.set(["--ui-listen", &viewer.addresses[place].to_string()]);
    };
    let cluster = Cluster::start_with(options, BROKERS, SHARDS, "", adjust).await?;
    broker::reach_own_feature_level(cluster.broker(0)?).await?;
    queues::declare(&cluster.control()?, queues).await?;
    cluster.whole().await?;
    let urls: Vec<String> = cluster.running().map(Broker::url).collect();
    let served = WithToken(urls.join(","), identities.tokens[0].clone());
    let views = options.scaled(args.views);

    report.extend(page_figures(&viewer, views, "idle").await?);
    report.extend(scrape_figures(&cluster, "idle").await?);
    let before = memory(&cluster)?;
    publish_once_to_each(&served, used).await?;
    report.extend(page_figures(&viewer, views, "used").await?);
    let grown = memory(&cluster)?.into_iter().zip(before);
    let grown = grown.map(|(after, before)| after.saturating_sub(before));
    report.extend(
        grown
            .max()
            .map(|most| Figure::bytes("rss_grown_most", most)),
    );
    report.push(history_figure(&cluster).await?);
    report.extend(scrape_figures(&cluster, "used").await?);
    report.extend(rate_figures(options, args, &cluster, &served, &viewer).await?);
    Ok(())
}

fn queue_page(number: u64) -> String {
    let address = queues::name(number);
    let name = address.rsplit('/').next().unwrap_or_default();
    format!("/queue?ns=default&name={name}")
}

fn memory(cluster: &Cluster) -> Result<Vec<u64>> {
    let rss = |broker: &Broker| Ok(broker::usage(broker)?.rss_bytes);
    cluster.running().map(rss).collect()
}

/// The memory for the last hour at the broker that needs the most, by its own account.
async fn history_figure(cluster: &Cluster) -> Result<Figure> {
    let mut most = 0;
    for broker in cluster.running() {
        let scrape = broker::scrape(broker).await?;
        ensure!(scrape.series(HISTORY).count() > 0, "no metric {HISTORY}");
        most = most.max(scrape.total(HISTORY));
    }
    Ok(Figure::bytes("history_most", most).at_most(f64::from(16 << 20)))
}

async fn publish_once_to_each(served: &impl Served, count: u64) -> Result<()> {
    let client = served.client()?;
    let published = stream::iter(0..count).map(async |number| {
        let publisher = client.publisher(queues::name(number), PublisherOptions::default());
        publisher.publish(message(PAYLOAD_BYTES)).await.map(drop)
    });
    let published = published.buffer_unordered(AT_ONCE);
    Ok(published.try_collect::<()>().await?)
}

/// Times and sizes of the overview, of a queue's page and of the sorted lists.
async fn page_figures(viewer: &Viewer, views: u64, state: &str) -> Result<Vec<Figure>> {
    let assets = viewer.view(0, "/style.css").await? + viewer.view(0, "/script.js").await?;
    let mut pages = [
        ("overview", "/overview".to_owned(), Vec::new(), 0),
        ("queue", queue_page(0), Vec::new(), 0),
        (
            "by_backlog",
            "/queues?sort=backlog".to_owned(),
            Vec::new(),
            0,
        ),
        ("by_age", "/queues?sort=age".to_owned(), Vec::new(), 0),
        ("by_rate", "/queues?sort=rate".to_owned(), Vec::new(), 0),
    ];
    let mut pace = interval(VIEW_PAUSE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for turn in 0..usize::try_from(views)? {
        pace.tick().await;
        for (_, path, times, largest) in &mut pages {
            let began = Instant::now();
            *largest = viewer.view(turn, path).await?.max(*largest);
            times.push(began.elapsed());
        }
    }
    let figures = pages.into_iter().flat_map(|(page, _, mut times, largest)| {
        times.sort_unstable();
        let limit = if page.starts_with("by_") { 0.1 } else { 0.3 };
        let name = |what: &str| format!("{state}_{page}_{what}");
        [
            Figure::time(name("p50"), quantile(&times, 0.5)),
            Figure::time(name("p99"), quantile(&times, 0.99)).at_most(limit),
            Figure::bytes(name("with_style_and_script"), largest + assets).at_most(100e3),
        ]
    });
    Ok(figures.collect())
}

/// The slowest and the largest of three scrapes of each broker.
async fn scrape_figures(cluster: &Cluster, state: &str) -> Result<[Figure; 2]> {
    let (mut slowest, mut largest) = (Duration::ZERO, 0);
    for broker in (0..3).flat_map(|_| cluster.running()) {
        let began = Instant::now();
        let text = scrape::get(broker.addresses().metrics, "/metrics", None).await?;
        slowest = slowest.max(began.elapsed());
        largest = largest.max(text.len() as u64);
    }
    Ok([
        Figure::time(format!("{state}_scrape_slowest"), slowest).at_most(1.0),
        Figure::bytes(format!("{state}_scrape_largest"), largest).at_most(2e6),
    ])
}

/// Sums over the measurements with open pages, or over those without.
#[derive(Clone, Copy, Debug, Default)]
struct Throughput {
    messages: usize,
    cpu: Duration,
}

impl Throughput {
    fn cpu_seconds_each(self) -> f64 {
        self.cpu.as_secs_f64() / self.messages.max(1) as f64
    }
}

fn cpu(cluster: &Cluster) -> Result<Duration> {
    let cpu = |broker: &Broker| Ok(broker::usage(broker)?.cpu);
    cluster.running().map(cpu).sum()
}

/// Compares the rates of one load with and without open pages. They take turns in the order
/// A B B A, so that a machine which gets slower or faster favours neither.
async fn rate_figures(
    options: &Options,
    args: &Args,
    cluster: &Cluster,
    served: &impl Served,
    viewer: &Viewer,
) -> Result<Vec<Figure>> {
    let plan = Plan {
        addresses: (0..BUSY_QUEUES).map(queues::name).collect(),
        publishers: PUBLISHERS,
        payload_bytes: PAYLOAD_BYTES,
        consumed: true,
    };
    let time = options.scaled_time(Duration::from_secs(args.seconds));
    let passes = options.scaled(args.passes);
    let mut load = Closed::start(served, &plan).await?;
    load.watch(time).await?;
    let (mut sums, mut ratios) = ([Throughput::default(); 2], Vec::new());
    for pass in 0..passes {
        let mut messages = [0; 2];
        for side in if pass % 2 == 0 { [0, 1] } else { [1, 0] } {
            let before = cpu(cluster)?;
            messages[side] = tokio::select! {
                Err(error) = viewer.keep_open(args.pages), if side == 1 => return Err(error),
                seen = load.watch(time) => seen?.len(),
            };
            sums[side].messages += messages[side];
            sums[side].cpu += cpu(cluster)?.saturating_sub(before);
        }
        ratios.push(messages[1] as f64 / messages[0].max(1) as f64);
    }
    load.end().await?;
    ratios.sort_by(f64::total_cmp);
    let [unwatched, watched] = sums;
    let rate = |sum: Throughput| sum.messages as f64 / (time.as_secs_f64() * passes as f64);
    let ratio = watched.messages as f64 / unwatched.messages.max(1) as f64;
    let cost = watched.cpu_seconds_each() / unwatched.cpu_seconds_each().max(f64::EPSILON);
    Ok(vec![
        Figure::rate("messages_unwatched", rate(unwatched)),
        Figure::rate("messages_watched", rate(watched)),
        Figure::ratio("rate_watched_over_unwatched", ratio),
        Figure::ratio("rate_lost_to_pages", 1.0 - ratio).at_most(0.05),
        Figure::ratio("ratio_of_worst_pass", ratios[0]),
        Figure::ratio("ratio_of_median_pass", ratios[ratios.len() / 2]),
        Figure::ratio("ratio_of_best_pass", ratios[ratios.len() - 1]),
        Figure::ratio("cpu_per_message_watched_over_unwatched", cost),
    ])
}
