//! Counts what a message costs the whole broker process, from its publish to its acknowledgement:
//! `cargo xtask costs`. Works with any binary of Millrace, and with the comparison's scenarios.
//!
//! Sleeps, system calls and journal records are counted at full speed. Instructions and allocations
//! are counted in a second broker under valgrind, because virtual machines seldom have hardware
//! counters. A broker that falls behind makes larger batches, so both runs show their records.

mod callgrind;
mod perf;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use self::callgrind::Callgrind;
use self::perf::SystemCalls;
use crate::cluster::Cluster;
use crate::compare::drive::Session;
use crate::compare::scenario::{self, Scenario};
use crate::compare::targets::millrace::Millrace;
use crate::options::Options;
use crate::{broker, process};

/// A count covers this many windows of all producers, so that its start and end matter little.
const WINDOWS: u64 = 20;
/// Lower bound for the messages of a count.
const MESSAGES_MIN: u64 = 2_000;
/// Under valgrind, a count has this many times fewer messages.
const VALGRIND_DIVISOR: u64 = 8;
/// A broker rests if it uses at most a tenth of a processor for this long.
const REST: Duration = Duration::from_millis(100);
/// Time limit until it does.
const REST_LIMIT: Duration = Duration::from_secs(5);

/// Options of the counts.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Count these scenarios, on one node
    #[arg(
        long,
        value_name = "NAME,NAME",
        value_delimiter = ',',
        default_value = "one-at-a-time,queues-1000"
    )]
    only: Vec<String>,
    /// Scenario file; by default the built-in one
    #[arg(long, value_name = "FILE")]
    scenarios: Option<PathBuf>,
    /// Leave out instructions and allocations, which take most of the time
    #[arg(long)]
    no_valgrind: bool,
}

/// Counts and prints.
///
/// # Errors
/// When a scenario is unknown, valgrind is missing, or the broker fails.
pub async fn run(options: &Options, args: &Args) -> Result<()> {
    let scenarios = scenario::read(args.scenarios.as_deref())?;
    println!("{}, for each message:", options.binary.display());
    for name in &args.only {
        let scenario = scenarios.iter().find(|it| it.name == *name);
        let scenario = scenario.with_context(|| format!("there is no scenario {name}"))?;
        ensure!(scenario.is_repeatable(), "{name} is no steady load");
        let in_flight = (scenario.producers * scenario.window) as u64;
        let messages = options.scaled((WINDOWS * in_flight).max(MESSAGES_MIN));
        let counts = at_full_speed(options, scenario, messages).await?;
        println!("{name:16} at full speed:  {counts}");
        if !args.no_valgrind {
            let messages = messages.div_ceil(VALGRIND_DIVISOR);
            let counts = under_valgrind(options, scenario, messages).await?;
            println!("{name:16} under valgrind: {counts}");
        }
    }
    Ok(())
}

async fn at_full_speed(options: &Options, scenario: &Scenario, messages: u64) -> Result<String> {
    let mut run = Run::start(options, scenario).await?;
    let journal = run.journal().await?;
    let calls = SystemCalls::start(run.pid).await;
    let sleeps = process::sleeps(run.pid)?;
    let messages = run.pass(messages).await?;
    let sleeps = process::sleeps(run.pid)?.saturating_sub(sleeps);
    let calls = async { calls?.stop().await }.await;
    let calls = calls.inspect_err(|error| println!("SKIPPED system calls: {error:#}"));
    let counts = [("sleeps", Some(sleeps)), ("system calls", calls.ok())];
    run.describe(counts, journal, messages).await
}

async fn under_valgrind(options: &Options, scenario: &Scenario, messages: u64) -> Result<String> {
    let callgrind = Callgrind::new(&options.binary)?;
    let mut options = options.clone();
    options.binary = callgrind.program();
    let mut run = Run::start(&options, scenario).await?;
    let journal = run.journal().await?;
    callgrind.start(run.pid).await?;
    let messages = run.pass(messages).await?;
    let counted = callgrind.stop(run.pid).await?;
    let counts = [
        ("instructions", Some(counted.instructions)),
        ("allocations", counted.allocations),
    ];
    run.describe(counts, journal, messages).await
}

/// A broker whose clients are connected and have used every queue.
struct Run {
    session: Session<Millrace>,
    cluster: Arc<Cluster>,
    pid: u32,
}

impl Run {
    async fn start(options: &Options, scenario: &Scenario) -> Result<Self> {
        let cluster = Arc::new(Cluster::start(options, 1, scenario.shards, "").await?);
        broker::reach_own_feature_level(cluster.broker(0)?).await?;
        let target = Millrace::new(Arc::clone(&cluster), scenario);
        let mut run = Self {
            session: Session::open(scenario, target, Duration::ZERO).await?,
            pid: cluster.broker(0)?.pid(),
            cluster,
        };
        run.pass(0).await?;
        Ok(run)
    }

    /// Sends messages, and waits until the broker has also handled their acknowledgements.
    async fn pass(&mut self, messages: u64) -> Result<u64> {
        let messages = self.session.pass(messages).await?;
        let begin = Instant::now();
        while begin.elapsed() < REST_LIMIT {
            let before = process::usage(self.pid)?.cpu;
            tokio::time::sleep(REST).await; // polls: a request would be counted, too
            if process::usage(self.pid)?.cpu <= before + REST / 10 {
                break;
            }
        }
        Ok(messages)
    }

    /// Records and syncs of the journal so far.
    async fn journal(&self) -> Result<[u64; 2]> {
        let scrape = broker::scrape(self.cluster.broker(0)?).await?;
        Ok(["records", "fsyncs"].map(|it| scrape.total(&format!("millrace_journal_{it}_total"))))
    }

    /// Lists `counts` and what the journal has gained since `before`, for each message.
    async fn describe(
        &self,
        counts: [(&str, Option<u64>); 2],
        before: [u64; 2],
        messages: u64,
    ) -> Result<String> {
        let [records, syncs] = self.journal().await?;
        let journal = [
            ("journal records", Some(records - before[0])),
            ("syncs", Some(syncs - before[1])),
        ];
        let mut text = String::new();
        for (name, count) in counts.into_iter().chain(journal) {
            match count.map(|count| count as f64 / messages as f64) {
                Some(each) if each < 100.0 => write!(text, "{each:.3} {name}, ")?,
                Some(each) => write!(text, "{each:.0} {name}, ")?,
                None => write!(text, "unknown {name}, ")?,
            }
        }
        Ok(format!("{text}in {messages} messages"))
    }
}
