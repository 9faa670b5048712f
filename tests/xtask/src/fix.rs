//! Repairs what `verify` checks, as far as possible: generated files, lint suggestions and format.

use anyhow::Result;

use crate::generate;
use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;

/// Writes generated files, applies lint suggestions and formats the code.
///
/// # Errors
/// When a tool is missing or fails.
pub(crate) fn run(house: &House) -> Result<()> {
    Machine::of(house).require(Need::RustComponents)?;
    generate::run(house)?;
    let clippy = ["clippy", "--fix", "--allow-dirty", "--allow-staged"];
    succeed(house.cargo(clippy).args(["--workspace", "--all-targets"]))?;
    succeed(&mut house.cargo(["fmt", "--all"]))
}
