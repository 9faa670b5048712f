//! Runs checks that change no files: format, lints, generated files and the rules of the project.
//! `fix` repairs most of what they find. The lints come from the build that the tests use too.

use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;
use crate::{compile, generate, progress};

/// Runs all checks, even if some fail, and prints the results.
pub(crate) fn run(house: &House) -> ExitCode {
    let mut tally = Tally::check(
        "toolchain",
        Machine::of(house).require(Need::RustComponents),
    );
    let lints = progress::during("the build", || compile::without_warnings(house));
    tally += Tally::check("lints", lints);
    tally += files(house);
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
