//! The program `millrace-bench`: parses the arguments and runs the scenarios.

use clap::{Parser, Subcommand};
use millrace_bench::figures::{self, FigureScenario};
use millrace_bench::options::Options;
use millrace_bench::{compare, costs};

/// Measures a millrace binary on a real disk.
#[derive(Parser)]
#[command(version, about)]
struct Arguments {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compare with other systems under the same load
    Compare(Box<compare::Args>),
    /// Count what a message costs the whole broker
    Costs(costs::Args),
    #[command(flatten)]
    Figures(FigureScenario),
}

fn main() -> anyhow::Result<()> {
    let Arguments { options, command } = Arguments::parse();
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        match &command {
            Command::Compare(args) => compare::run(&options, args).await,
            Command::Costs(args) => costs::run(&options, args).await,
            Command::Figures(scenario) => figures::run(&options, scenario).await,
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::CommandFactory as _;

    use super::*;

    /// `cargo xtask bench --help` prints the committed text, so that it does not have to build this
    /// program. `MILLRACE_WRITE_GOLDEN=1` writes it.
    #[test]
    fn the_committed_help_is_that_of_a_comparison() {
        let mut program = Arguments::command()
            .bin_name("cargo xtask")
            .subcommand_negates_reqs(true)
            .mut_subcommand("compare", |command| command.name("bench"));
        program.build();
        let bench = program.find_subcommand_mut("bench").unwrap();
        let help = bench.render_long_help().to_string();
        let lines = help.lines().map(|line| format!("{}\n", line.trim_end()));
        let help: String = lines.collect();

        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/help.txt");
        if std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
            fs::write(path, &help).unwrap();
        }
        assert_eq!(fs::read_to_string(path).unwrap(), help);
    }
}
