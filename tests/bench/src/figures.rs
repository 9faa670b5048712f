//! The scenarios of the published figures. Before each one, the free disk space is checked, and the
//! disk itself is measured before and after.

mod access;
mod acknowledgements;
mod amplification;
mod backlog;
mod backup;
mod bystander;
mod catch_up;
mod fsyncs;
mod idle;
mod page;
mod patterns;
mod queues;
mod replicas;
mod restart;
mod sustained;

use anyhow::Result;

use crate::baseline;
use crate::options::Options;
use crate::process;
use crate::report::{Figure, Report};

/// Name and options of a scenario.
#[derive(clap::Subcommand, Clone, Debug)]
pub enum FigureScenario {
    /// Kill a broker with gigabytes of waiting messages, and measure the time until a message is
    /// received again
    Restart(restart::Args),
    /// Memory, disk space and publish rate with very many small messages in one queue
    Backlog(backlog::Args),
    /// Rates, memory and checkpoints of a queue with order by key, delays or priorities
    Patterns(patterns::Args),
    /// Memory and start time with very many idle queues
    Queues(queues::Args),
    /// Bytes written to the disk per published byte
    Amplification(amplification::Args),
    /// Pauses, memory, syncs and refusals at a constant rate
    Sustained(sustained::Args),
    /// Syncs per thousand messages, by the number of publishers that wait for their
    /// acknowledgements
    Fsyncs(fsyncs::Args),
    /// Messages per second and the cost of a message, on one node and on several, by the number of
    /// shards
    Replicas(replicas::Args),
    /// Latency of acknowledgements that wait for a majority's disks, and for its memory
    Acknowledgements(acknowledgements::Args),
    /// Resources of a cluster without load
    Idle(idle::Args),
    /// How fast a node that lost its disk receives all data again
    CatchUp(catch_up::Args),
    /// Cost of checking rights for a message and for a login, and the time until thousands of
    /// clients are back after all brokers were killed
    Access(access::AccessArgs),
    /// Time and size of the web page and of a scrape with very many queues, memory for the last
    /// hour, and the message rate while pages are open
    Page(page::Args),
    /// Speed of a backup and a restore beside a plain copy, size of an increment, and what clients
    /// notice; needs MinIO and curl
    Backup(backup::Args),
    /// Latency of a publisher beside a namespace that holds all the memory that it gets
    Bystander(bystander::Args),
    /// All scenarios with their default sizes, one after the other
    All,
}

/// Runs a scenario and prints its figures.
///
/// # Errors
/// When there is not enough disk space, the broker does not start, or a message is refused for
/// good.
pub async fn run(options: &Options, scenario: &FigureScenario) -> Result<()> {
    if matches!(scenario, FigureScenario::All) {
        for scenario in all() {
            one(options, &scenario).await?;
        }
        return Ok(());
    }
    one(options, scenario).await
}

/// All scenarios, the small ones first, so that problems of the machine show early.
fn all() -> [FigureScenario; 15] {
    [
        FigureScenario::Fsyncs(fsyncs::Args::default()),
        FigureScenario::Amplification(amplification::Args::default()),
        FigureScenario::Queues(queues::Args::default()),
        FigureScenario::Sustained(sustained::Args::default()),
        FigureScenario::Patterns(patterns::Args::default()),
        FigureScenario::Restart(restart::Args::default()),
        FigureScenario::Backlog(backlog::Args::default()),
        FigureScenario::Replicas(replicas::Args::default()),
        FigureScenario::Acknowledgements(acknowledgements::Args::default()),
        FigureScenario::Idle(idle::Args::default()),
        FigureScenario::CatchUp(catch_up::Args::default()),
        FigureScenario::Access(access::AccessArgs::default()),
        FigureScenario::Page(page::Args::default()),
        FigureScenario::Backup(backup::Args::default()),
        FigureScenario::Bystander(bystander::Args::default()),
    ]
}

