//! Runs the simulator (`tests/sim`): many seeds, a single one, or known bugs. It has a build
//! profile of its own, because it must run fast and is built often.

use std::ops::Range;
use std::process::Command;

use anyhow::Result;

use crate::house::House;
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;

/// As in the simulator, on which this crate does not depend.
const FIRST_DEVICE_SEED: u64 = 1_000_000;
const FIRST_BACKUP_SEED: u64 = 2_000_000;
const FIRST_SPACE_SEED: u64 = 3_000_000;
const FIRST_TRANSACTION_SEED: u64 = 4_000_000;
const FIRST_LINK_SEED: u64 = 5_000_000;

/// Options of `cargo xtask sim`.
#[derive(Default, clap::Args)]
pub(crate) struct Options {
    /// Number of seeds; a thousand by default
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed; from 1000000 on with devices, 2000000 with backups, 3000000 with small
    /// disks, 4000000 with transactions, 5000000 with two linked clusters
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
    /// Run nine nodes with uneven loads, and check that leaders move until the work is even
    #[arg(long, value_name = "SEED", conflicts_with_all = ["seed", "seeds", "mutants"])]
    balance: Option<u64>,
}

impl Options {
    /// Runs these seeds.
    pub(crate) fn of_seeds(seeds: Range<u64>) -> Self {
        Self {
            seeds: Some(seeds.end - seeds.start),
            from: Some(seeds.start),
            ..Self::default()
        }
    }

    /// Runs these of the seeds that have devices with sessions.
    pub(crate) fn of_devices(seeds: Range<u64>) -> Self {
        Self::of_seeds(FIRST_DEVICE_SEED + seeds.start..FIRST_DEVICE_SEED + seeds.end)
    }

    /// Runs these of the seeds that have backups.
    pub(crate) fn of_backups(seeds: Range<u64>) -> Self {
        Self::of_seeds(FIRST_BACKUP_SEED + seeds.start..FIRST_BACKUP_SEED + seeds.end)
    }

    /// Runs these of the seeds that have a small disk.
    pub(crate) fn of_small_disks(seeds: Range<u64>) -> Self {
        Self::of_seeds(FIRST_SPACE_SEED + seeds.start..FIRST_SPACE_SEED + seeds.end)
    }

    /// Runs these of the seeds that have transactions.
    pub(crate) fn of_transactions(seeds: Range<u64>) -> Self {
        Self::of_seeds(FIRST_TRANSACTION_SEED + seeds.start..FIRST_TRANSACTION_SEED + seeds.end)
    }

    /// Runs these of the seeds that have two linked clusters.
    pub(crate) fn of_links(seeds: Range<u64>) -> Self {
        Self::of_seeds(FIRST_LINK_SEED + seeds.start..FIRST_LINK_SEED + seeds.end)
    }

    /// Runs nine nodes with uneven loads.
    pub(crate) fn of_balance(seed: u64) -> Self {
        Self {
            balance: Some(seed),
            ..Self::default()
        }
    }

    /// Searches for all known bugs.
    pub(crate) fn of_known_bugs() -> Self {
        Self {
            mutants: true,
            ..Self::default()
        }
    }

    fn arguments(&self) -> Vec<String> {
        let numbers = [
            ("--seeds", self.seeds),
            ("--from", self.from),
            ("--seed", self.seed),
            ("--balance", self.balance),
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
    let mut tally = Tally::count(&mut command)?;
    if options.mutants {
        let mut replicas = house.cargo(["test", "--profile", "sim", "--features", "mutants"]);
        replicas.args(["--package", "millrace-replica", "--test", "cluster"]);
        replicas.args(["--", "mutants", "--nocapture"]);
        tally += Tally::count(&mut replicas)?;
    }
    Ok(tally)
}

/// Compiles the simulator and its tests in processor time that no other process wants.
pub(crate) fn build_when_idle(house: &House) {
    let mut build = house.command("chrt");
    build.args(["--idle", "0", "cargo", "test", "--no-run"]);
    build.args(["--profile=sim", "--package=millrace-sim"]);
    // The part that needs the simulator builds it again, and reports a failure.
    let _built = build.output();
}

/// Counts what a message costs a node, and compares the counts with their budgets.
///
/// # Errors
/// When valgrind is missing, which counts the instructions, or cargo cannot be started.
pub(crate) fn costs(house: &House) -> Result<Tally> {
    Machine::of(house).require(Need::Valgrind)?;
    Tally::count(program(house).args(["--", "--costs"]))
}

fn program(house: &House) -> Command {
    let mut command = house.cargo(["run", "--quiet", "--profile", "sim"]);
    command.args(["--package", "millrace-sim"]);
    command
}
