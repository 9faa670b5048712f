//! Measures what order by key, delays and priorities cost, beside a plain queue. Each case fills a
//! queue on a new broker, restarts the broker, and then empties the queue.

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use millrace_client::{Client, Message, ReceiveOptions, Received, Settle, Settlement};
use millrace_test_kit::broker::{Broker, Node};

use super::{defaults, queue_address};
use crate::broker;
use crate::load::{self, Appetite};
use crate::options::Options;
use crate::report::{Figure, Report};

const QUEUE: &str = "work";
/// Delayed messages are due at scattered times within this period, which begins after as much time.
const DAY_MS: u64 = 86_400_000;
/// Time limit for a message that is ready.
const RECEIVE_LIMIT: Duration = Duration::from_secs(60);

/// Options of the scenario.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of messages in each case; `delayed` has five times as many
    #[arg(long, value_name = "N", default_value_t = 2_000_000)]
    messages: u64,
    /// Size of each message in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 100)]
    payload: u64,
    /// Run only these cases
    #[arg(long, value_name = "CASE,CASE", value_delimiter = ',')]
    only: Vec<Case>,
}
defaults!(Args);

/// The messages that fill the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Case {
    /// Without keys, delays and priorities
    Plain,
    /// In order by key, 200 for each key: 10 000 keys
    Keys,
    /// In order by key, 2 for each key: a million keys
    ManyKeys,
    /// In order by key: half of them have one key and come first, the others are as in `keys`
    HugeKey,
    /// One in a hundred is delayed beyond the run
    SomeDelayed,
    /// Each has one of the ten priorities, in no order
    Priorities,
    /// All are delayed beyond the run, each to a time of its own
    Delayed,
}

/// A case with its size.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    case: Case,
    messages: u64,
    /// Earliest due time of a delayed message.
    tomorrow: SystemTime,
}

impl Backlog {
    fn yaml(&self) -> String {
        let ordering = match self.case {
            Case::Keys | Case::ManyKeys | Case::HugeKey => "Key",
            Case::Plain | Case::SomeDelayed | Case::Priorities | Case::Delayed => "None",
        };
        let plain = super::queues_yaml(&[QUEUE.to_owned()]);
        format!("{plain}  ordering: {ordering}\n")
    }

    /// Name of a figure of this case.
    fn name(&self, figure: &str) -> String {
        let case = self.case.to_possible_value().expect("no case is hidden");
        format!("{}_{figure}", case.get_name().replace('-', "_"))
    }

    /// Numbers of the messages, in parts that are published one after the other.
    const fn parts(&self) -> [Range<u64>; 2] {
        [0..self.messages / 2, self.messages / 2..self.messages]
    }

    /// Sets the key, due time and priority of the n-th message.
    fn mark(&self, n: u64, message: &mut Message) {
        let key = |each: u64| format!("customer-{}", n % (self.messages / each).max(1));
        // The upper half of this product is spread evenly, whatever the pattern of the numbers.
        let scattered = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let due = || (self.tomorrow + Duration::from_millis(scattered % DAY_MS)).into();
        match self.case {
            Case::Plain => {}
            Case::HugeKey if n < self.messages / 2 => message.key = "huge".to_owned(),
            Case::Keys | Case::HugeKey => message.key = key(200),
            Case::ManyKeys => message.key = key(2),
            Case::SomeDelayed => message.deliver_at = n.is_multiple_of(100).then(due),
            Case::Priorities => message.priority = u32::try_from(scattered % 10).ok(),
            Case::Delayed => message.deliver_at = Some(due()),
        }
    }

    /// Number of messages that consumers cannot get: those that are delayed, or have the huge key.
    const fn held_back(&self) -> u64 {
        match self.case {
            Case::Plain | Case::Keys | Case::ManyKeys | Case::Priorities => 0,
            Case::HugeKey => self.messages / 2,
            Case::SomeDelayed => self.messages.div_ceil(100),
            Case::Delayed => self.messages,
        }
    }
}

