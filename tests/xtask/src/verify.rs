//! Runs checks that change no files: format, lints, generated files and the rules of the project.
//! `fix` repairs most of what they find.

use std::process::{Command, ExitCode};

use anyhow::{Result, bail};

use crate::generate;
use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;

/// Runs all checks, even if some fail, and prints the results.
pub(crate) fn run(house: &House) -> ExitCode {
    let mut tally = Tally::check(
        "toolchain",
        Machine::of(house).require(Need::RustComponents),
    );
    tally += files(house);
    tally += Tally::check("lints", succeed(&mut lints(house)));
    let mut tidy = house.cargo_with_lints(["test", "--quiet", "--workspace", "--test", "rules"]);
    tally += Tally::check("rules of the house", succeed(&mut tidy));
    println!("verify: {tally}");
    tally.exit_code()
}

/// Checks the format and the generated files.
pub(crate) fn files(house: &House) -> Tally {
    let mut format = house.cargo(["fmt", "--all", "--check"]);
    let mut tally = Tally::check("format", succeed(&mut format));
    tally += Tally::check("generated files", unchanged(house));
    tally
}

/// Runs clippy for all targets, and treats warnings as errors.
fn lints(house: &House) -> Command {
    let arguments = [
        "clippy",
        "--quiet",
        "--workspace",
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ];
    house.cargo(arguments)
}

fn unchanged(house: &House) -> Result<()> {
    let drifted = generate::drift(house)?;
    if !drifted.is_empty() {
        bail!(
            "not what `cargo xtask generate` writes: {}",
            drifted.join(", ")
        );
    }
    Ok(())
}
