//! Measures the published figures (`tests/bench`) with a release build of the broker, on this
//! machine's disk.

use anyhow::Result;

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;

/// Options of `cargo xtask figures`, which are passed on to the measuring program.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// A scenario and its options; `--help` lists them
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        default_value = "--help"
    )]
    arguments: Vec<String>,
}

/// Builds everything for release and runs the measurement.
///
/// # Errors
/// When something does not build, or a scenario fails.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    let needs_minio = |name: &String| name == "backup" || name == "all";
    if options.arguments.iter().any(needs_minio) {
        Machine::of(house).require(Need::Minio)?;
    }
    house.build_release("millrace", &[])?;
    house.build_release("millrace-bench", &[])?;
    let mut command = house.command(house.release_binary("millrace-bench"));
    command.env("MILLRACE_BIN", house.release_binary("millrace"));
    command.args(&options.arguments);
    succeed(&mut command)
}
