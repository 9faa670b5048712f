//! `millrace delete`: deletes queues and topics that clients have declared, that wait for their
//! resources since a restore, or that are orphans.

use millrace_proto::v1::DeleteRequest;
use serde_json::json;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::{target, tell};

/// Options of `millrace delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// queue/NAME or topic/NAME, or in full queue/NAMESPACE/NAME or topic/NAMESPACE/NAME. Either
    /// all of them are deleted, or none
    #[arg(value_name = "ADDRESS", required = true)]
    addresses: Vec<String>,
    /// Namespace of addresses that have none
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Delete messages, too; otherwise nothing is deleted if there are any
    #[arg(long)]
    force: bool,
    /// Delete what is kept of queues and topics whose YAML was deleted, with all messages. Needs
    /// the permission `manage`
    #[arg(long)]
    orphan: bool,
    #[command(flatten)]
    format: TableOrJson,
}

/// The server's reason for keeping a queue or topic that holds messages.
const NOT_EMPTY: &str = "NOT_EMPTY";

/// Runs `millrace delete`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let mut addresses = Vec::with_capacity(args.addresses.len());
    for text in &args.addresses {
        addresses.push(target::address(text, args.namespace.as_deref())?.to_string());
    }
    let client = args.connection.client()?;
    let request = DeleteRequest {
        addresses: addresses.clone(),
        force: args.force,
        orphans: args.orphan,
    };
    let deleted = client.admin().delete(request).await;
    let deleted = deleted.map_err(|error| match error.reason.as_str() {
        NOT_EMPTY => Failure::failed(format_args!("{}: --force deletes them, too", error.message)),
        _ => Failure::call("cannot delete", client.url(), &error),
    })?;
    for address in &deleted {
        tell::line(format_args!("{address} is deleted"));
    }
    let unknown: Vec<String> = addresses
        .into_iter()
        .filter(|address| !deleted.contains(address))
        .collect();
    args.format
        .result(&json!({"deleted": deleted, "not_found": unknown}))?;
    if unknown.is_empty() {
        return Ok(());
    }
    let unknown = unknown.join(", ");
    Err(Failure::not_found(format_args!("{unknown} does not exist")))
}
