//! Builds the test programs that a run of nextest needs, and no others. Nextest then runs them
//! without calling cargo, so it does not wait for a build that goes on beside it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result};

use crate::house::{House, output};
use crate::machine::Machine;
use crate::needs::Need;
use crate::progress;
use crate::workspace::{Package, Workspace};

/// Test programs that are built.
pub(crate) struct TestPrograms {
    /// A temporary directory with the two files from which nextest finds the programs.
    directory: PathBuf,
}

impl TestPrograms {
    /// The tests of all packages.
    ///
    /// # Errors
    /// When nextest cannot be installed, or something does not build; so for all constructors.
    pub(crate) fn of_workspace(house: &House) -> Result<Self> {
        Self::build(house, house.cargo_with_lints(LIST).arg("--workspace"))
    }

    /// The simulator's tests and the simulator itself, in their optimised profile.
    pub(crate) fn of_simulator(house: &House) -> Result<Self> {
        let selection = ["--cargo-profile=sim", "--package=millrace-sim"];
        Self::build(house, house.cargo(LIST).args(selection))
    }

    /// The suite that starts brokers and clients of other languages, without the broker.
    pub(crate) fn of_suite(house: &House) -> Result<Self> {
        let selection = ["--workspace", "--test=suite"];
        Self::build(house, house.cargo_with_lints(LIST).args(selection))
    }

    /// The tests of one package, and the programs that they run.
    pub(crate) fn of_package(house: &House, all: &Workspace, package: &Package) -> Result<Self> {
        let selection = all.select_tests(package).with_context(|| {
            let name = &package.name;
            format!("{name} has no tests of its own; those of other packages cover it")
        })?;
        for program in package.programs_for_tests() {
            house.build(&[program])?;
        }
        Self::build(house, house.cargo_with_lints(LIST).args(selection))
    }

    /// Creates the command `cargo nextest VERB` for these programs.
    pub(crate) fn nextest(&self, house: &House, verb: &str) -> Command {
        let mut command = house.cargo(["nextest", verb]);
        for name in [BINARIES, PACKAGES] {
            command.arg(format!("--{name}"));
            command.arg(self.directory.join(name));
        }
        command.env("MILLRACE_BIN", house.binary("millrace"));
        command
    }

    fn build(house: &House, list: &mut Command) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        Machine::of(house).require(Need::Nextest)?;
        let quiet = progress::quiet_in_logs().map(|_| "--cargo-quiet");
        let binaries = output(list.args(quiet))?;
        let mut packages = house.cargo(["metadata", "--quiet", "--format-version=1"]);
        let packages = output(packages.args(["--filter-platform", house.triple()]))?;
        let (process, count) = (std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let directory = house.cache().join(format!("nextest-{process}-{count}"));
        let write = || {
            fs::create_dir_all(&directory)?;
            fs::write(directory.join(BINARIES), binaries)?;
            fs::write(directory.join(PACKAGES), packages)
        };
        write().with_context(|| format!("cannot write {}", directory.display()))?;
        Ok(Self { directory })
    }
}

impl Drop for TestPrograms {
    fn drop(&mut self) {
        let _stays_in_the_cache = fs::remove_dir_all(&self.directory);
    }
}

/// Builds test programs, and prints where they are.
const LIST: [&str; 4] = [
    "nextest",
    "list",
    "--list-type=binaries-only",
    "--message-format=json",
];
/// Options of nextest, and the names of their files.
const BINARIES: &str = "binaries-metadata";
const PACKAGES: &str = "cargo-metadata";
