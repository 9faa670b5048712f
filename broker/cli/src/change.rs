//! `millrace change`: changes the settings of a topic that a client has declared.

use std::time::Duration;

use millrace_crds::Size;
use millrace_proto::v1::{ChangeTopicRequest, Label};
use serde_json::json;

use crate::argument::duration;
use crate::connection::Connection;
use crate::declare::{CompactionOptions, KeyHash, span};
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::target::Target;
use crate::{call, tell};

/// Options of `millrace change`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// How long to keep trying while the server cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    format: TableOrJson,
    #[command(flatten)]
    changes: TopicChanges,
    #[command(flatten)]
    compaction: CompactionOptions,
}

/// The settings that change.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Settings; those that are not given stay")]
struct TopicChanges {
    /// Number of partitions; it can only grow, and some keys then move to another partition
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// Delete messages that are older than this; 0s: keep them
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    retention: Option<Duration>,
    /// Keep at most this much in each partition, such as 5Gi; 0: no limit
    #[arg(long, value_name = "SIZE", value_parser = size)]
    retention_bytes: Option<u64>,
    /// Keep at most this many messages in each partition; 0: no limit
    #[arg(long, value_name = "N")]
    retention_messages: Option<u64>,
    /// Whether retention passes open transactions where no queue or link waits, as in Kafka
    #[arg(long, value_name = "BOOL")]
    pass_open_transactions: Option<bool>,
    /// Largest message, up to 16Mi
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_message_bytes: Option<u64>,
    /// The hash by which a key chooses its partition; keys move to other partitions
    #[arg(long, value_enum)]
    partitioner: Option<KeyHash>,
    /// Switch compaction off
    #[arg(long, conflicts_with = "CompactionOptions")]
    no_compact: bool,
    /// Add or replace a label; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = label)]
    label: Vec<Label>,
    /// Remove a label; can be repeated
    #[arg(long, value_name = "NAME")]
    remove_label: Vec<String>,
}

/// Parses a number of bytes such as `512Mi`.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    Size::new(text).bytes().map_err(|error| error.to_string())
}

fn label(text: &str) -> Result<Label, String> {
    let (name, value) = text.split_once('=').ok_or("want NAME=VALUE")?;
    let (name, value) = (name.to_owned(), value.to_owned());
    Ok(Label { name, value })
}

/// Runs `millrace change`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let address = args.target.topic_for("only topics can be changed")?;
    let changes = args.changes;
    let request = ChangeTopicRequest {
        address: address.to_string(),
        partitions: changes.partitions,
        retention_age: changes.retention.map(span),
        retention_bytes: changes.retention_bytes,
        retention_messages: changes.retention_messages,
        pass_open_transactions: changes.pass_open_transactions,
        max_message_bytes: changes.max_message_bytes,
        partitioner: changes.partitioner.map(KeyHash::wire),
        labels: changes.label,
        removed_labels: changes.remove_label,
        compaction: args.compaction.wire(),
        remove_compaction: changes.no_compact,
    };
    let unchanged = ChangeTopicRequest {
        address: address.to_string(),
        ..ChangeTopicRequest::default()
    };
    if request == unchanged {
        return Err(Failure::usage("no setting is given; --help lists them"));
    }
    let client = args.connection.client()?;
    let admin = client.admin();
    let change = || admin.change_topic(request.clone());
    call::repeat(&client, &address, args.timeout, change).await?;
    tell::line(format_args!("{address} is changed"));
    args.format.result(&json!({"address": address.to_string()}))
}
