//! `millrace sessions`: lists, describes and deletes the sessions of MQTT's clients.

mod shown;

use clap::ValueEnum;
use millrace_client::{Client, Error};
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_proto::v1::list_client_sessions_request::State;
use millrace_proto::v1::{
    DeleteClientSessionRequest, DescribeClientSessionRequest, ListClientSessionsRequest,
    ListClientSessionsResponse,
};
use serde_json::Value;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::list::ListFormat;
use crate::subjects::{self, MQTT_EXCHANGE};
use crate::{output, tell, terminal};

/// Text of `--help` after the options.
pub(crate) const HELP: &str = "\
Each connection of MQTT has a session. A persistent one keeps its subscriptions, and an inbox with
the messages that its client has missed, until it expires.

Examples:
  millrace sessions --state absent --with-backlog
  millrace sessions describe sensor-7
  millrace sessions delete sensor-7
";

/// Sessions in one call: the most that brokers give.
const PAGE_SESSIONS: u32 = 1000;

/// What `millrace sessions` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SessionAction {
    /// List sessions with their inboxes
    List,
    /// Show the subscriptions, inbox and will of one session
    Describe,
    /// End a session: its connection is closed, and its subscriptions and inbox are removed
    Delete,
}

/// Whether the client of a session is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Presence {
    /// The client is connected
    Connected,
    /// The client is away, and its session lasts
    Absent,
}

/// Options of `millrace sessions`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to do
    #[arg(value_enum, default_value = "list", value_name = "ACTION")]
    action: SessionAction,
    /// The client id, for all but `list`
    #[arg(value_name = "CLIENT_ID")]
    client_id: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace of the sessions, unless the address of the exchange has one
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// The exchange of the sessions: topic/NAME or topic/NAMESPACE/NAME [default: all for `list`,
    /// otherwise topic/amq.topic]
    #[arg(short, long, value_name = "ADDRESS")]
    exchange: Option<String>,
    #[command(flatten)]
    filter: ListOptions,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// The options that only `list` takes.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
struct ListOptions {
    /// With `list`: all namespaces
    #[arg(short = 'A', long, conflicts_with = "exchange")]
    all_namespaces: bool,
    /// With `list`: only client ids that contain this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// With `list`: only the sessions of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// With `list`: only sessions in this state
    #[arg(long, value_enum)]
    state: Option<Presence>,
    /// With `list`: only sessions with messages in their inbox
    #[arg(long)]
    with_backlog: bool,
    /// With `list`: only sessions whose inbox has dropped messages
    #[arg(long)]
    with_dropped: bool,
    /// With `list`: at most this many sessions. The totals are still those of all
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
}

/// Runs `millrace sessions`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.check()?;
    let exchange = args.exchange.as_deref().unwrap_or(MQTT_EXCHANGE);
    let exchange = subjects::exchange(exchange, args.namespace.as_deref())?.to_string();
    let client_id = args.client_id.clone().unwrap_or_default();
    let session = format!("session {} of {exchange}", terminal::inline(&client_id));
    let client = args.connection.client()?;
    let failed = |error: Error| Failure::call(&session, client.url(), &error);
    match args.action {
        SessionAction::List => list(&args, &client, exchange).await,
        SessionAction::Describe => {
            let request = DescribeClientSessionRequest {
                exchange,
                client_id,
            };
            let found = client.describe_client_session(request).await;
            let found = found.map_err(failed)?;
            match args.output {
                ListFormat::Json => json(&shown::described_json(&found)),
                ListFormat::Table => output::text(&shown::described_text(&found)),
            }
        }
        SessionAction::Delete => {
            let request = DeleteClientSessionRequest {
                exchange,
                client_id,
            };
            let deleted = client.delete_client_session(request).await;
            let deleted = deleted.map_err(failed)?;
            tell::line(format_args!("{session} {}", shown::deleted_text(deleted)));
            match args.output {
                ListFormat::Json => json(&shown::deleted_json(deleted)),
                ListFormat::Table => Ok(()),
            }
        }
    }
}

impl Args {
    /// Refuses options that the action would ignore.
    fn check(&self) -> Result<(), Failure> {
        let lists = self.action == SessionAction::List;
        let wrong = if lists == self.client_id.is_some() {
            "`list` takes no client id, and the other actions need one; --search filters a list"
        } else if !lists && self.filter != ListOptions::default() {
            "--all-namespaces, --search, --user, --state, --with-backlog, --with-dropped and \
             --count are for `list`"
        } else {
            return Ok(());
        };
        Err(Failure::usage(wrong))
    }

    fn request(&self, exchange: String) -> ListClientSessionsRequest {
        let filter = &self.filter;
        let (namespace, exchange) = match &self.exchange {
            Some(_) => ("", exchange),
            None if filter.all_namespaces => ("", String::new()),
            None => {
                let namespace = self.namespace.as_deref();
                (namespace.unwrap_or(DEFAULT_NAMESPACE), String::new())
            }
        };
        let state = match filter.state {
            Some(Presence::Connected) => State::Connected,
            Some(Presence::Absent) => State::Absent,
            None => State::Unspecified,
        };
        ListClientSessionsRequest {
            namespace: namespace.to_owned(),
            exchange,
            search: filter.search.clone().unwrap_or_default(),
            user: filter.user.clone().unwrap_or_default(),
            state: state.into(),
            with_backlog: filter.with_backlog,
            with_dropped: filter.with_dropped,
            page_size: filter.count.unwrap_or(u32::MAX).min(PAGE_SESSIONS),
            page_token: String::new(),
        }
    }
}

async fn list(args: &Args, client: &Client, exchange: String) -> Result<(), Failure> {
    let count_max = args.filter.count.map_or(usize::MAX, |it| it as usize);
    let listed = pages(client, args.request(exchange), count_max).await;
    let failed = |error: Error| Failure::call("cannot list sessions", client.url(), &error);
    let listed = listed.map_err(failed)?;
    for shard in &listed.silent_shards {
        tell::line(format_args!(
            "shard {shard} does not answer: its sessions are missing"
        ));
    }
    if listed.filtered {
        tell::line("only the sessions of exchanges that you may browse are listed");
    }
    match args.output {
        ListFormat::Json => json(&shown::list_json(&listed)),
        ListFormat::Table if listed.sessions.is_empty() => {
            tell::line("there are no such sessions");
            Ok(())
        }
        ListFormat::Table => {
            output::text(&shown::sessions_table(&listed.sessions))?;
            tell::line(shown::totals_text(listed.totals.unwrap_or_default()));
            Ok(())
        }
    }
}

async fn pages(
    client: &Client,
    mut request: ListClientSessionsRequest,
    count_max: usize,
) -> Result<ListClientSessionsResponse, Error> {
    let mut all = client.client_sessions(request.clone()).await?;
    while !all.next_page_token.is_empty() && all.sessions.len() < count_max {
        request.page_token = all.next_page_token;
        let page = client.client_sessions(request.clone()).await?;
        all.sessions.extend(page.sessions);
        all.silent_shards.extend(page.silent_shards);
        all.filtered |= page.filtered;
        all.next_page_token = page.next_page_token;
    }
    all.sessions.truncate(count_max);
    all.silent_shards.sort_unstable();
    all.silent_shards.dedup();
    Ok(all)
}

fn json(value: &Value) -> Result<(), Failure> {
    output::text(&format!("{value:#}"))
}
