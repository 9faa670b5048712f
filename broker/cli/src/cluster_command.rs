//! The commands that call a cluster. The program that offers them decides how they reach it: by
//! their own options, or by an endpoint that the program has prepared.

use std::path::PathBuf;

use clap::{ArgMatches, Command, FromArgMatches, Subcommand};

use crate::connection::{Connection, ControlPort};
use crate::exit::{EXIT_CODES, Failure};
use crate::{
    backup, bind, change, connections, consume, dead_letters, declare, delete, describe, export,
    groups, last_values, link, list, manage, nodes, outboxes, overview, peek, policy, publish,
    quotas, read, redrive, request, restore, resume, route, search, sessions, transactions, trim,
    ui, watch,
};

/// One of these commands, with its options.
#[derive(Debug)]
pub struct ClusterCommand(ClusterVerb);

#[derive(Debug, Subcommand)]
enum ClusterVerb {
    /// Send messages to a queue or topic
    #[command(after_help = EXIT_CODES)]
    Publish(publish::Args),
    /// Send a request to a queue or topic, and print its reply
    #[command(after_help = EXIT_CODES)]
    Request(request::Args),
    /// Take messages from a queue and print them, or run a command for each
    #[command(after_help = format!("{}\n{EXIT_CODES}", consume::HELP))]
    Consume(consume::Args),
    /// Print the messages of a topic; they stay there
    #[command(after_help = EXIT_CODES)]
    Read(read::Args),
    /// Print the messages of an exchange as they are published, such as those of MQTT's clients
    #[command(after_help = format!("{}\n{EXIT_CODES}", watch::HELP))]
    Watch(watch::Args),
    /// List, read, set or delete the retained messages: the last value of each subject
    #[command(after_help = format!("{}\n{EXIT_CODES}", last_values::HELP))]
    LastValues(last_values::Args),
    /// Print the messages of a queue without taking them
    #[command(after_help = EXIT_CODES)]
    Peek(peek::Args),
    /// Find messages in a queue or topic by text, subject, key, header or time; takes none
    #[command(after_help = EXIT_CODES)]
    Search(search::Args),
    /// Count the dead letters of a queue by their cause
    #[command(after_help = EXIT_CODES)]
    DeadLetters(dead_letters::Args),
    /// Send dead letters back to their source queues, or to another queue
    #[command(after_help = EXIT_CODES)]
    Redrive(redrive::Args),
    /// Remove all messages of a queue that no consumer holds
    #[command(after_help = EXIT_CODES)]
    Purge(manage::PurgeArgs),
    /// Stop a queue: its consumers get nothing, or its publishers are refused
    #[command(after_help = EXIT_CODES)]
    Pause(manage::PauseArgs),
    /// Undo `pause`; with --all, end the hold of a restored cluster
    #[command(after_help = EXIT_CODES)]
    Resume(resume::Args),
    /// Deliver parked messages again: failed messages that block later ones with the same key
    #[command(after_help = EXIT_CODES)]
    Retry(manage::RetryArgs),
    /// Remove messages that were never delivered, such as delayed ones, or that are parked
    #[command(after_help = EXIT_CODES)]
    Cancel(manage::CancelArgs),
    /// Say whether all is well, and if not, why: findings, rates, the worst queues and groups
    #[command(after_help = EXIT_CODES)]
    Overview(overview::Args),
    /// Show the settings and the state of one queue or topic
    #[command(after_help = EXIT_CODES)]
    Describe(describe::Args),
    /// List queues and topics
    #[command(after_help = EXIT_CODES)]
    List(list::Args),
    /// Open the web UI of the cluster in a browser, logged in
    #[command(after_help = EXIT_CODES)]
    Ui(ui::Args),
    /// List and describe consumer groups, reset their committed offsets, or delete them
    #[command(after_help = EXIT_CODES)]
    Groups(groups::Args),
    /// List the dead letters that deleted queues still have to pass on, or discard them
    Outboxes(outboxes::Args),
    /// List open transactions with what they hold up, or abort one
    #[command(after_help = EXIT_CODES)]
    Transactions(transactions::Args),
    /// List, apply and delete policies for the queues that clients declare
    #[command(after_help = EXIT_CODES, alias = "policies")]
    Policy(policy::Args),
    /// List and describe the sessions of MQTT's clients, or delete one
    #[command(after_help = format!("{}\n{EXIT_CODES}", sessions::HELP))]
    Sessions(sessions::Args),
    /// Show what namespaces use of the cluster, and their quotas
    #[command(after_help = EXIT_CODES)]
    Quotas(quotas::Args),
    /// List the connections of clients to all brokers, or close some
    #[command(after_help = EXIT_CODES)]
    Connections(connections::Args),
    /// Create queues and topics, unless they exist
    #[command(after_help = EXIT_CODES)]
    Declare(declare::Args),
    /// Delete queues and topics that were created with `declare`, or whose YAML is gone
    #[command(after_help = EXIT_CODES)]
    Delete(delete::Args),
    /// Change the settings of a topic that was created with `declare`
    #[command(after_help = EXIT_CODES)]
    Change(change::Args),
    /// Remove the oldest messages of a topic
    #[command(after_help = EXIT_CODES)]
    Trim(trim::Args),
    /// Give a queue copies of a topic's messages
    #[command(after_help = EXIT_CODES)]
    Bind(bind::BindArgs),
    /// Undo `bind`
    #[command(after_help = EXIT_CODES)]
    Unbind(bind::Args),
    /// Show which queues would get a message that is published to an exchange or topic, and why
    #[command(after_help = EXIT_CODES)]
    Route(route::Args),
    /// Print the queues and topics that were created with `declare`, as YAML
    #[command(after_help = EXIT_CODES)]
    Export(export::Args),
    /// List the nodes of the cluster
    #[command(after_help = EXIT_CODES)]
    Nodes(nodes::ListArgs),
    /// List the shards: leader, replicas and how far each replica lags behind
    #[command(after_help = EXIT_CODES)]
    Shards(nodes::ListArgs),
    /// Raise the number of shards; new queues and partitions go to the emptiest ones
    #[command(after_help = EXIT_CODES)]
    SetShards(nodes::SetShardsArgs),
    /// Prepare a node to be stopped: move its leaderships to other nodes and wait
    #[command(after_help = EXIT_CODES)]
    Drain(nodes::DrainArgs),
    /// Check whether a node can be stopped without an outage, and list what prevents it
    #[command(after_help = EXIT_CODES)]
    CanStop(nodes::ListedNodeArgs),
    /// Undo `drain`: let a node lead shards again
    #[command(after_help = EXIT_CODES)]
    Undrain(nodes::NodeArgs),
    /// Move all replicas of a node to other nodes, and give it no new ones
    #[command(after_help = EXIT_CODES)]
    Cordon(nodes::NodeArgs),
    /// Undo `cordon`: let a node get replicas again
    #[command(after_help = EXIT_CODES)]
    Uncordon(nodes::NodeArgs),
    /// Remove a node that has no replicas from the list of the cluster's nodes
    #[command(after_help = EXIT_CODES)]
    Forget(nodes::NodeArgs),
    /// Make another node the leader of a shard
    #[command(after_help = EXIT_CODES)]
    Transfer(nodes::TransferArgs),
    /// Move a replica of a shard to another node
    #[command(after_help = EXIT_CODES)]
    Move(nodes::MoveArgs),
    /// Back up the cluster to S3 or a directory; list, verify and prune backups
    #[command(after_help = backup::HELP)]
    Backup(backup::Args),
    /// Keep a standby copy of another cluster's queues and topics, and take them over
    #[command(after_help = EXIT_CODES)]
    Link(link::Args),
    /// After the loss of a majority for good: go on from what one node has
    #[command(after_help = EXIT_CODES)]
    Recover(nodes::RecoverArgs),
    /// After disks were restored from copies: begin anew from the latest ones
    #[command(after_help = EXIT_CODES)]
    Restore(restore::RestoreArgs),
}

