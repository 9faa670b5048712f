//! Runs the process tests (`tests/cluster`): real brokers that are disturbed under load, with a
//! ledger of all messages.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::house::House;
use crate::tally::Tally;

/// Options of `cargo xtask cluster`.
#[derive(Default, clap::Args)]
pub(crate) struct Options {
    /// Number of nodes: a single one is killed and restarted
    #[arg(long, default_value_t = 1)]
    nodes: u32,
    /// With several nodes: the kinds of faults, of kill, stop, pause, cut, wipe, restore,
    /// clone, swap, readdress, slow, full, transfer
    #[arg(long, default_value = "kill,pause,cut")]
    faults: String,
    /// With several nodes: hit only the leader
    #[arg(long)]
    leader: bool,
    /// Use the release build of the broker, for figures
    #[arg(long)]
    release: bool,
    /// Number of faults
    #[arg(long)]
    rounds: u32,
    /// With several nodes: a binary of another version. All nodes begin with it, and are upgraded
    /// one by one under load
    #[arg(long)]
    other: Option<PathBuf>,
    /// Seed that repeats a run; by default a new one, which is printed
    #[arg(long)]
    seed: Option<u64>,
}

impl Options {
    /// Kills a single node, in the same way every time.
    pub(crate) fn of_one_node(rounds: u32) -> Self {
        Self {
            rounds,
            seed: Some(1),
            nodes: 1,
            ..Self::default()
        }
    }

    /// Disturbs three nodes with these faults, in the same way every time.
    pub(crate) fn of_three_nodes(faults: &str, rounds: u32) -> Self {
        Self {
            nodes: 3,
            faults: faults.to_owned(),
            ..Self::of_one_node(rounds)
        }
    }
}

/// Builds the broker and runs the tests.
///
/// # Errors
/// When something does not build or start. A failed test is counted and is not an error.
pub(crate) fn run(house: &House, options: &Options) -> Result<Tally> {
    house.build(&["millrace", "millrace-cluster-tests"])?;
    let mut broker = house.binary("millrace");
    if options.release {
        house.build_release("millrace", &[])?;
        broker = house.release_binary("millrace");
    }
    let mut command = house.command(house.binary("millrace-cluster-tests"));
    command.env("MILLRACE_BIN", broker);
    command.args(["--rounds", &options.rounds.to_string()]);
    if options.nodes > 1 {
        command.args(["--nodes", &options.nodes.to_string()]);
        command.args(["--faults", &options.faults]);
        if options.leader {
            command.arg("--leader");
        }
        if let Some(other) = &options.other {
            let other = other.canonicalize();
            let other = other.context("--other is no binary")?;
            command.arg("--other").arg(other);
        }
    }
    if let Some(seed) = options.seed {
        command.args(["--seed", &seed.to_string()]);
    }
    Tally::count(&mut command)
}
