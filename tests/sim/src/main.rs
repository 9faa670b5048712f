//! The program behind `cargo xtask sim`: parses arguments, runs seeds and prints a summary.

use std::process::ExitCode;
use std::thread;

use clap::Parser;
use millrace_sim::campaign::{self, Campaign};
use millrace_sim::costs::{self, Work};

/// Simulates whole nodes, with virtual time and disks that lose data, fail silently and fill up.
#[derive(Parser)]
#[command(name = "cargo xtask sim", about)]
struct Arguments {
    /// Number of seeds
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed; from 1000000 on with devices, 2000000 with backups, 3000000 with small
    /// disks, 4000000 with transactions, 5000000 with two linked clusters
    #[arg(long, default_value_t = 0)]
    from: u64,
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
    /// Number of threads; by default one for each core
    #[arg(long)]
    jobs: Option<usize>,
    /// Switch on known bugs one after the other, and run seeds until each is found
    #[arg(long)]
    mutants: bool,
    /// Only the known bugs with these names
    #[arg(
        long,
        value_name = "NAME,NAME",
        value_delimiter = ',',
        requires = "mutants"
    )]
    only: Vec<String>,
    /// Run nine nodes with uneven loads, and check that leaders move until the work is even
    #[arg(long, value_name = "SEED", conflicts_with_all = ["seed", "seeds", "mutants"])]
    balance: Option<u64>,
    /// Count what messages cost, and compare the counts with their budgets
    #[arg(long)]
    costs: bool,
    /// Do this work once, to be measured by --costs
    #[arg(long, hide = true)]
    cost_of: Option<Work>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let cores = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let jobs = arguments.jobs.unwrap_or(cores);
    let ok = if let Some(work) = arguments.cost_of {
        told(costs::run(work).map(|()| true))
    } else if arguments.costs {
        told(costs::compare())
    } else if arguments.mutants {
        mutants(&arguments, jobs)
    } else if let Some(seed) = arguments.balance {
        let totals = campaign::balance(seed);
        println!("{}", totals.line());
        totals.violations == 0
    } else if let Some(seed) = arguments.seed {
        campaign::replay(seed)
    } else {
        let totals = campaign::run(&Campaign {
            seeds: arguments.from..arguments.from.saturating_add(arguments.seeds),
            jobs,
            twice: arguments.twice,
            quick: arguments.quick,
            several: arguments.several,
        });
        println!("{}", totals.line());
        totals.violations == 0
    };
    if ok {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn told(result: anyhow::Result<bool>) -> bool {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        false
    })
}

#[cfg(feature = "mutants")]
fn mutants(arguments: &Arguments, jobs: usize) -> bool {
    match arguments.seed {
        Some(seed) => millrace_sim::mutants::replay(seed, &arguments.only),
        None => millrace_sim::mutants::run(jobs, arguments.several, &arguments.only),
    }
}

#[cfg(not(feature = "mutants"))]
fn mutants(_arguments: &Arguments, _jobs: usize) -> bool {
    eprintln!("error: built without known bugs; `cargo xtask sim --mutants` builds with them");
    false
}
