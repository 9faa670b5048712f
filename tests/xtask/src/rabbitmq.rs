//! Runs the scripts that test and measure the broker with clients of RabbitMQ, beside RabbitMQ.

use anyhow::Result;

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;

/// The scripts install RabbitMQ from conda-forge, and run it in a network of its own.
pub(crate) const NEEDS: [Need; 5] = [
    Need::Go,
    Need::Java,
    Need::Micromamba,
    Need::Namespaces,
    Need::Python,
];

/// Options of `cargo xtask perftest`, which are passed on to the script.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// Options of the comparison; `--help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// The script succeeds if exactly the cases fail that its list of differences names.
pub(crate) fn suites(house: &House) -> Result<Tally> {
    house.build(&["millrace"])?;
    let mut script = house.command(house.root().join("tests/cluster/rabbitmq/run.py"));
    script.env("MILLRACE_BIN", house.binary("millrace"));
    Tally::count(script.arg(house.cache().join("rabbitmq")))
}

/// Builds the broker for release, and compares it with RabbitMQ.
///
/// # Errors
/// When something cannot be built or installed, or a measurement fails.
pub(crate) fn perftest(house: &House, options: &Options) -> Result<()> {
    let is_help = |argument: &String| argument == "--help" || argument == "-h";
    if !options.arguments.iter().any(is_help) {
        for need in NEEDS.into_iter().filter(|need| *need != Need::Go) {
            Machine::of(house).require(need)?;
        }
        house.build_release("millrace", &[])?;
    }
    let mut script = house.command(house.root().join("tests/bench/rabbitmq/run.py"));
    script.env("MILLRACE_BIN", house.release_binary("millrace"));
    script.arg(house.cache().join("rabbitmq"));
    succeed(script.args(&options.arguments))
}
