//! `millrace groups`: lists and describes consumer groups, resets their cursors, and deletes them.

mod shown;

use clap::ValueEnum;
use millrace_client::{Client, Error, Position};
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_proto::v1::verdict::Kind;
use millrace_proto::v1::{
    DeleteGroupRequest, DescribeGroupRequest, GroupSummary, ListGroupsRequest, ListOrder,
    ResetGroupRequest,
};
use millrace_types::Address;
use serde_json::Value;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::list::ListFormat;
use crate::{activity, output, read, target, tell, terminal};

pub(crate) use shown::{groups_table, summary_json, total_lag};

/// What `millrace groups` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum GroupVerb {
    /// List groups with their lag
    List,
    /// Show the members and committed offsets of one group
    Describe,
    /// Move the committed offsets of a group that has no members
    Reset,
    /// Delete a group that has no members, with its committed offsets
    Delete,
}

/// Options of `millrace groups`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to do
    #[arg(value_enum, default_value = "list", value_name = "ACTION")]
    verb: GroupVerb,
    /// Name of the group, for all but `list`: that of `read --group`, or Kafka's group.id
    #[arg(value_name = "GROUP")]
    name: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace of the group, and of a topic that has none
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// With `list`: all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// With `list`: only names that contain this text
    #[arg(long = "name", value_name = "TEXT")]
    name_part: Option<String>,
    /// With `list`: only with one of these health statuses, such as FallsBehind,Rebalancing
    #[arg(long, value_delimiter = ',', value_parser = activity::verdict_named)]
    verdict: Vec<Kind>,
    /// With `list`: sort by name, backlog, age or rate, the largest figure first
    #[arg(long, value_name = "ORDER", default_value = "name", value_parser = ListOrder::named)]
    sort: ListOrder,
    /// With `list` and `reset`: only this topic, topic/NAME or topic/NAMESPACE/NAME. Without it,
    /// `reset` takes all topics in which the group has committed offsets
    #[arg(long, value_name = "ADDRESS")]
    topic: Option<String>,
    /// With `reset`: only this partition; can be repeated
    #[arg(long, value_name = "N", requires = "topic", requires = "to")]
    partition: Vec<u32>,
    /// With `reset`: earliest, latest, an offset, or a time: 2026-01-31T09:30:00Z, or 15m for 15
    /// minutes ago
    #[arg(long, value_name = "POSITION", value_parser = read::position)]
    to: Option<Position>,
    /// With `reset`: only show what would change
    #[arg(long, requires = "to")]
    dry_run: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

impl Args {
    /// Refuses options that the action would ignore.
    fn check(&self) -> Result<(), Failure> {
        let (lists, resets) = (self.verb == GroupVerb::List, self.verb == GroupVerb::Reset);
        let wrong = if lists == self.name.is_some() {
            "`list` takes no group, and the other actions need one"
        } else if resets != self.to.is_some() {
            "`reset` needs --to, and no other action takes it"
        } else if self.topic.is_some() && !lists && !resets {
            "--topic is for `list` and `reset`"
        } else if self.all_namespaces && !lists {
            "--all-namespaces is for `list`"
        } else if self.has_filter() && !lists {
            "--name and --verdict are for `list`"
        } else {
            return Ok(());
        };
        Err(Failure::usage(wrong))
    }

    const fn has_filter(&self) -> bool {
        self.name_part.is_some() || !self.verdict.is_empty()
    }

    fn selects(&self, group: &GroupSummary) -> bool {
        let verdict = activity::kind(group.activity.as_ref());
        (self.name_part.as_ref()).is_none_or(|part| group.name.contains(part))
            && (self.verdict.is_empty() || self.verdict.contains(&verdict))
    }

    fn print(&self, json: Value, table: &str) -> Result<(), Failure> {
        match self.output {
            ListFormat::Json => output::text(&format!("{json:#}")),
            ListFormat::Table if table.is_empty() => Ok(()),
            ListFormat::Table => output::text(table),
        }
    }
}

/// Runs `millrace groups`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.check()?;
    let namespace = args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let topic = match &args.topic {
        Some(topic) => target::address(topic, Some(namespace))?.to_string(),
        None => String::new(),
    };
    let (namespace, name) = (namespace.to_owned(), args.name.clone().unwrap_or_default());
    let group = format!("group/{namespace}/{}", terminal::inline(&name));
    let client = args.connection.client()?;
    let failed = |error: Error| Failure::call(&group, client.url(), &error);
    match args.verb {
        GroupVerb::List => list(&args, &client, namespace, topic).await,
        GroupVerb::Describe => {
            let request = DescribeGroupRequest { namespace, name };
            let found = client.describe_group(request).await.map_err(failed)?;
            args.print(shown::group_json(&found), &shown::group_text(&found))
        }
        GroupVerb::Reset => {
            let request = ResetGroupRequest {
                namespace,
                name,
                topic,
                partitions: args.partition.clone(),
                to: args.to.map(Into::into),
                dry_run: args.dry_run,
            };
            let moved = client.reset_group(request).await.map_err(failed)?;
            if moved.is_empty() {
                tell::line(format_args!(
                    "{group} has no committed offsets: --topic names a topic"
                ));
            } else if args.dry_run {
                tell::line("this is a dry run: nothing was changed");
            }
            args.print(shown::resets_json(&moved), &shown::resets_table(&moved))
        }
        GroupVerb::Delete => {
            let request = DeleteGroupRequest { namespace, name };
            client.delete_group(request).await.map_err(failed)?;
            tell::line(format_args!("{group} is deleted"));
            args.print(serde_json::json!({"deleted": [group]}), "")
        }
    }
}

/// The groups with a cursor in a topic, each with its lag in that topic alone. A failure is only
/// told, since the rest of a description is still of use.
pub(crate) async fn of_topic(client: &Client, address: &Address) -> Vec<GroupSummary> {
    if address.is_queue() {
        return Vec::new();
    }
    let topic = address.to_string();
    let request = ListGroupsRequest {
        topic: topic.clone(),
        with_topics: true,
        ..ListGroupsRequest::default()
    };
    let mut groups = match client.groups(request).await {
        Ok(listed) => listed.groups,
        Err(error) if error.metadata.contains_key("feature_level") => Vec::new(),
        Err(error) => {
            let why = terminal::inline(&error.message);
            tell::line(format_args!("consumer groups are not shown: {why}"));
            Vec::new()
        }
    };
    for group in &mut groups {
        group.topics.retain(|it| it.address == topic);
    }
    groups
}

async fn list(
    args: &Args,
    client: &Client,
    namespace: String,
    topic: String,
) -> Result<(), Failure> {
    let request = ListGroupsRequest {
        namespace: if args.all_namespaces {
            String::new()
        } else {
            namespace
        },
        topic,
        with_topics: true,
        ..ListGroupsRequest::default()
    };
    let listed = client.groups(request).await;
    let mut listed =
        listed.map_err(|error| Failure::call("cannot list groups", client.url(), &error))?;
    listed.groups.retain(|group| args.selects(group));
    args.sort.sort_groups(&mut listed.groups);
    if listed.filtered {
        tell::line("only the groups that you may browse are listed");
    } else if listed.groups.is_empty() && args.has_filter() {
        tell::line("no group fits the filter");
    } else if listed.groups.is_empty() {
        tell::line("there are no groups");
    }
    let json = listed.groups.iter().map(shown::summary_json).collect();
    args.print(json, &shown::groups_table(&listed.groups))
}
