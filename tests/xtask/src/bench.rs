//! Compares Millrace with other systems (`tests/bench`): a release build, and the systems that are
//! installed on this machine. Also counts what a message costs.

use std::path::PathBuf;

use anyhow::Result;

use crate::house::{House, succeed};
use crate::tally::Tally;
use crate::{released, sim};

/// Help text of the comparison. It is committed, so that `--help` does not have to build the
/// measuring program; a test of `tests/bench` keeps it up to date.
const HELP: &str = include_str!("../../bench/help.txt");

/// Options of `cargo xtask bench`, which are passed on to the measuring program.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// Options of the comparison; `--help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Options of `cargo xtask costs`.
#[derive(clap::Args)]
pub(crate) struct CostOptions {
    /// Only count this broker, which may be of any version; by default `cargo profiling` builds one
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Options of the counts: --only SCENARIO,SCENARIO and --no-valgrind
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Commands for the other systems.
#[derive(clap::Subcommand)]
pub(crate) enum Peers {
    /// Install all systems, or those that are named
    Install {
        /// nats, kafka, rabbitmq
        systems: Vec<String>,
    },
}

/// Builds everything for release and runs the comparison.
///
/// # Errors
/// When something does not build, or there is nothing to compare.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    let is_help = |argument: &String| argument == "--help" || argument == "-h";
    if options.arguments.iter().any(is_help) {
        print!("{HELP}");
        return Ok(());
    }
    let baseline = against(&options.arguments).map(|version| released::optimised(house, version));
    let baseline = baseline.transpose()?;
    let home = home(house);
    // The clients of the other systems need many crates, and one is built from C.
    let features: &[&str] = if home.exists() { &["peers"] } else { &[] };
    house.build_release("millrace", &[])?;
    house.build_release("millrace-bench", features)?;
    let mut command = house.command(house.release_binary("millrace-bench"));
    command.env("MILLRACE_BIN", house.release_binary("millrace"));
    command.env("MILLRACE_BENCH_PEERS", home);
    command.arg("compare").args(&options.arguments);
    if let Some(binary) = baseline {
        command.arg("--baseline").arg(binary);
    }
    succeed(&mut command)
}

/// Checks the budgets of a simulated node, and counts what a message costs a real broker.
///
/// # Errors
/// When something does not build, or valgrind is missing.
pub(crate) fn costs(house: &House, options: &CostOptions) -> Result<Tally> {
    let (mut tally, binary) = match &options.binary {
        Some(binary) => (Tally::default(), std::path::absolute(binary)?),
        None => {
            let budgets = sim::costs(house)?;
            succeed(&mut house.cargo(["profiling", "--quiet"]))?;
            (budgets, house.profiling_broker())
        }
    };
    house.build_release("millrace-bench", &[])?;
    let mut command = house.command(house.release_binary("millrace-bench"));
    command.env("MILLRACE_BIN", binary);
    command.arg("costs").args(&options.arguments);
    tally += Tally::check("the whole broker", succeed(&mut command));
    Ok(tally)
}

/// The value of `--against`.
fn against(arguments: &[String]) -> Option<&str> {
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        if argument == "--against" {
            return arguments.next();
        }
        if let Some(version) = argument.strip_prefix("--against=") {
            return Some(version);
        }
    }
    None
}

/// Installs the other systems.
///
/// # Errors
/// When one cannot be installed.
pub(crate) fn peers(house: &House, peers: &Peers) -> Result<()> {
    let Peers::Install { systems } = peers;
    let mut install = house.command(house.root().join("tests/bench/peers/install"));
    install
        .env("MILLRACE_BENCH_PEERS", home(house))
        .args(systems);
    succeed(&mut install)
}

fn home(house: &House) -> PathBuf {
    house.cache().join("peers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_to_compare_with_is_found_in_both_spellings() {
        for (line, version) in [
            ("--quick --against 0.2.0 --turns 1", Some("0.2.0")),
            ("--against=0.1.0", Some("0.1.0")),
            ("--quick --against", None),
            ("--baseline old", None),
        ] {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(against(&arguments), version, "{line}");
        }
    }
}