/// The port of a broker that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The port for clients.
    Clients,
    /// The control port, which requires the control token.
    Control,
    /// The port of the web page.
    Page,
    /// No port of a pod: the command's options name the URL.
    Named,
}

/// The brokers that can answer a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Respondent<'a> {
    /// Any broker that serves clients.
    Ready,
    /// Any broker, also while none serves clients.
    Any,
    /// Only the broker with this name: its id, the first digits of its id, or its host.
    Node(&'a str),
}

/// Where to reach a broker of the cluster. Replaces the options for it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// URL of the port that the command needs.
    pub url: String,
    /// The control token; not used on the port for clients.
    pub token: String,
    /// File with the token for the port for clients; it is read again before new connections.
    pub token_file: Option<PathBuf>,
    /// Namespace for addresses that have none.
    pub namespace: String,
}

impl ClusterCommand {
    /// Ids of the options that an [`Endpoint`] replaces.
    pub const ENDPOINT_OPTIONS: [&str; 7] = [
        "server",
        "no_direct",
        "tls_authorities",
        "client_certificate",
        "client_key",
        "control",
        "control_token_file",
    ];

    /// The port that the command needs.
    #[must_use]
    pub fn port(&mut self) -> Port {
        match &self.0 {
            ClusterVerb::Ui(args) if args.has_url() => return Port::Named,
            ClusterVerb::Ui(_) => return Port::Page,
            _ => {}
        }
        match self.endpoint_options() {
            (PortOptions::Clients(_), _) => Port::Clients,
            (PortOptions::Control(_), _) => Port::Control,
            (PortOptions::None, _) => Port::Named,
        }
    }

