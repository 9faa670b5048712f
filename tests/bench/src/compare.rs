//! Compares Millrace with other systems under the same load, on the same machine and in the same
//! run: `cargo xtask bench`. The scenario file defines the load.
//!
//! The systems take turns in each pass, so that changes of the disk's speed affect all of them. The
//! disk itself is measured before and after each turn.

pub mod brokers;
pub mod drive;
pub mod limits;
pub mod meter;
pub mod outcome;
pub mod plot;
pub mod scenario;
pub mod slower;
pub mod table;
pub mod targets;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use self::brokers::{Brokers, Peers};
use self::drive::Times;
use self::outcome::Outcome;
use self::scenario::{Durability, Kind, Scenario, Setting};
use self::table::{Row, Table};
use crate::baseline;
use crate::options::Options;

/// Duration of the disk measurement before and after each turn.
const BASELINE: Duration = Duration::from_millis(300);

/// A system that is compared.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Deserialize,
    Serialize,
    clap::ValueEnum,
)]
#[serde(rename_all = "PascalCase")]
pub enum System {
    /// The release build of this project.
    Millrace,
    /// Another binary of Millrace, which `--baseline` names.
    #[value(skip)]
    Baseline,
    /// NATS with `JetStream`.
    Nats,
    /// Apache Kafka.
    Kafka,
    /// `RabbitMQ` with quorum queues and streams.
    Rabbitmq,
}

impl System {
    /// Name in reports and directories.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Millrace => "millrace",
            Self::Baseline => "baseline",
            Self::Nats => "nats",
            Self::Kafka => "kafka",
            Self::Rabbitmq => "rabbitmq",
        }
    }

    /// True for both binaries of Millrace.
    #[must_use]
    pub const fn is_millrace(self) -> bool {
        matches!(self, Self::Millrace | Self::Baseline)
    }

    /// What a confirmation of this system guarantees, whatever the scenario asks for: `RabbitMQ`
    /// never syncs its streams.
    #[must_use]
    pub const fn durability(self, scenario: &Scenario) -> Durability {
        match (self, scenario.kind) {
            (Self::Rabbitmq, Kind::Stream) => Durability::Unsynced,
            _ => scenario.durability,
        }
    }
}

/// Options of a comparison.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Run only the most informative scenarios, once; takes less than five minutes
    #[arg(long)]
    quick: bool,
    /// Scenario file; by default the built-in one
    #[arg(long, value_name = "FILE")]
    scenarios: Option<PathBuf>,
    /// Run only scenarios whose names contain one of these texts
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Compare only these systems
    #[arg(
        long,
        value_name = "SYSTEM,SYSTEM",
        value_delimiter = ',',
        default_value = "millrace,nats,kafka,rabbitmq"
    )]
    systems: Vec<System>,
    /// Build this released version, and take it as the baseline
    #[arg(long, value_name = "VERSION", requires = "baseline")]
    against: Option<String>,
    /// Also measure this binary of Millrace in each pass, and list what has become slower
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Number of runs, of which the median counts; 1 with --quick
    #[arg(long, value_name = "N", default_value_t = 3)]
    passes: usize,
    /// Duration of the measured part of each run
    #[arg(long, value_name = "SECONDS", default_value_t = 8)]
    seconds: u64,
    /// File for all figures, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Directory for plots
    #[arg(long, value_name = "DIR")]
    plots: Option<PathBuf>,
    #[command(flatten)]
    peers: Peers,
}

/// Runs the comparison and prints the results.
///
/// # Errors
/// When the scenario file is invalid, no scenario is selected, or a report cannot be written.
pub async fn run(options: &Options, args: &Args) -> Result<()> {
    options.check_room(8 << 30)?;
    let (mut there, missing): (Vec<System>, Vec<System>) = args
        .systems
        .iter()
        .partition(|system| args.peers.has(**system));
    for system in missing {
        let name = system.name();
        println!("SKIPPED {name}: it is not installed; `cargo xtask peers install` does it");
    }
    if let Some(binary) = &args.baseline {
        let path = binary.display();
        ensure!(binary.is_file(), "--baseline: {path} is no file");
        let own = there.iter().position(|it| *it == System::Millrace);
        let own = own.context("a baseline needs millrace among --systems")?;
        there.insert(own + 1, System::Baseline);
        match &args.against {
            Some(version) => println!("the baseline is version {version}"),
            None => println!("the baseline is {path}"),
        }
    }
    let settings = chosen(args)?;
    if there.is_empty() || settings.is_empty() {
        bail!("there is nothing to compare");
    }
    let mut runs = Runs::new();
    let passes = if args.quick { 1 } else { args.passes };
    for pass in 1..=passes {
        for (setting, scenarios) in &settings {
            for system in &there {
                let turn = Turn {
                    options,
                    args,
                    system: *system,
                    setting: *setting,
                };
                let nodes = setting.nodes;
                println!("pass {pass}: {} on {nodes} node(s)", system.name());
                for (name, outcome) in turn.take(scenarios).await? {
                    runs.entry((nodes, name, *system))
                        .or_default()
                        .push(outcome);
                }
            }
        }
    }
    let rows = rows(runs, settings);
    let table = Table::new(rows, limits::measure(&options.dir).await?);
    println!("{table}");
    if let Some(path) = &args.json {
        let json = serde_json::to_string_pretty(&table.json())?;
        std::fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(dir) = &args.plots {
        plot::write(&table, dir)?;
    }
    Ok(())
}

type Runs = BTreeMap<(usize, String, System), Vec<Outcome>>;

/// The median of each system in each scenario.
fn rows(runs: Runs, settings: Vec<(Setting, Vec<Scenario>)>) -> Vec<Row> {
    let scenarios = settings.into_iter().flat_map(|(_, scenarios)| scenarios);
    let told: BTreeMap<String, Scenario> = scenarios.map(|one| (one.name.clone(), one)).collect();
    let row = |((nodes, scenario, system), runs): ((usize, String, System), Vec<Outcome>)| {
        let one = told.get(&scenario);
        Row {
            durability: one.map_or(Durability::Synced, |one| system.durability(one)),
            series: one.and_then(|one| one.series.clone()),
            nodes,
            scenario,
            system,
            runs: runs.len(),
            outcome: Outcome::median(&runs),
        }
    };
    runs.into_iter().map(row).collect()
}

/// Groups the selected scenarios by the cluster that they need, in the order of the file.
fn chosen(args: &Args) -> Result<Vec<(Setting, Vec<Scenario>)>> {
    let mut settings: Vec<(Setting, Vec<Scenario>)> = Vec::new();
    for scenario in scenario::read(args.scenarios.as_deref())? {
        let is_named = args.only.iter().any(|part| scenario.name.contains(part));
        let is_chosen = args.only.is_empty() || is_named;
        if !is_chosen || (args.quick && !scenario.quick) {
            continue;
        }
        for nodes in &scenario.nodes {
            let setting = Setting {
                nodes: *nodes,
                durability: scenario.durability,
                shards: scenario.shards,
            };
            match settings.iter_mut().find(|(known, _)| *known == setting) {
                Some((_, scenarios)) => scenarios.push(scenario.clone()),
                None => settings.push((setting, vec![scenario.clone()])),
            }
        }
    }
    Ok(settings)
}

/// The turn of one system, for all scenarios that share a cluster.
struct Turn<'a> {
    options: &'a Options,
    args: &'a Args,
    system: System,
    setting: Setting,
}