async fn one(options: &Options, scenario: &FigureScenario) -> Result<()> {
    let duration = options.scaled_time(baseline::DURATION);
    let load_before = process::load();
    let before = baseline::measure(&options.dir, duration)?;
    let mut report = Report::new(match scenario {
        FigureScenario::Restart(_) => "restart",
        FigureScenario::Backlog(_) => "backlog",
        FigureScenario::Patterns(_) => "patterns",
        FigureScenario::Queues(_) => "queues",
        FigureScenario::Amplification(_) => "amplification",
        FigureScenario::Sustained(_) => "sustained",
        FigureScenario::Replicas(_) => "replicas",
        FigureScenario::Acknowledgements(_) => "acknowledgements",
        FigureScenario::Idle(_) => "idle",
        FigureScenario::CatchUp(_) => "catch_up",
        FigureScenario::Access(_) => "access",
        FigureScenario::Page(_) => "page",
        FigureScenario::Backup(_) => "backup",
        FigureScenario::Bystander(_) => "bystander",
        FigureScenario::Fsyncs(_) | FigureScenario::All => "fsyncs",
    });
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    report.setting("cores", cores);
    report.setting("memory_limit", options.memory_limit.as_str());
    match scenario {
        FigureScenario::Restart(args) => restart::run(options, args, &mut report).await?,
        FigureScenario::Backlog(args) => backlog::run(options, args, &mut report).await?,
        FigureScenario::Patterns(args) => patterns::run(options, args, &mut report).await?,
        FigureScenario::Queues(args) => queues::run(options, args, &mut report).await?,
        FigureScenario::Amplification(args) => {
            amplification::run(options, args, &mut report).await?
        }
        FigureScenario::Sustained(args) => sustained::run(options, args, &mut report).await?,
        FigureScenario::Fsyncs(args) => fsyncs::run(options, args, &mut report).await?,
        FigureScenario::Replicas(args) => replicas::run(options, args, &mut report).await?,
        FigureScenario::Acknowledgements(args) => {
            acknowledgements::run(options, args, &mut report).await?;
        }
        FigureScenario::Idle(args) => idle::run(options, args, &mut report).await?,
        FigureScenario::CatchUp(args) => catch_up::run(options, args, &mut report).await?,
        FigureScenario::Access(args) => access::run(options, args, &mut report).await?,
        FigureScenario::Page(args) => page::run(options, args, &mut report).await?,
        FigureScenario::Backup(args) => backup::run(options, args, &mut report).await?,
        FigureScenario::Bystander(args) => bystander::run(options, args, &mut report).await?,
        FigureScenario::All => {}
    }
    let after = baseline::measure(&options.dir, duration)?;
    // The load before the measurement comes from other programs; afterwards it would be our own.
    report.extend(load_before.map(|load| Figure::ratio("machine_load_before", load)));
    report.extend(process::load().map(|load| Figure::ratio("machine_load_after", load)));
    report.extend(before.figures("before"));
    report.extend(after.figures("after"));
    report.publish(options.out.as_deref())
}

/// Implements `Default` with the default values of the command line.
macro_rules! defaults {
    ($args:ty) => {
        impl Default for $args {
            fn default() -> Self {
                use clap::{Args as _, FromArgMatches as _};
                let command = <$args>::augment_args(clap::Command::new("defaults"));
                let matches = command.get_matches_from(["defaults"]);
                Self::from_arg_matches(&matches).expect("every argument has a default")
            }
        }
    };
}
use defaults;

/// YAML for queues, `queue/default/NAME`. Their limit for messages in flight is the highest
/// possible, so that it does not affect the figures.
fn queues_yaml(names: &[String]) -> String {
    let queue = |name: &String| {
        format!(
            "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {{name: {name}}}\n\
             spec:\n  delivery: {{maxInFlight: 100000, ackDeadline: 10m}}\n"
        )
    };
    names.iter().map(queue).collect::<Vec<_>>().join("---\n")
}

fn queue_address(name: &str) -> String {
    format!("queue/default/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_has_defaults() {
        assert_eq!(all().len(), 15);
    }
}
