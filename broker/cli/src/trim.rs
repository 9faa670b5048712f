//! `millrace trim`: removes the oldest messages of a topic.

use millrace_proto::v1::TrimRequest;
use millrace_proto::v1::trim_request::{All, Extent};
use serde_json::json;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::target::Target;

/// Options of `millrace trim`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Remove the messages below this offset; needs --partition
    #[arg(
        long,
        value_name = "OFFSET",
        requires = "partition",
        required_unless_present = "all"
    )]
    before: Option<u64>,
    /// Remove all messages
    #[arg(long, conflicts_with = "before")]
    all: bool,
    /// Trim only this partition. Without it, all are trimmed, one after the other
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace trim`, and prints each partition with the offset at which it begins now.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let address = args.target.topic_for("use `millrace purge`")?;
    let client = args.connection.client()?;
    let admin = client.admin();
    let failed = |error: millrace_client::Error| Failure::call(&address, client.url(), &error);
    let partitions: Vec<u32> = match args.partition {
        Some(partition) => vec![partition],
        None => {
            let described = admin.describe(&address.to_string()).await.map_err(failed)?;
            let all: Vec<_> = described.partitions.iter().map(|it| it.partition).collect();
            // Without partitions, the broker's refusal says why.
            if all.is_empty() { vec![0] } else { all }
        }
    };
    let all = args.all.then_some(Extent::All(All {}));
    let mut trimmed = Vec::new();
    for partition in partitions {
        let request = TrimRequest {
            address: address.to_string(),
            partition,
            extent: args.before.map(Extent::Before).or(all),
        };
        let first = admin.trim(request).await.map_err(failed)?;
        trimmed.push(json!({"partition": partition, "first": first}));
        if !args.format.is_json() {
            output::text(&format!("{partition}\t{first}"))?;
        }
    }
    args.format
        .result(&json!({"address": address.to_string(), "partitions": trimmed}))
}
