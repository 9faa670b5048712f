//! `millrace transactions`: lists open transactions, and aborts one.

use std::time::Duration;

use clap::ValueEnum;
use millrace_client::Client;
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_proto::v1::{
    AbortTransactionRequest, AssignedPartitions, ListTransactionsRequest, TransactionSummary,
};
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::list::{ListFormat, OldestFirst};
use crate::table::{age, span};
use crate::{activity, output, tell, terminal};

/// What `millrace transactions` does.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum TransactionVerb {
    /// List open transactions, the oldest first
    List,
    /// Discard what an open transaction has written; its producer gets an error
    Abort,
}

/// Options of `millrace transactions`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to do
    #[arg(value_enum, default_value = "list", value_name = "ACTION")]
    verb: TransactionVerb,
    /// For `abort`: the id that `list` shows, which is Kafka's transactional.id
    #[arg(value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace of the producer, or of a topic that it holds up [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// With `list`: all namespaces
    #[arg(short = 'A', long, conflicts_with = "id")]
    all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// Runs `millrace transactions`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let namespace = match args.all_namespaces {
        true => "",
        false => args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE),
    };
    let (namespace, client) = (namespace.to_owned(), args.connection.client()?);
    match (args.verb, args.id) {
        (TransactionVerb::List, None) => list(&client, namespace, args.output).await,
        (TransactionVerb::Abort, Some(id)) => {
            let result = serde_json::json!({"namespace": namespace, "aborted": id});
            abort(&client, AbortTransactionRequest { namespace, id }).await?;
            match args.output {
                ListFormat::Json => output::text(&result.to_string()),
                ListFormat::Table => Ok(()),
            }
        }
        _ => Err(Failure::usage("`list` takes no id, and `abort` needs one")),
    }
}

async fn list(client: &Client, namespace: String, format: ListFormat) -> Result<(), Failure> {
    let failed = |error| Failure::call("cannot list transactions", client.url(), &error);
    let listed = client.transactions(ListTransactionsRequest { namespace });
    let listed = listed.await.map_err(failed)?;
    let listed = OldestFirst {
        items: listed.transactions,
        truncated: listed.truncated,
        filtered: listed.filtered.then_some("transactions"),
        none: "there are no open transactions",
    };
    let head = ["NAMESPACE", "ID", "STATE", "AGE", "TIMEOUT", "HOLDS UP"];
    listed.print(format, &head, row, as_json)
}

/// The namespace of the only producer with this id that the list of a namespace has.
async fn producers_namespace(client: &Client, request: &AbortTransactionRequest) -> Option<String> {
    let namespace = request.namespace.clone();
    let listed = client.transactions(ListTransactionsRequest { namespace });
    let listed = listed.await.ok().filter(|it| !it.truncated)?;
    let mut found = listed
        .transactions
        .into_iter()
        .filter(|it| it.id == request.id);
    let only = found.next().filter(|_| found.next().is_none())?;
    Some(only.namespace)
}

async fn abort(client: &Client, mut request: AbortTransactionRequest) -> Result<(), Failure> {
    if let Some(namespace) = producers_namespace(client, &request).await {
        request.namespace = namespace;
    }
    let id = format!("{}/{}", request.namespace, terminal::inline(&request.id));
    let failed = |error| Failure::call(format!("cannot abort {id}"), client.url(), &error);
    if !client.abort_transaction(request).await.map_err(failed)? {
        return Err(Failure::not_found(format_args!(
            "{id} has no open transaction"
        )));
    }
    tell::line(format_args!("the transaction of {id} is aborted"));
    Ok(())
}

fn row(one: &TransactionSummary) -> Vec<String> {
    let topic = |it: &AssignedPartitions| format!("{} {:?}", it.topic, it.partitions);
    let held = one.partitions.iter().map(topic).chain(one.groups.clone());
    vec![
        one.namespace.clone(),
        one.id.clone(),
        state(one),
        age(one.begun_at),
        span(timeout(one)),
        held.collect::<Vec<_>>().join(", "),
    ]
}

fn as_json(one: &TransactionSummary) -> Value {
    let topic = |it: &AssignedPartitions| json!({"topic": it.topic, "partitions": it.partitions});
    json!({
        "namespace": one.namespace,
        "id": one.id,
        "state": state(one),
        "begun_at": activity::moment(one.begun_at),
        "timeout_seconds": timeout(one).as_secs_f64(),
        "producer_id": one.producer_id.to_string(),
        "producer_epoch": one.producer_epoch,
        "topics": one.partitions.iter().map(topic).collect::<Value>(),
        "groups": one.groups,
    })
}

fn state(one: &TransactionSummary) -> String {
    let name = one.state().as_str_name();
    name.trim_start_matches("STATE_").to_lowercase()
}

fn timeout(one: &TransactionSummary) -> Duration {
    let timeout = one.timeout.and_then(|it| it.try_into().ok());
    timeout.unwrap_or_default()
}
