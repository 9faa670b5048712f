//! Runs the simulator (`tests/sim`): many seeds, a single one, or known bugs. It has a build
//! profile of its own, because it must run fast and is built often.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::house::{House, succeed};
use crate::needs;
use crate::tally::Tally;

/// Number of seeds for `cargo xtask test`: about a minute on two cores.
const TEST_SEEDS: u64 = 400;

/// Time limit for a run beside the other tests, which may leave it no processor time for long.
const IDLE_LIMIT: Duration = Duration::from_mins(60);

/// The simulator's own tests.
const TESTS: [&str; 6] = [
    "test",
    "--quiet",
    "--profile",
    "sim",
    "--package",
    "millrace-sim",
];

/// Options of `cargo xtask sim`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of seeds; a thousand by default
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed
    #[arg(long)]
    from: Option<u64>,
    /// Run only this seed, and print all events
    #[arg(long)]
    seed: Option<u64>,
    /// Run each seed twice, and compare the runs
    #[arg(long)]
    twice: bool,
    /// Do not shrink the plans of violations
    #[arg(long)]
    quick: bool,
    /// Run only seeds with several nodes
    #[arg(long)]
    several: bool,
    /// Switch on known bugs one after the other, and run seeds until each is found
    #[arg(long)]
    mutants: bool,
    /// Only the known bugs with these names
    #[arg(long, value_name = "NAME,NAME", requires = "mutants")]
    only: Option<String>,
}

impl Options {
    /// Options of `cargo xtask test`, the same every time.
    pub(crate) fn for_test() -> Self {
        Self {
            seeds: Some(TEST_SEEDS),
            from: Some(0),
            seed: None,
            twice: false,
            quick: false,
            several: false,
            mutants: false,
            only: None,
        }
    }

    fn arguments(&self) -> Vec<String> {
        let numbers = [
            ("--seeds", self.seeds),
            ("--from", self.from),
            ("--seed", self.seed),
        ];
        let flags = [
            ("--twice", self.twice),
            ("--quick", self.quick),
            ("--several", self.several),
            ("--mutants", self.mutants),
        ];
        let numbers = numbers
            .into_iter()
            .filter_map(|(name, number)| Some([name.to_owned(), number?.to_string()]));
        let flags = flags.into_iter().filter(|(_, on)| *on);
        let only = self
            .only
            .iter()
            .flat_map(|only| ["--only".to_owned(), only.clone()]);
        numbers
            .flatten()
            .chain(flags.map(|(name, _)| name.to_owned()))
            .chain(only)
            .collect()
    }
}

/// Builds and runs the simulator. The whole run counts as one check. Known bugs of the consensus
/// are tested by a separate simulation of replicas.
///
/// # Errors
/// When cargo cannot be started. A violation is counted and is not an error.
pub(crate) fn run(house: &House, options: &Options) -> Result<Tally> {
    let mut command = program(house);
    if options.mutants {
        command.args(["--features", "mutants"]);
    }
    command.arg("--").args(options.arguments());
    let mut ok = is_well(&mut command);
    if options.mutants {
        let mut replicas = house.cargo(["test", "--profile", "sim", "--features", "mutants"]);
        replicas.args(["--package", "millrace-replica", "--test", "cluster"]);
        replicas.args(["--", "mutants", "--nocapture"]);
        ok &= is_well(&mut replicas);
    }
    Ok(Tally::of(ok))
}

/// Builds everything that [`run_for_test`] and [`costs_for_test`] run.
///
/// # Errors
/// When it does not build.
pub(crate) fn build(house: &House) -> Result<()> {
    eprintln!("building millrace-sim (the first time takes minutes)");
    succeed(house.cargo(TESTS).arg("--no-run"))
}

/// Runs the simulation for `cargo xtask test`: some seeds, those that have failed before, and the
/// simulator's own tests, all in the optimised build. Other parts run at the same time.
pub(crate) fn run_for_test(house: &House) -> Tally {
    let mut seeds = program(house);
    seeds.arg("--").args(Options::for_test().arguments());
    let mut tally = run_when_idle(house, "simulation", &mut seeds);
    tally += run_when_idle(house, "simulation", &mut house.cargo(TESTS));
    tally
}

/// Counts what a message costs a node, and compares the counts with their budgets.
///
/// # Errors
/// When valgrind is missing, which counts the instructions, or cargo cannot be started.
pub(crate) fn costs(house: &House) -> Result<Tally> {
    Tally::count(&mut costs_program(house)?)
}

/// Does the same as [`costs`] while other parts run.
///
/// # Errors
/// When valgrind is missing.
pub(crate) fn costs_for_test(house: &House) -> Result<Tally> {
    let mut program = costs_program(house)?;
    Ok(run_when_idle(house, "costs", &mut program))
}

fn costs_program(house: &House) -> Result<Command> {
    needs::package("valgrind", "/usr/bin/valgrind")?;
    let mut command = program(house);
    command.args(["--", "--costs"]);
    Ok(command)
}

/// Lets the program that cargo runs use only processor time that nothing else wants. Its clock is
/// virtual, so the results are the same at any speed.
fn run_when_idle(house: &House, title: &str, cargo: &mut Command) -> Tally {
    if Path::new("/usr/bin/chrt").exists() {
        let triple = house.triple().replace('-', "_").to_uppercase();
        cargo.env(format!("CARGO_TARGET_{triple}_RUNNER"), "chrt --idle 0");
    }
    Tally::of_block(title, cargo, IDLE_LIMIT)
}

fn program(house: &House) -> Command {
    let mut command = house.cargo(["run", "--quiet", "--profile", "sim"]);
    command.args(["--package", "millrace-sim"]);
    command
}

fn is_well(command: &mut Command) -> bool {
    match succeed(command) {
        Ok(()) => true,
        Err(error) => {
            eprintln!("{error:#}");
            false
        }
    }
}