pub(super) async fn run(options: &Options, args: &Args, report: &mut Report) -> Result<()> {
    // The huge key and the others need at least two messages each.
    let messages = options.scaled(args.messages).max(4);
    options.check_room(5 * messages * (args.payload + 64) * 5 / 4 + (1 << 30))?;
    report.setting("messages", messages);
    report.setting("payload_bytes", args.payload);
    let cases = Case::value_variants().iter().copied();
    for case in cases.filter(|case| args.only.is_empty() || args.only.contains(case)) {
        let backlog = Backlog {
            case,
            messages: messages * if case == Case::Delayed { 5 } else { 1 },
            tomorrow: SystemTime::now() + Duration::from_millis(DAY_MS),
        };
        let mut node = broker::new_node(options, &backlog.yaml())?;
        let broker = fill(&mut node, backlog, args.payload, report).await?;
        empty(&broker, backlog, report).await?;
    }
    Ok(())
}

/// Publishes the messages, and restarts the broker. Its memory then has no message bodies.
async fn fill(
    node: &mut Node,
    backlog: Backlog,
    payload: u64,
    report: &mut Report,
) -> Result<Broker> {
    let name = |figure| backlog.name(figure);
    let broker = node.start().await?;
    broker::reach_own_feature_level(&broker).await?;
    let rss_empty = broker::usage(&broker)?.rss_bytes;
    let (address, began) = (queue_address(QUEUE), Instant::now());
    for part in backlog.parts() {
        let mark = move |n, message: &mut Message| backlog.mark(n, message);
        load::publish_marked(&broker, &address, part, payload, mark).await?;
    }
    let rate = backlog.messages as f64 / began.elapsed().as_secs_f64();
    report.push(Figure::rate(name("publish"), rate));
    report_peaks(&broker, &name("filling"), report).await?;

    broker.stop().await?;
    let checkpoints = broker::checkpoint_bytes(node)?;
    let began = Instant::now();
    let broker = node.start().await?;
    report.push(Figure::time(name("start"), began.elapsed()));
    let rss = broker::usage(&broker)?.rss_bytes.saturating_sub(rss_empty);
    report.push(Figure::bytes(name("rss_waiting"), rss));
    report.push(Figure::bytes(name("checkpoint"), checkpoints));
    Ok(broker)
}

/// Consumes all messages that can be delivered, and purges the others.
async fn empty(broker: &Broker, backlog: Backlog, report: &mut Report) -> Result<()> {
    let name = |figure| backlog.name(figure);
    let (client, address) = (broker.client()?, queue_address(QUEUE));
    let held_back = backlog.held_back();
    let (mut left, mut in_flight) = (backlog.messages - held_back, 0);
    if backlog.case == Case::HugeKey {
        // This message stays in flight, so that all others with its key wait.
        receive(&client, &address).await?;
        let began = Instant::now();
        let other = receive(&client, &address).await?;
        report.push(Figure::time(name("first_other"), began.elapsed()));
        let (tag, settle) = (other.tag, Settle::Accept);
        let settled = client.settle(&address, &[Settlement { tag, settle }]).await;
        settled?.into_iter().collect::<Result<(), _>>()?;
        (left, in_flight) = (left - 1, 1);
    }
    if left > 0 {
        let took = load::consume(broker, &address, &Appetite::of(left)).await?;
        let rate = left as f64 / took.as_secs_f64();
        report.push(Figure::rate(name("consume"), rate));
    }
    let began = Instant::now();
    let purged = client.purge(&address).await?;
    ensure!(
        purged + in_flight == held_back,
        "{:?}: {purged} messages are left, {held_back} were held back",
        backlog.case
    );
    if purged > 0 {
        report.push(Figure::time(name("purge"), began.elapsed()));
    }
    report_peaks(broker, &name("emptying"), report).await
}

async fn receive(client: &Client, address: &str) -> Result<Received> {
    let options = ReceiveOptions {
        wait: RECEIVE_LIMIT,
        ..ReceiveOptions::default()
    };
    let received = client.receive(address, options).await?.pop();
    received.with_context(|| format!("no message within {RECEIVE_LIMIT:?}"))
}

/// Reports the highest memory usage and the longest turn of a worker since the broker's start.
async fn report_peaks(broker: &Broker, phase: &str, report: &mut Report) -> Result<()> {
    let (usage, scrape) = (broker::usage(broker)?, broker::scrape(broker).await?);
    let turn = Duration::from_secs_f64(scrape.sum("millrace_worker_longest_turn_seconds"));
    report.extend([
        Figure::bytes(format!("{phase}_rss_peak"), usage.rss_bytes_peak),
        Figure::time(format!("{phase}_turn_longest"), turn),
        Figure::time(format!("{phase}_cpu"), usage.cpu),
    ]);
    Ok(())
}
