//! `millrace list`: lists the queues and topics of one namespace, or of all.

use clap::ValueEnum;
use millrace_client::{Admin, Error};
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_proto::v1::list_request::Kind;
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::verdict::Kind as VerdictKind;
use millrace_proto::v1::{DeclaredBy, ListOrder, ListRequest, QueueStats, Summary, TopicStats};
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::json::time;
use crate::table::{age, bytes, table};
use crate::{activity, output, tell};

/// Which objects to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum What {
    /// Queues and topics
    All,
    /// Only queues
    Queues,
    /// Only topics
    Topics,
}

/// How to print the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    /// Aligned columns
    #[value(alias = "text")]
    Table,
    /// Indented JSON
    Json,
}

/// A reply that lists the oldest of some things, as far as the caller may browse them.
pub(crate) struct OldestFirst<T> {
    pub(crate) items: Vec<T>,
    pub(crate) truncated: bool,
    /// What the list is limited to, in the plural, if the caller may not browse everything.
    pub(crate) filtered: Option<&'static str>,
    /// What is said of an empty list.
    pub(crate) none: &'static str,
}

impl<T> OldestFirst<T> {
    pub(crate) fn print(
        &self,
        format: ListFormat,
        head: &[&str],
        row: fn(&T) -> Vec<String>,
        as_json: fn(&T) -> Value,
    ) -> Result<(), Failure> {
        let all = &self.items;
        if self.truncated {
            tell::line(format_args!("only the oldest {} are listed", all.len()));
        }
        if let Some(things) = self.filtered {
            tell::line(format_args!(
                "only the {things} that you may browse are listed"
            ));
        } else if all.is_empty() {
            tell::line(self.none);
        }
        match format {
            ListFormat::Json => {
                let all: Value = all.iter().map(as_json).collect();
                output::text(&format!("{all:#}"))
            }
            ListFormat::Table if all.is_empty() => Ok(()),
            ListFormat::Table => output::text(&table(head, &Vec::from_iter(all.iter().map(row)))),
        }
    }
}

/// Options of `millrace list`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to list
    #[arg(value_enum, default_value = "all")]
    what: What,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace to list
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// List all namespaces; --namespace has no effect then
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Only names that contain this text
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Only with one of these health statuses, such as NobodyConsumes,FallsBehind
    #[arg(long, value_delimiter = ',', value_parser = activity::verdict_named)]
    verdict: Vec<VerdictKind>,
    /// Only queues with dead letters
    #[arg(long)]
    dead_letters: bool,
    /// Sort by name, backlog, age or rate, the largest figure first
    #[arg(long, value_name = "ORDER", default_value = "name", value_parser = ListOrder::named)]
    sort: ListOrder,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// Lists the queues and topics of all namespaces, in the format of `--output json`.
///
/// # Errors
/// When the server refuses the call, or cannot be reached.
pub async fn as_json(admin: &Admin) -> Result<Value, Error> {
    let items = admin.list(Kind::Unspecified, "").await?;
    Ok(items.iter().map(summary).collect())
}

/// Prints the queues and topics of all namespaces as tables. `url` is that of the server, for
/// errors.
///
/// # Errors
/// When the server refuses the call, or cannot be reached.
pub async fn all(admin: &Admin, url: &str) -> Result<(), Failure> {
    let items = admin.list(Kind::Unspecified, "").await;
    let items = items.map_err(|error| Failure::call("cannot list", url, &error))?;
    warn_of_missing_figures(&items);
    print(&items, "")
}

fn warn_of_missing_figures(items: &[Summary]) {
    let missing = items.iter().filter(|item| item.stats.is_none()).count();
    if missing > 0 {
        tell::line(format_args!(
            "warning: no figures for {missing} of {}: their shards have no leader, or do not know \
             them yet; see `millrace overview`",
            items.len()
        ));
    }
}

/// Runs `millrace list`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let client = args.connection.client()?;
    let kind = match args.what {
        What::All => Kind::Unspecified,
        What::Queues => Kind::Queue,
        What::Topics => Kind::Topic,
    };
    let namespace = if args.all_namespaces {
        ""
    } else {
        args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)
    };
    let request = ListRequest {
        kind: kind.into(),
        namespace: namespace.to_owned(),
        name: args.name.clone().unwrap_or_default(),
        verdicts: args.verdict.iter().map(|it| i32::from(*it)).collect(),
        with_dead_letters: args.dead_letters,
        ..ListRequest::default()
    };
    let listed = client.admin().filtered(request).await;
    let listed = listed.map_err(|error| Failure::call("cannot list", client.url(), &error))?;
    let mut items = listed.items;
    args.sort.sort(&mut items);
    if listed.filtered {
        tell::line(format_args!(
            "only queues and topics that you may browse are listed"
        ));
        if items.is_empty() && args.output == ListFormat::Table {
            return Ok(());
        }
    }
    warn_of_missing_figures(&items);
    if args.output == ListFormat::Json {
        let items: Vec<Value> = items.iter().map(summary).collect();
        return output::text(&format!("{:#}", Value::Array(items)));
    }
    if items.is_empty() && (args.name.is_some() || !args.verdict.is_empty() || args.dead_letters) {
        tell::line("no queue or topic fits the filter");
        return Ok(());
    }
    print(&items, namespace)
}