    /// False for the commands that only read a bucket, and work when the cluster is gone.
    #[must_use]
    pub fn needs_cluster(&mut self) -> bool {
        !matches!(self.endpoint_options(), (PortOptions::None, _))
    }

    /// Whether the options name a token for the port for clients.
    #[must_use]
    pub fn has_token(&mut self) -> bool {
        match self.endpoint_options() {
            (PortOptions::Clients(connection), _) => connection.has_token_file(),
            (PortOptions::Control(_) | PortOptions::None, _) => false,
        }
    }

    /// The brokers that can answer the command.
    #[must_use]
    pub const fn respondent(&self) -> Respondent<'_> {
        match &self.0 {
            ClusterVerb::Recover(args) => Respondent::Node(args.from.as_str()),
            ClusterVerb::Restore(_) | ClusterVerb::Overview(_) | ClusterVerb::List(_) => {
                Respondent::Any
            }
            _ => Respondent::Ready,
        }
    }

    /// Sets the endpoint. A namespace in the command's own options takes precedence.
    pub fn use_endpoint(&mut self, endpoint: Endpoint) {
        if let ClusterVerb::Ui(args) = &mut self.0 {
            args.forwarded = (!args.has_url()).then(|| endpoint.url.clone());
        }
        let (reach, namespace) = self.endpoint_options();
        if let Some(namespace) = namespace {
            namespace.get_or_insert(endpoint.namespace);
        }
        match reach {
            PortOptions::Clients(connection) => {
                connection.use_url(endpoint.url);
                connection.use_token_file(endpoint.token_file);
            }
            PortOptions::Control(port) => port.use_url(endpoint.url, endpoint.token),
            PortOptions::None => {}
        }
    }

    /// Runs the command.
    ///
    /// # Errors
    /// When the command fails; the error has a text for people and an exit code.
    pub async fn run(self) -> Result<(), Failure> {
        match self.0 {
            ClusterVerb::Publish(args) => publish::run(args).await,
            ClusterVerb::Request(args) => request::run(args).await,
            ClusterVerb::Consume(args) => consume::run(args).await,
            ClusterVerb::Read(args) => read::run(args).await,
            ClusterVerb::Watch(args) => watch::run(args).await,
            ClusterVerb::LastValues(args) => last_values::run(args).await,
            ClusterVerb::Peek(args) => peek::run(args).await,
            ClusterVerb::Search(args) => search::run(args).await,
            ClusterVerb::DeadLetters(args) => dead_letters::run(args).await,
            ClusterVerb::Redrive(args) => redrive::run(args).await,
            ClusterVerb::Purge(args) => manage::purge(args).await,
            ClusterVerb::Pause(args) => manage::pause(args).await,
            ClusterVerb::Resume(args) => resume::run(args).await,
            ClusterVerb::Retry(args) => manage::retry(args).await,
            ClusterVerb::Cancel(args) => manage::cancel(args).await,
            ClusterVerb::Describe(args) => describe::run(args).await,
            ClusterVerb::Overview(args) => overview::run(args).await,
            ClusterVerb::List(args) => list::run(args).await,
            ClusterVerb::Groups(args) => groups::run(args).await,
            ClusterVerb::Outboxes(args) => outboxes::run(args).await,
            ClusterVerb::Transactions(args) => transactions::run(args).await,
            ClusterVerb::Policy(args) => policy::run(args).await,
            ClusterVerb::Sessions(args) => sessions::run(args).await,
            ClusterVerb::Ui(args) => ui::run(args).await,
            ClusterVerb::Quotas(args) => quotas::run(args).await,
            ClusterVerb::Connections(args) => connections::run(args).await,
            ClusterVerb::Declare(args) => declare::run(args).await,
            ClusterVerb::Delete(args) => delete::run(args).await,
            ClusterVerb::Change(args) => change::run(args).await,
            ClusterVerb::Trim(args) => trim::run(args).await,
            ClusterVerb::Bind(args) => bind::bind(args).await,
            ClusterVerb::Unbind(args) => bind::unbind(args).await,
            ClusterVerb::Route(args) => route::run(args).await,
            ClusterVerb::Export(args) => export::run(args).await,
            ClusterVerb::Nodes(args) => nodes::nodes(args).await,
            ClusterVerb::Shards(args) => nodes::shards(args).await,
            ClusterVerb::SetShards(args) => nodes::set_shards(args).await,
            ClusterVerb::CanStop(args) => nodes::can_stop(args).await,
            ClusterVerb::Drain(args) => nodes::drain(args).await,
            ClusterVerb::Undrain(args) => nodes::undrain(args).await,
            ClusterVerb::Cordon(args) => nodes::cordon(args).await,
            ClusterVerb::Uncordon(args) => nodes::uncordon(args).await,
            ClusterVerb::Forget(args) => nodes::forget(args).await,
            ClusterVerb::Transfer(args) => nodes::transfer(args).await,
            ClusterVerb::Move(args) => nodes::move_replica(args).await,
            ClusterVerb::Backup(args) => Box::pin(backup::run(args)).await,
            ClusterVerb::Link(args) => Box::pin(link::run(args)).await,
            ClusterVerb::Recover(args) => nodes::recover(args).await,
            ClusterVerb::Restore(args) => restore::restore(args).await,
        }
    }

    /// The options for the connection, and the namespace if the command has one.
    fn endpoint_options(&mut self) -> (PortOptions<'_>, Option<&mut Option<String>>) {
        let clients = |connection, namespace| (PortOptions::Clients(connection), Some(namespace));
        let control = |port| (PortOptions::Control(port), None);
        match &mut self.0 {
            ClusterVerb::Publish(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Request(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Consume(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Read(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Route(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Peek(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Search(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::DeadLetters(args) => {
                clients(&mut args.connection, &mut args.target.namespace)
            }
            ClusterVerb::Redrive(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Purge(args) => {
                clients(&mut args.queue.connection, &mut args.queue.target.namespace)
            }
            ClusterVerb::Resume(args) => args.endpoint_options(),
            ClusterVerb::Pause(args) => {
                clients(&mut args.queue.connection, &mut args.queue.target.namespace)
            }
            ClusterVerb::Retry(args) => {
                clients(&mut args.queue.connection, &mut args.queue.target.namespace)
            }
            ClusterVerb::Cancel(args) => {
                clients(&mut args.queue.connection, &mut args.queue.target.namespace)
            }
            ClusterVerb::Describe(args) => {
                clients(&mut args.connection, &mut args.target.namespace)
            }
            ClusterVerb::List(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Groups(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Outboxes(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Transactions(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Policy(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Sessions(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Watch(args) => clients(&mut args.connection, &mut args.subjects.namespace),
            ClusterVerb::LastValues(args) => {
                clients(&mut args.connection, &mut args.subjects.namespace)
            }
            ClusterVerb::Ui(args) => (PortOptions::Clients(&mut args.connection), None),
            ClusterVerb::Overview(args) => (PortOptions::Clients(&mut args.connection), None),
            ClusterVerb::Quotas(args) => (PortOptions::Clients(&mut args.connection), None),
            ClusterVerb::Connections(args) => (PortOptions::Clients(&mut args.connection), None),
            ClusterVerb::Declare(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Delete(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Change(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Trim(args) => clients(&mut args.connection, &mut args.target.namespace),
            ClusterVerb::Bind(args) => {
                clients(&mut args.binding.connection, &mut args.binding.namespace)
            }
            ClusterVerb::Unbind(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Export(args) => clients(&mut args.connection, &mut args.namespace),
            ClusterVerb::Nodes(args) | ClusterVerb::Shards(args) => control(&mut args.port),
            ClusterVerb::CanStop(args) => control(&mut args.node.port),
            ClusterVerb::Drain(args) => control(&mut args.node.port),
            ClusterVerb::Undrain(args)
            | ClusterVerb::Cordon(args)
            | ClusterVerb::Uncordon(args)
            | ClusterVerb::Forget(args) => control(&mut args.port),
            ClusterVerb::SetShards(args) => control(&mut args.port),
            ClusterVerb::Transfer(args) => control(&mut args.port),
            ClusterVerb::Move(args) => control(&mut args.port),
            ClusterVerb::Backup(args) => args.port().map_or((PortOptions::None, None), control),
            ClusterVerb::Link(args) => control(args.port()),
            ClusterVerb::Recover(args) => control(&mut args.port),
            ClusterVerb::Restore(args) => control(&mut args.port),
        }
    }
}

/// Completes the command line of a program: groups its commands in `--help`, and gives each all
/// spellings of the option for its output.
#[must_use]
pub fn command_line(program: Command) -> Command {
    crate::help::grouped(crate::output::with_spellings(program))
}

enum PortOptions<'a> {
    Clients(&'a mut Connection),
    Control(&'a mut ControlPort),
    None,
}

impl resume::Args {
    fn endpoint_options(&mut self) -> (PortOptions<'_>, Option<&mut Option<String>>) {
        match self.all {
            true => (PortOptions::Control(self.port()), None),
            false => (
                PortOptions::Clients(&mut self.connection),
                Some(&mut self.namespace),
            ),
        }
    }
}

impl FromArgMatches for ClusterCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        ClusterVerb::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl Subcommand for ClusterCommand {
    fn augment_subcommands(command: Command) -> Command {
        ClusterVerb::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        ClusterVerb::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        ClusterVerb::has_subcommand(name)
    }
}
