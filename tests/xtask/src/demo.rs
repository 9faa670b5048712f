//! Builds the demonstration (`tests/demo`) and the broker, and runs it.

use std::os::unix::process::CommandExt as _;

use anyhow::{Context as _, Result};

use crate::house::House;

/// Options of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Keep the broker running at the end, until Ctrl-C
    #[arg(long)]
    stay: bool,
}

/// Replaces this process by the demonstration, which then handles Ctrl-C alone.
///
/// # Errors
/// When something does not build, or cannot be started.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    house.build(&["millrace", "millrace-demo"])?;
    let mut demo = house.command(house.binary("millrace-demo"));
    demo.env("MILLRACE_BIN", house.binary("millrace"));
    demo.args(options.stay.then_some("--stay"));
    Err(demo.exec()).context("cannot start the demonstration")
}
