//! The command line: parses it and runs the command.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use millrace_crds::Span;

use crate::cluster_command::ClusterCommand;
use crate::exit::{EXIT_CODES, Failure};
use crate::{import, serve, topology};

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

/// Parses a duration such as `250ms`, `10s`, `5m` or `1h30m`, in the same form as the Kubernetes
/// resources.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = Span::new(text).duration();
    duration.map_err(|error| error.to_string())
}

/// Runs the command that the arguments name, and returns the exit code of the process.
#[must_use]
pub fn main() -> ExitCode {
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
    use crate::Port;
    use clap::CommandFactory as _;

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

    #[test]
    fn durations_are_read_with_their_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        for wrong in ["", "5", "s", "-1s", "99999999999999999999s"] {
            assert!(duration(wrong).is_err(), "{wrong:?} was taken");
        }
    }
}
