//! The command line: parses it and runs the command.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use millrace_cli::{ClusterCommand, EXIT_CODES, Failure, import, topology};

use crate::serve;

/// Millrace, a message broker for Kubernetes: the broker itself, and commands to use it.
#[derive(Debug, Parser)]
#[command(name = "millrace", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a broker
    Serve(Box<serve::Args>),
    #[command(flatten)]
    ClusterCommand(Box<ClusterCommand>),
    /// Check topology files: the YAML that declares queues and topics
    #[command(subcommand)]
    Topology(topology::TopologyVerb),
    /// Print the definitions of another broker as YAML. Applies nothing
    #[command(subcommand)]
    Import(import::ImportVerb),
}

/// Runs the command that the arguments name, and returns the exit code of the process.
pub(crate) fn main() -> ExitCode {
    let outcome = match Cli::parse().verb {
        Verb::Serve(args) => return serve::run(*args),
        Verb::Topology(verb) => topology::run(verb),
        Verb::Import(verb) => import::run(verb),
        Verb::ClusterCommand(command) => run((*command).run()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

fn run(verb: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::local("cannot start", &error))?;
    let outcome = runtime.block_on(verb);
    // A thread that still reads stdin must not keep the process alive.
    runtime.shutdown_background();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;
    use millrace_cli::Port;

    #[test]
    fn the_command_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn resume_and_backup_need_the_port_of_what_they_do() {
        let port = |line: &str| match Cli::try_parse_from(line.split(' ')).ok()?.verb {
            Verb::ClusterCommand(mut command) => Some((command.port(), command.needs_cluster())),
            other => panic!("{other:?}"),
        };
        for (line, needed) in [
            ("resume queue/q", Some((Port::Clients, true))),
            ("resume --all", Some((Port::Control, true))),
            ("resume --all queue/q", None),
            ("resume", None),
            ("backup create --to /b", Some((Port::Control, true))),
            ("backup verify --from /b --all", Some((Port::Named, false))),
            ("backup prune --from /b --keep-last 0", None),
            ("backup cancel --forget", None),
        ] {
            assert_eq!(port(&format!("millrace {line}")), needed, "{line}");
        }
    }
}
