//! `millrace outboxes`: lists the dead letters that deleted queues still have to pass on, and
//! discards them.

use clap::ValueEnum;
use millrace_client::Client;
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_proto::v1::{DeletedOutbox, DiscardOutboxRequest, ListOutboxesRequest};
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::list::{ListFormat, OldestFirst};
use crate::table::{age, bytes};
use crate::{activity, output, target, tell};

/// What `millrace outboxes` does.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum OutboxVerb {
    /// List the deleted queues that still have dead letters, the oldest first
    List,
    /// Drop the dead letters of a deleted queue; a new queue with its name is not touched
    Discard,
}

/// Options of `millrace outboxes`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to do
    #[arg(value_enum, default_value = "list", value_name = "ACTION")]
    verb: OutboxVerb,
    /// For `discard`: the address that the queue had, queue/NAME or queue/NAMESPACE/NAME
    #[arg(value_name = "ADDRESS")]
    address: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace of the deleted queues [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// With `list`: all namespaces
    #[arg(short = 'A', long, conflicts_with = "address")]
    all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// Runs `millrace outboxes`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let namespace = match args.all_namespaces {
        true => "",
        false => args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE),
    };
    let client = args.connection.client()?;
    match (args.verb, &args.address) {
        (OutboxVerb::List, None) => list(&client, namespace.to_owned(), args.output).await,
        (OutboxVerb::Discard, Some(address)) => {
            let address = target::address(address, Some(namespace))?;
            discard(&client, address.to_string(), args.output).await
        }
        _ => Err(Failure::usage(
            "`list` takes no address, and `discard` needs one",
        )),
    }
}

async fn list(client: &Client, namespace: String, format: ListFormat) -> Result<(), Failure> {
    let failed = |error| Failure::call("cannot list outboxes", client.url(), &error);
    let listed = client.outboxes(ListOutboxesRequest { namespace });
    let listed = listed.await.map_err(failed)?;
    let listed = OldestFirst {
        items: listed.outboxes,
        truncated: listed.truncated,
        filtered: listed.filtered.then_some("queues"),
        none: "no deleted queue has dead letters left",
    };
    let head = ["QUEUE", "DELETED", "LETTERS", "SIZE", "TARGET", "STATE"];
    listed.print(format, &head, row, as_json)
}

async fn discard(client: &Client, address: String, format: ListFormat) -> Result<(), Failure> {
    let doing = format!("cannot discard the outbox of {address}");
    let request = DiscardOutboxRequest {
        address: address.clone(),
    };
    let discarded = client.discard_outbox(request).await;
    match (
        discarded.map_err(|it| Failure::call(doing, client.url(), &it))?,
        format,
    ) {
        (0, _) => Err(Failure::not_found(format_args!(
            "no deleted queue {address} has dead letters left"
        ))),
        (letters, ListFormat::Json) => output::text(&format!(
            "{:#}",
            json!({"address": address, "discarded": letters})
        )),
        (letters, ListFormat::Table) => {
            tell::line(format_args!(
                "dead letters of {address} discarded: {letters}"
            ));
            Ok(())
        }
    }
}

fn row(one: &DeletedOutbox) -> Vec<String> {
    vec![
        one.address.clone(),
        age(one.deleted_at),
        one.messages.to_string(),
        bytes(one.bytes),
        one.target.clone(),
        state(one).replace('_', " "),
    ]
}

fn as_json(one: &DeletedOutbox) -> Value {
    json!({
        "address": one.address,
        "deleted_at": activity::moment(one.deleted_at),
        "messages": one.messages,
        "bytes": one.bytes,
        "target": one.target,
        "state": state(one),
    })
}

fn state(one: &DeletedOutbox) -> String {
    let name = one.state().as_str_name();
    name.trim_start_matches("STATE_").to_lowercase()
}