/// Prints tables of what was found in a namespace, or in all if it is empty.
fn print(items: &[Summary], namespace: &str) -> Result<(), Failure> {
    if items.is_empty() {
        let place = match namespace {
            "" => "in any namespace".to_owned(),
            namespace => format!("in namespace {namespace}"),
        };
        tell::line(format_args!("there are no queues or topics {place}"));
        return Ok(());
    }
    output::text(&tables(items))
}

/// The columns from `VERDICT` on are left out below feature level 4.
fn tables(items: &[Summary]) -> String {
    const QUEUE: &str = "QUEUE STATE READY IN-FLIGHT DELAYED DEAD BYTES OLDEST CONSUMERS PARKED \
                         VERDICT IN/S DONE/S";
    const TOPIC: &str = "TOPIC STATE PARTITIONS MESSAGES BYTES VERDICT IN/S";
    let (topics, queues): (Vec<_>, Vec<_>) =
        (items.iter()).partition(|item| item.address.starts_with("topic/"));
    let mut texts = Vec::new();
    for (head, items) in [(QUEUE, queues), (TOPIC, topics)] {
        let mut head: Vec<_> = head.split(' ').collect();
        let figures = head.iter().take_while(|it| **it != "VERDICT").count();
        if items.iter().all(|item| item.activity.is_none()) {
            head.truncate(figures);
        }
        let row = |item: &&Summary| {
            let mut row = match &item.stats {
                Some(Stats::Queue(stats)) => queue_row(item, stats),
                Some(Stats::Topic(stats)) => topic_row(item, stats),
                None => bare_row(item, figures),
            };
            row.extend(activity::cells(item.activity.as_ref()));
            row.truncate(head.len());
            row
        };
        if !items.is_empty() {
            texts.push(table(&head, &items.iter().map(row).collect::<Vec<_>>()));
        }
    }
    texts.join("\n")
}

fn queue_row(item: &Summary, stats: &QueueStats) -> Vec<String> {
    vec![
        item.address.clone(),
        state(item).to_owned(),
        stats.ready.to_string(),
        stats.in_flight.to_string(),
        stats.delayed.saturating_sub(stats.parked).to_string(),
        (stats.dead_lettered + stats.dying).to_string(),
        bytes(stats.bytes),
        age(stats.oldest),
        stats.consumers.to_string(),
        stats.parked.to_string(),
    ]
}

/// The row of a queue or topic whose figures are not known.
fn bare_row(item: &Summary, columns: usize) -> Vec<String> {
    let mut row = vec![item.address.clone(), "Unavailable".to_owned()];
    row.resize(columns, "?".to_owned());
    row
}

fn topic_row(item: &Summary, stats: &TopicStats) -> Vec<String> {
    if stats.partitions == 0 {
        let cells = [&item.address, state(item), "<exchange>", "0", "0"];
        return cells.map(str::to_owned).into();
    }
    vec![
        item.address.clone(),
        state(item).to_owned(),
        stats.partitions.to_string(),
        stats.messages.to_string(),
        bytes(stats.bytes),
    ]
}

/// The state of a queue or topic in one word.
pub(crate) fn state(item: &Summary) -> &'static str {
    if item.orphaned { "Orphaned" } else { "Active" }
}

/// The origin of a queue or topic in one word.
pub(crate) fn declared_by(item: &Summary) -> &'static str {
    match item.declared_by() {
        DeclaredBy::Client => "client",
        DeclaredBy::File => "file",
        DeclaredBy::Resource | DeclaredBy::Unspecified => "resource",
    }
}

/// The JSON output for a queue or topic.
pub(crate) fn summary(item: &Summary) -> Value {
    let mut value = json!({
        "address": item.address,
        "orphaned": item.orphaned,
        "declared_by": declared_by(item),
    });
    match &item.stats {
        Some(Stats::Queue(stats)) => {
            let oldest = stats
                .oldest
                .map(|oldest| time(millrace_client::timestamp(Some(oldest))));
            value["queue"] = json!({
                "ready": stats.ready,
                "in_flight": stats.in_flight,
                "delayed": stats.delayed,
                "parked": stats.parked,
                "dying": stats.dying,
                "dead_lettered": stats.dead_lettered,
                "bytes": stats.bytes,
                "oldest": oldest,
                "consumers": stats.consumers,
            });
        }
        Some(Stats::Topic(stats)) => {
            value["topic"] = json!({
                "partitions": stats.partitions,
                "messages": stats.messages,
                "bytes": stats.bytes,
            });
        }
        None => {}
    }
    activity::add_json(&mut value, item.activity.as_ref());
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_or_topic_without_figures_is_listed() {
        let items = ["queue/a/b", "topic/a/c"].map(|address| Summary {
            address: address.to_owned(),
            ..Summary::default()
        });
        let text = tables(&items);
        let rows = text.lines().map(|it| it.split_whitespace().collect());
        let rows: Vec<Vec<_>> = rows.collect();
        assert_eq!(rows[1][..3], ["queue/a/b", "Unavailable", "?"]);
        assert_eq!(rows[4], ["topic/a/c", "Unavailable", "?", "?", "?"]);
    }
}
