//! `kubectl millrace`: offers the commands of `millrace` for a cluster in Kubernetes, which it
//! finds through the kubeconfig and reaches through a port-forward. In addition, it has `status`,
//! `report` and `backup now`.
//!
//! It is a plugin of kubectl: kubectl runs any program on the PATH whose name begins with
//! `kubectl-`.

mod backup;
mod bundle;
mod cluster;
mod forward;
mod operator;
mod page;
mod proxy;
mod redact;
mod report;
mod search;
mod status;
mod token;

use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{
    ArgMatches, Args as _, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
};
use millrace_cli::{ClusterCommand, EXIT_CODES, Failure, TableOrJson, completion};

use crate::backup::NowArgs;
use crate::cluster::ClusterOptions;

/// Use and inspect a Millrace cluster in Kubernetes; it is reached through a port-forward.
#[derive(Debug, Parser)]
#[command(
    name = "kubectl-millrace",
    bin_name = "kubectl millrace",
    version,
    after_help = EXIT_CODES
)]
struct Plugin {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the state of a cluster: conditions, brokers, queues and topics
    #[command(after_help = EXIT_CODES)]
    Status(TableOrJson),
    #[command(flatten)]
    ClusterCommand(Box<ClusterCommand>),
    /// Collect resources, events, logs and metrics in one file for a bug report. It has no Secrets,
    /// no values of environment variables and no messages
    #[command(after_help = EXIT_CODES)]
    Report(report::Args),
    /// Print the script that completes `kubectl-millrace` in a shell
    #[command(after_help = COMPLETION_HELP)]
    Completion(completion::Args),
}

/// kubectl runs the program with this name to complete the arguments of `kubectl millrace`.
const COMPLETER: &str = "kubectl_complete-millrace";
const COMPLETION_HELP: &str = "\
kubectl's own completion covers `kubectl millrace` once this link is on the PATH:
  ln -s \"$(command -v kubectl-millrace)\" ~/.local/bin/kubectl_complete-millrace";

fn main() -> ExitCode {
    millrace_client::use_builtin_name_lookup();
    let mut words = std::env::args_os().map(|it| it.to_string_lossy().into_owned());
    if words.next().is_some_and(|name| name.ends_with(COMPLETER)) {
        let candidates = completion::candidates(command(), &Vec::from_iter(words));
        // The last line tells the shell whether to offer files: 4 forbids it.
        let files = if candidates.is_empty() { ":0" } else { ":4" };
        let lines = [candidates, vec![files.to_owned()]].concat();
        let printed = millrace_cli::print(&lines.join("\n"));
        return printed.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS);
    }
    let matches = command().get_matches();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return Failure::local("cannot start", &error).report(),
    };
    let outcome = runtime.block_on(run(&matches));
    // A thread that still reads stdin must not keep the process alive.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

async fn run(matches: &ArgMatches) -> Result<(), Failure> {
    refuse_endpoint_options(matches)?;
    let backup = matches.subcommand_matches("backup");
    if let Some(now) = backup.and_then(|backup| backup.subcommand_matches("now")) {
        let options = ClusterOptions::from_arg_matches(now).unwrap_or_else(|error| error.exit());
        let args = NowArgs::from_arg_matches(now).unwrap_or_else(|error| error.exit());
        return backup::now(args, &options.find().await?).await;
    }
    let plugin = Plugin::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    match plugin.verb {
        Verb::Status(format) => status::run(&plugin.cluster.find().await?, format).await,
        Verb::ClusterCommand(mut command) => match command.needs_cluster() {
            true => plugin.cluster.find().await?.run(*command).await,
            false => command.run().await,
        },
        Verb::Report(args) => report::run(args, &plugin.cluster.find().await?).await,
        Verb::Completion(args) => completion::run(&args, command()),
    }
}

/// The command line, without the options for the address of a broker.
fn command() -> Command {
    let now = NowArgs::augment_args(Command::new("now"));
    let command = Plugin::command().mut_subcommand("backup", |backup| backup.subcommand(now));
    millrace_cli::command_line(hide_endpoint_options(command))
}

fn hide_endpoint_options(command: Command) -> Command {
    let hidden = command.mut_args(|arg| {
        match ClusterCommand::ENDPOINT_OPTIONS.contains(&arg.get_id().as_str()) {
            true => arg.hide(true),
            false => arg,
        }
    });
    hidden.mut_subcommands(hide_endpoint_options)
}

/// Refuses options for the address of a broker, because they would have no effect.
fn refuse_endpoint_options(matches: &ArgMatches) -> Result<(), Failure> {
    let Some((_, options)) = matches.subcommand() else {
        return Ok(());
    };
    let given = |name: &&&str| {
        let known = options.try_contains_id(name).is_ok();
        known && options.value_source(name) == Some(ValueSource::CommandLine)
    };
    match ClusterCommand::ENDPOINT_OPTIONS.iter().find(given) {
        Some(name) => Err(Failure::usage(format_args!(
            "--{} has no effect here: `kubectl millrace` finds the cluster through the \
             kubeconfig; use `millrace`",
            name.replace('_', "-")
        ))),
        None => refuse_endpoint_options(options),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(arguments: &str) -> ArgMatches {
        let arguments = ["kubectl-millrace"].into_iter().chain(arguments.split(' '));
        command().try_get_matches_from(arguments).unwrap()
    }

    #[test]
    fn the_command_tree_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn a_namespace_holds_for_cluster_and_address_wherever_it_stands() {
        for arguments in [
            "-n shop peek queue/orders",
            "peek -n shop queue/orders",
            "nodes -n shop",
            "overview -n shop --json",
            "list --verdict Full --name a -n shop",
        ] {
            let plugin = Plugin::from_arg_matches(&matches(arguments)).unwrap();
            assert_eq!(
                plugin.cluster.namespace.as_deref(),
                Some("shop"),
                "{arguments}"
            );
        }
    }

    #[test]
    fn the_own_commands_offer_json() {
        for arguments in ["status -o json", "status --json", "report --format json"] {
            Plugin::from_arg_matches(&matches(arguments)).unwrap();
        }
        matches("backup now -o json");
    }

    #[test]
    fn kubectl_gets_commands_options_and_values_to_complete() {
        for (line, expected) in [
            ("sta", "status"),
            ("-n list pee", "peek"),
            ("backup no", "now"),
            ("groups res", "reset"),
            ("purge queue/q --dr", "--dry-run"),
            ("peek queue/q --serv", ""),
            ("status -o ", "table json"),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            let candidates = completion::candidates(command(), &words);
            assert_eq!(candidates.join(" "), expected, "{line}");
        }
    }

    #[test]
    fn options_that_say_another_way_are_refused() {
        for arguments in [
            "peek queue/orders --server http://a:1",
            "drain main-0 --control http://a:1",
            "backup status --control http://a:1",
        ] {
            assert!(
                refuse_endpoint_options(&matches(arguments)).is_err(),
                "{arguments}"
            );
        }
        refuse_endpoint_options(&matches("status")).unwrap();
        refuse_endpoint_options(&matches("peek queue/orders")).unwrap();
    }
}
