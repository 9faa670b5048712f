//! The program behind `cargo xtask`: parses the arguments and calls a module for each command.

mod bench;
mod builds;
mod clients;
mod compile;
mod demo;
mod failures;
mod fields;
mod figures;
mod fix;
mod fuzz;
mod generate;
mod history;
mod house;
mod inputs;
mod kube;
mod licences;
mod long;
mod machine;
mod needs;
mod nextest;
mod package;
mod passed;
mod pgo;
mod processes;
mod progress;
mod rabbitmq;
mod released;
mod report;
mod sim;
mod site;
mod slow;
mod suite;
mod tally;
mod test_programs;
mod verify;
mod version;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::house::{House, Optimised};

/// Builds, checks, tests and shows Millrace.
#[derive(Parser)]
#[command(name = "cargo xtask", version, about)]
struct Arguments {
    /// The profile of optimised builds, as in `cargo xtask --profile dist bench`
    #[arg(long, default_value = "release")]
    profile: Optimised,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Demonstrate the main features on this machine; with --kubernetes, in a cluster of its own
    Demo(demo::Options),
    /// Pack an image to try Millrace with, without Docker: a debug build with gRPC and the web UI
    Image(demo::ImageOptions),
    /// Run the checks that every change has to pass; with --long, those that take longer
    Test(suite::Options),
    /// Check format, lints, generated files and the rules of the project; changes nothing
    Verify,
    /// Fix what `verify` checks, as far as possible: format, lints, generated files
    Fix,
    /// Write all generated files: protocol code, resource definitions, copies in charts, versions
    Generate {
        /// Write only the files of this directory, such as docs/reference
        directory: Option<String>,
    },
    /// Build the manual as a web site with search in target/site, and check its links
    Site,
    /// Write the licence texts of everything that is part of the binaries
    Licences(licences::Options),
    /// Make the files of a release: binaries, charts and clients, with checksums and licences
    Package(package::Options),
    /// Disturb real broker processes under load, and check that no message is lost
    Cluster(processes::Options),
    /// Test this broker together with each released one, on one disk and in one cluster
    Released(released::Options),
    /// Drive the clients of all languages through faults of real brokers, and print a table
    Clients(clients::Options),
    /// Measure an optimised build on this machine's disk: restart, memory, writes, pauses, syncs
    Figures(figures::Options),
    /// Compare an optimised build with NATS, Kafka and RabbitMQ under the same load
    Bench(bench::Options),
    /// Compare an optimised build with RabbitMQ's quorum queues, by RabbitMQ's PerfTest
    Perftest(rabbitmq::Options),
    /// Install the systems that `bench` compares with
    #[command(subcommand)]
    Peers(bench::Peers),
    /// Search for inputs that violate the promises of a parser, guided by code coverage
    Fuzz(fuzz::Options),
    /// Simulate nodes with virtual time and faulty disks
    Sim(sim::Options),
    /// Count what a message costs: a node against budgets, and the whole broker
    Costs(bench::CostOptions),
    /// Run tests on a real Kubernetes; by default on the project's own test cluster
    Kube(kube::Options),
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<ExitCode> {
    let house = House::open(arguments.profile)?;
    match arguments.command {
        Command::Demo(options) => demo::run(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Image(options) => demo::image(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Test(options) => suite::run(&house, &options),
        Command::Verify => Ok(verify::run(&house)),
        Command::Fix => fix::run(&house).map(|()| ExitCode::SUCCESS),
        Command::Generate { directory } => {
            generate::write(&house, directory.as_deref()).map(|()| ExitCode::SUCCESS)
        }
        Command::Site => site::build(&house).map(|()| ExitCode::SUCCESS),
        Command::Licences(options) => licences::run(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Package(options) => package::run(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Cluster(options) => Ok(processes::run(&house, &options)?.exit_code()),
        Command::Released(options) if options.record => {
            released::record(&house).map(|()| ExitCode::SUCCESS)
        }
        Command::Released(options) => Ok(released::run_chosen(&house, &options)?.exit_code()),
        Command::Clients(options) => Ok(clients::run(&house, &options)?.exit_code()),
        Command::Figures(options) => figures::run(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Bench(options) => bench::run(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Perftest(it) => rabbitmq::perftest(&house, &it).map(|()| ExitCode::SUCCESS),
        Command::Peers(peers) => bench::peers(&house, &peers).map(|()| ExitCode::SUCCESS),
        Command::Fuzz(options) => fuzz::run(&house, &options).map(|()| ExitCode::SUCCESS),
        Command::Sim(options) => Ok(sim::run(&house, &options)?.exit_code()),
        Command::Costs(options) => Ok(bench::costs(&house, &options)?.exit_code()),
        Command::Kube(options) => Ok(kube::run(&house, &options)?.exit_code()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_command_can_be_parsed() {
        Arguments::command().debug_assert();
    }
}
