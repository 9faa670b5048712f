//! `cargo xtask site`: builds the manual as a web site, and checks its links.

use anyhow::Result;

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;

pub(crate) const NEEDS: [Need; 2] = [Need::Python, Need::Mdbook];

/// Writes the site to `target/site`.
///
/// # Errors
/// When mdBook is missing or warns, or a link is broken.
pub(crate) fn build(house: &House) -> Result<()> {
    for need in NEEDS {
        Machine::of(house).require(need)?;
    }
    let script = house.root().join("tests/site/build.py");
    succeed(house.command("python3").arg(script))
}