impl Turn<'_> {
    /// Runs the scenarios. A scenario that fails prints the reason and has no outcome.
    async fn take(&self, scenarios: &[Scenario]) -> Result<Vec<(String, Outcome)>> {
        let mut outcomes = Vec::new();
        let mut brokers: Option<Brokers> = None;
        let before = baseline::measure(&self.options.dir, BASELINE)?;
        for scenario in scenarios {
            if !scenario.is_for(self.system) {
                continue;
            }
            let running = match brokers.take().filter(|_| !scenario.own_cluster) {
                Some(running) => running,
                None => match self.start().await {
                    Ok(started) => started,
                    Err(error) => {
                        println!("  {:24} FAILED to start: {error:#}", scenario.name);
                        break;
                    }
                },
            };
            self.settle()?;
            match self.one(scenario, &running).await {
                Ok(outcome) => {
                    println!("  {:24} {outcome}", scenario.name);
                    outcomes.push((scenario.name.clone(), outcome));
                }
                Err(error) => println!("  {:24} FAILED: {error:#}", scenario.name),
            }
            if !scenario.own_cluster && scenario.course != scenario::Course::LeaderKilled {
                brokers = Some(running);
            }
        }
        drop(brokers);
        let after = baseline::measure(&self.options.dir, BASELINE)?;
        println!("  the disk: {before} before, {after} after");
        Ok(outcomes)
    }

    /// Waits until the disk has written what the previous system has left, because that would slow
    /// this one down.
    fn settle(&self) -> Result<()> {
        let dir = File::open(&self.options.dir)?;
        Ok(rustix::fs::syncfs(dir)?)
    }

    async fn start(&self) -> Result<Brokers> {
        let mut options = self.options.clone();
        if let (System::Baseline, Some(binary)) = (self.system, &self.args.baseline) {
            options.binary.clone_from(binary);
        }
        Brokers::start(&options, &self.args.peers, self.system, self.setting).await
    }

    async fn one(&self, scenario: &Scenario, brokers: &Brokers) -> Result<Outcome> {
        let is_java = self.system == System::Kafka;
        let warm = match (self.args.quick, is_java) {
            (true, false) => 1,
            (true, true) | (false, false) => 2,
            (false, true) => 5,
        };
        let measured = if self.args.quick {
            4
        } else {
            self.args.seconds
        };
        let times = Times {
            warm: self.options.scaled_time(Duration::from_secs(warm)),
            measured: self.options.scaled_time(Duration::from_secs(measured)),
        };
        let dir = &self.options.dir;
        match self.system {
            System::Millrace | System::Baseline => {
                let target = targets::millrace::Millrace::new(brokers.own()?, scenario);
                drive::run(scenario, times, target, brokers, dir).await
            }
            #[cfg(feature = "peers")]
            System::Nats => {
                let target = targets::nats::Nats::new(self.setting.nodes, scenario);
                drive::run(scenario, times, target, brokers, dir).await
            }
            #[cfg(feature = "peers")]
            System::Kafka => {
                let home = self.args.peers.home()?.to_path_buf();
                let target = targets::kafka::Kafka::new(self.setting.nodes, scenario, home);
                drive::run(scenario, times, target, brokers, dir).await
            }
            #[cfg(feature = "peers")]
            System::Rabbitmq => {
                let target = targets::rabbitmq::RabbitMq::new(self.setting.nodes, scenario);
                drive::run(scenario, times, target, brokers, dir).await
            }
            #[cfg(not(feature = "peers"))]
            System::Nats | System::Kafka | System::Rabbitmq => {
                bail!("this program was built without the clients of other systems")
            }
        }
    }
}
