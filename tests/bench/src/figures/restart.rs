//! Measures a restart with gigabytes of messages in some queues. The broker is killed as soon as
//! the last message is acknowledged, and its data is dropped from the page cache. Then the next
//! start is measured.

use anyhow::Result;

use super::{defaults, queue_address, queues_yaml};
use crate::broker;
use crate::load;
use crate::options::Options;
use crate::report::{Figure, Report};

/// Aim for the time until a message is received, as the documentation promises.
const AIM_SECONDS: f64 = 10.0;

/// Options of the scenario.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of messages
    #[arg(long, value_name = "N", default_value_t = 10_000_000)]
    messages: u64,
    /// Size of each message in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1024)]
    payload: u64,
    /// Number of queues
    #[arg(long, value_name = "N", default_value_t = 16)]
    queues: u64,
    /// Number of measured starts, each after a kill
    #[arg(long, value_name = "N", default_value_t = 3)]
    starts: u32,
}
defaults!(Args);

pub(super) async fn run(options: &Options, args: &Args, report: &mut Report) -> Result<()> {
    let messages = options.scaled(args.messages);
    // For a moment, journal and segments both have the messages. Each record also has a header.
    options.check_room(messages * (args.payload + 64) * 5 / 4 + (1 << 30))?;
    report.setting("messages", messages);
    report.setting("payload_bytes", args.payload);
    report.setting("queues", args.queues);
    let names: Vec<String> = (0..args.queues).map(|n| format!("q{n}")).collect();
    let addresses: Vec<String> = names.iter().map(|name| queue_address(name)).collect();
    let mut node = broker::new_node(options, &queues_yaml(&names))?;

    let mut broker = node.start().await?;
    let each = messages.div_ceil(args.queues.max(1));
    let published = load::publish(&broker, &addresses, each, args.payload).await?;
    report.push(Figure::rate("publish", published.rate()));
    report.push(Figure::byte_rate("publish_payload", published.byte_rate()));
    for start in 1..=args.starts {
        let scrape = broker::scrape(&broker).await?;
        let usage = broker::usage(&broker)?;
        broker.kill();
        broker::forget_cached(&node)?;
        let name = |what: &str| format!("start_{start}_{what}");
        let live = scrape.total("millrace_journal_live_bytes");
        report.push(Figure::bytes(name("journal_to_replay"), live));
        report.push(Figure::bytes(name("on_disk"), broker::disk_bytes(&node)?));
        report.push(Figure::bytes(name("rss_before"), usage.rss_bytes));
        let first = addresses.first().map_or("", String::as_str);
        let (started, times) = broker::start_until_received(&mut node, first).await?;
        broker = started;
        let received = Figure::time(name("received"), times.received).at_most(AIM_SECONDS);
        report.push(Figure::time(name("ready"), times.ready));
        report.push(received);
        let usage = broker::usage(&broker)?;
        report.push(Figure::bytes(name("rss_after"), usage.rss_bytes));
        report.push(Figure::bytes(name("rss_peak"), usage.rss_bytes_peak));
        report.push(Figure::time(name("cpu"), usage.cpu));
    }
    let scrape = broker::scrape(&broker).await?;
    let ready = scrape.total("millrace_queue_ready_messages");
    let leased = scrape.total("millrace_queue_in_flight_messages");
    report.push(Figure::count("messages_waiting_at_the_end", ready + leased));
    Ok(())
}
