//! `millrace describe`: shows the declaration and state of one queue or topic.

pub(crate) mod bindings;
mod compaction;
mod consumers;
mod exchange;
mod placement;

use std::fmt::Write as _;
use std::time::Duration;

use millrace_crds::spec;
use millrace_crds::{ExpiryAction, OnFailure, Ordering, Overflow, Paused, Size, Span};
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{
    Activity, DeletionPolicy, DescribeResponse, Durability, QueueCondition, QueueLimits, QueueSpec,
    TopicSpec,
};
use placement::Placement;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::json::time;
use crate::list::{ListFormat, declared_by, state, summary};
use crate::table::{age, bytes, table};
use crate::target::Target;
use crate::{activity, call, groups, output, terminal};

/// Options of `millrace describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// Runs `millrace describe`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let client = args.connection.client()?;
    let address = call::reach(&client, &args.target, Duration::ZERO).await?;
    let described = client.admin().describe(&address.to_string()).await;
    let described = described.map_err(|error| Failure::call(&address, client.url(), &error))?;
    let readers = groups::of_topic(&client, &address).await;
    let placement = Placement::of(&client, &address).await;
    match args.output {
        ListFormat::Json => {
            let mut json = value(&described);
            placement.add_json(&mut json, &described);
            if !readers.is_empty() {
                json["groups"] = readers.iter().map(groups::summary_json).collect();
            }
            output::text(&format!("{json:#}"))
        }
        ListFormat::Table => {
            let mut fields = FieldTable(text(&described, &placement));
            fields.section("Consumer groups", &groups::groups_table(&readers));
            output::text(&fields.0)
        }
    }
}

/// Text with one name and value on each line, in two columns.
#[derive(Default)]
pub(crate) struct FieldTable(pub(crate) String);

impl FieldTable {
    pub(crate) fn add(&mut self, name: &str, value: impl std::fmt::Display) {
        let value = value.to_string();
        let value = terminal::inline(&value);
        // Writing to a string cannot fail.
        writeln!(self.0, "{:<24}{value}", format!("{name}:")).ok();
    }

    /// Adds the verdict with its evidence, and the rates and counters.
    pub(crate) fn add_activity(&mut self, activity: Option<&Activity>) {
        for (name, value) in activity.into_iter().flat_map(activity::fields) {
            self.add(name, value);
        }
        let policy = activity.map_or("", |it| &it.drop_policy);
        self.section("If the drops are intended", policy);
    }

    pub(crate) fn section(&mut self, name: &str, text: &str) {
        if text.is_empty() {
            return;
        }
        writeln!(self.0, "{name}:").ok();
        for line in text.lines() {
            writeln!(self.0, "  {line}").ok();
        }
    }
}

fn text(described: &DescribeResponse, placement: &Placement) -> String {
    let mut fields = FieldTable(String::new());
    if let Some(summary) = &described.summary {
        fields.add("Address", &summary.address);
        fields.add("State", state(summary));
        if let Some(role) = &described.link_role {
            fields.add("Role", role);
        }
        let has_no_uid = (described.declared.as_ref()).is_some_and(|it| it.uid.is_empty());
        match declared_by(summary) {
            "resource" if has_no_uid => fields.add("Declared by", "built in"),
            origin => fields.add("Declared by", origin),
        }
        fields.add_activity(summary.activity.as_ref());
        stats(&mut fields, summary.stats.as_ref());
    }
    condition(&mut fields, described.condition);
    match described.declared.as_ref() {
        Some(declared) => {
            // What a client declares has no resource.
            if !declared.uid.is_empty() {
                fields.add("Generation", declared.generation);
                fields.add("UID", &declared.uid);
            }
            match &declared.spec {
                Some(Spec::Queue(spec)) => {
                    queue(&mut fields, described.effective_queue().unwrap_or(spec))
                }
                Some(Spec::Topic(spec)) => topic(&mut fields, spec),
                None => {}
            }
        }
        None => fields.add("Declared", "<no resource of its own>"),
    }
    placement.add_fields(&mut fields);
    if let Some(governed) = &described.governed {
        crate::policy::add_sources(&mut fields, governed);
    }
    parts(&mut fields, described, placement);
    let warnings = described.warnings.iter();
    let warnings = warnings.map(|warning| format!("{}: {}\n", warning.reason, warning.message));
    fields.section("Warnings", &warnings.collect::<String>());
    fields.0
}

fn stats(fields: &mut FieldTable, stats: Option<&Stats>) {
    match stats {
        Some(Stats::Queue(stats)) => {
            fields.add("Ready", stats.ready);
            fields.add("In flight", stats.in_flight);
            fields.add("Delayed", stats.delayed.saturating_sub(stats.parked));
            if stats.parked > 0 {
                let text = format_args!("{}, which hold back their keys", stats.parked);
                fields.add("Parked", text);
            }
            fields.add("Dying", stats.dying);
            fields.add("Dead-lettered", stats.dead_lettered);
            if let Some(counts) = &stats.removed {
                fields.add("Removed", removed(counts));
            }
            fields.add("Bytes", bytes(stats.bytes));
            fields.add("Oldest", age(stats.oldest));
            fields.add("Consumers", stats.consumers);
        }
        // An exchange keeps nothing.
        Some(Stats::Topic(stats)) if stats.partitions == 0 => {}
        Some(Stats::Topic(stats)) => {
            fields.add("Partitions", stats.partitions);
            fields.add("Messages", stats.messages);
            fields.add("Bytes", bytes(stats.bytes));
        }
        None => {}
    }
}

/// The ways in which messages have left a queue, with their numbers.
fn removed(counts: &millrace_proto::v1::RemovedMessages) -> String {
    let all = [
        (counts.accepted, "accepted"),
        (counts.dead, "dead"),
        (counts.moved, "moved"),
        (counts.expired, "expired"),
        (counts.displaced, "displaced"),
        (counts.purged, "purged"),
        (counts.cancelled, "cancelled"),
        (counts.dropped, "dropped"),
    ];
    let some = all.iter().filter(|(messages, _)| *messages > 0);
    let some: Vec<_> = some
        .map(|(messages, way)| format!("{messages} {way}"))
        .collect();
    some.join(", ")
}

/// Adds what is paused, and the numbers of messages that wait for their key or are suspects.
fn condition(fields: &mut FieldTable, condition: Option<QueueCondition>) {
    let Some(condition) = condition else {
        return;
    };
    let paused = spec::paused(condition.paused());
    if paused != Paused::Nothing {
        fields.add("Paused", format_args!("{paused:?}"));
    }
    if condition.blocked > 0 {
        fields.add("Wait for their key", condition.blocked);
    }
    if condition.suspects > 0 {
        fields.add("Suspects", condition.suspects);
    }
}

/// The rules of a queue, without those that have their defaults.
fn rules(fields: &mut FieldTable, spec: &QueueSpec) {
    if let Some(owner) = spec.owner {
        let (number, node) = (owner.connection, owner.node);
        fields.add(
            "Exclusive to",
            format_args!("connection {number} of node {node:016x}"),
        );
    }
    if spec.auto_delete {
        fields.add("Auto-delete", "after its last consumer");
    }
    if spec.unused_ttl.is_some() {
        fields.add("Deleted if unused for", wire_span(spec.unused_ttl.as_ref()));
    }
    let spec = spec::queue(spec);
    if spec.ordering != Ordering::None {
        fields.add("Ordering", format_args!("{:?}", spec.ordering));
    }
    if spec.delivery.on_failure != OnFailure::Continue {
        fields.add("On failure", format_args!("{:?}", spec.delivery.on_failure));
    }
    if let Some(delay) = &spec.delivery.delay {
        fields.add("Delay", delay.as_str());
    }
    if let Some(wait) = &spec.delivery.receive_wait {
        fields.add("Receive waits", wait.as_str());
    }
    let (after, action) = (&spec.expiry.after, spec.expiry.action);
    if after.is_some() || action != ExpiryAction::Drop {
        let after = after.as_ref().map_or("by message", Span::as_str);
        fields.add("Expiry", format_args!("{after}, {action:?}"));
    }
    if spec.delivery.single_consumer {
        fields.add("Single consumer", "yes");
    }
    match spec.delivery.priorities {
        None => {}
        Some(0) => fields.add("Priorities", "ignored"),
        Some(highest) => fields.add("Priorities", format_args!("0 to {highest}")),
    }
    if let Some(priority) = spec.delivery.default_priority {
        fields.add("Default priority", format_args!("{priority}"));
    }
    if spec.delivery.oldest_percent > 0 {
        fields.add(
            "Oldest first",
            format_args!("{} %", spec.delivery.oldest_percent),
        );
    }
    if spec.limits.exclude_in_flight.is_some() {
        fields.add("Limits leave out", "messages in flight");
    }
    if spec.limits.overflow != Overflow::Reject {
        fields.add("Overflow", format_args!("{:?}", spec.limits.overflow));
    }
    let alerts = spec.alerts.unwrap_or_default();
    if let Some(oldest) = &alerts.oldest {
        fields.add("Alert at age", oldest.as_str());
    }
    if let Some(backlog) = alerts.backlog {
        fields.add("Alert at backlog", backlog);
    }
    if !alerts.disabled.is_empty() {
        let names: Vec<&str> = alerts.disabled.iter().map(|it| it.kind().name()).collect();
        fields.add("Disabled health statuses", names.join(", "));
    }
    if let Some(metrics) = spec.observability.and_then(|it| it.metrics) {
        fields.add("Metrics", format_args!("{metrics:?}"));
    }
}

fn queue(fields: &mut FieldTable, spec: &QueueSpec) {
    if let Some(delivery) = &spec.delivery {
        fields.add("Ack deadline", wire_span(delivery.ack_deadline.as_ref()));
        fields.add("Max in flight", delivery.max_in_flight);
        match delivery.max_deliveries {
            millrace_proto::DELIVERIES_UNLIMITED => fields.add("Max deliveries", "no limit"),
            limit => fields.add("Max deliveries", limit),
        }
        if let Some(backoff) = &delivery.backoff {
            let (initial, max) = (backoff.initial.as_ref(), backoff.max.as_ref());
            let (whole, milli) = (backoff.factor_milli / 1000, backoff.factor_milli % 1000);
            let factor = format!("{whole}.{milli:03}");
            let factor = factor.trim_end_matches('0').trim_end_matches('.');
            let (initial, max) = (wire_span(initial), wire_span(max));
            fields.add(
                "Backoff",
                format_args!("{initial}, times {factor} up to {max}"),
            );
        }
    }
    if let Some(limits) = &spec.limits {
        fields.add("Limits", limit_text(limits));
    }
    if let Some(route) = spec.dead_letter.as_ref().and_then(exchange::dead_route) {
        fields.add("Dead letters", route);
    } else if let Some(dead_letter) = &spec.dead_letter {
        let target = match dead_letter.queue.as_str() {
            "" if dead_letter.drop => "none: dead letters are dropped",
            "" => "its own",
            queue => queue,
        };
        fields.add("Dead-letter queue", target);
        if let Some(limits) = dead_letter
            .limits
            .as_ref()
            .filter(|_| dead_letter.queue.is_empty() && !dead_letter.drop)
        {
            fields.add("Dead-letter limits", limit_text(limits));
        }
    }
    rules(fields, spec);
    for label in &spec.labels {
        fields.add("Label", format_args!("{}={}", label.name, label.value));
    }
    fields.add("Durability", durability(spec.durability()));
    deletion(fields, spec.deletion_policy(), spec.orphan_ttl.as_ref());
}

fn topic(fields: &mut FieldTable, spec: &TopicSpec) {
    for binding in &spec.bindings {
        let (exchange, subject) = (&binding.topic, &binding.pattern);
        let text = format!(
            "{exchange} with {subject} {}",
            bindings::conditions(binding)
        );
        fields.add("Bound to", text.trim_end());
    }
    if !spec.subscriber_namespaces.is_empty() {
        fields.add(
            "Subscriber namespaces",
            spec.subscriber_namespaces.join(", "),
        );
    }
    if let Some(settings) = &spec.exchange {
        exchange::settings(fields, settings);
        fields.add("Max message bytes", size(spec.max_message_bytes));
        return deletion(fields, spec.deletion_policy(), spec.orphan_ttl.as_ref());
    }
    let mut parts = Vec::new();
    if let Some(retention) = &spec.retention {
        if retention.age.is_some() {
            parts.push(wire_span(retention.age.as_ref()));
        }
        if retention.bytes > 0 {
            parts.push(size(retention.bytes));
        }
        if retention.messages > 0 {
            parts.push(format!("{} messages", retention.messages));
        }
    }
    let kept = if parts.is_empty() {
        "everything".to_owned()
    } else {
        parts.join(", ")
    };
    fields.add("Kept per partition", kept);
    compaction::settings(fields, spec);
    fields.add("Max message bytes", size(spec.max_message_bytes));
    if let Some(partitioner) = spec::topic(spec).partitioner {
        fields.add("Partitioner", format_args!("{partitioner:?}"));
    }
    for label in &spec.labels {
        let (name, value) = (&label.name, &label.value);
        let note = millrace_records::ignored_setting(name).map(|why| format!(" ({why})"));
        let note = note.unwrap_or_default();
        fields.add("Label", format_args!("{name}={value}{note}"));
    }
    fields.add("Durability", durability(spec.durability()));
    deletion(fields, spec.deletion_policy(), spec.orphan_ttl.as_ref());
}

fn deletion(
    fields: &mut FieldTable,
    deletion: DeletionPolicy,
    ttl: Option<&prost_types::Duration>,
) {
    let mut text = policy(deletion).to_owned();
    if ttl.is_some() {
        text = format!("{text} for {}", wire_span(ttl));
    }
    fields.add("Deletion policy", text);
}

fn parts(fields: &mut FieldTable, described: &DescribeResponse, placement: &Placement) {
    bindings::add(fields, described);
    exchange::bindings(fields, described);
    compaction::removed(fields, described);
    let rows = described.partitions.iter().map(|partition| {
        let offsets = partition.offsets.unwrap_or_default();
        vec![
            partition.partition.to_string(),
            partition.shard.to_string(),
            format!("{}..{}", offsets.first, offsets.end),
            bytes(partition.bytes),
            age(partition.oldest),
            placement.leader_text(partition.shard).to_owned(),
        ]
    });
    let rows = rows.collect::<Vec<_>>();
    if !rows.is_empty() {
        let head = ["PARTITION", "SHARD", "OFFSETS", "BYTES", "OLDEST", "LEADER"];
        fields.section("Partitions", &table(&head, &rows));
    }
    let rows = described.bindings.iter().map(|binding| {
        vec![
            binding.topic.clone(),
            binding.partition.to_string(),
            binding.cursor.to_string(),
            binding.lag.to_string(),
            or_none(&binding.stalled),
        ]
    });
    let rows = rows.collect::<Vec<_>>();
    if !rows.is_empty() {
        let head = ["TOPIC", "PARTITION", "CURSOR", "LAG", "STALLED"];
        fields.section("Progress", &table(&head, &rows));
    }
    consumers::add(fields, &described.consumers);
}

fn limit_text(limits: &QueueLimits) -> String {
    let mut parts = Vec::new();
    if limits.max_messages > 0 {
        parts.push(format!("{} messages", limits.max_messages));
    }
    if limits.max_bytes > 0 {
        parts.push(size(limits.max_bytes));
    }
    if limits.max_message_bytes > 0 {
        parts.push(format!("{} a message", size(limits.max_message_bytes)));
    }
    if parts.is_empty() {
        "<none>".to_owned()
    } else {
        parts.join(", ")
    }
}

fn policy(policy: DeletionPolicy) -> &'static str {
    match policy {
        DeletionPolicy::Unspecified => "<none>",
        DeletionPolicy::Orphan => "Orphan",
        DeletionPolicy::Delete => "Delete",
    }
}

fn durability(durability: Durability) -> &'static str {
    match durability {
        Durability::Replicated => "Replicated",
        _ => "Synced",
    }
}

fn wire_span(wire: Option<&prost_types::Duration>) -> String {
    match wire.map(|wire| Duration::try_from(*wire)) {
        Some(Ok(duration)) => spec::exact(duration),
        Some(Err(_)) | None => "<none>".to_owned(),
    }
}

/// Formats a declared size exactly; [`bytes`] rounds measured sizes.
fn size(bytes: u64) -> String {
    Size::of_bytes(bytes).as_str().to_owned()
}

fn or_none(text: &str) -> String {
    if text.is_empty() {
        "<none>".to_owned()
    } else {
        text.to_owned()
    }
}

/// The JSON output.
fn value(described: &DescribeResponse) -> Value {
    let mut value = described
        .summary
        .as_ref()
        .map_or_else(|| json!({}), summary);
    if let Some(role) = &described.link_role {
        let (kind, other) = (role.kind().as_str_name(), &role.other_cluster);
        value["role"] = json!({"kind": kind, "link": role.link, "other_cluster": other});
    }
    if let Some(declared) = &described.declared {
        value["uid"] = declared.uid.as_str().into();
        value["generation"] = declared.generation.into();
        let (declared, spec) = match &declared.spec {
            Some(Spec::Queue(spec)) => (
                spec.durability(),
                json!(spec::queue_at(&declared.address, spec)),
            ),
            Some(Spec::Topic(spec)) => (spec.durability(), json!(spec::topic(spec))),
            None => (Durability::Unspecified, Value::Null),
        };
        value["durability"] = durability(declared).into();
        value["spec"] = spec;
    }
    let partitions = described.partitions.iter().map(|partition| {
        let offsets = partition.offsets.unwrap_or_default();
        json!({
            "partition": partition.partition,
            "shard": partition.shard,
            "first": offsets.first,
            "end": offsets.end,
            "bytes": partition.bytes,
            "compacted": partition.compacted,
            "oldest": partition.oldest.map(|at| time(millrace_client::timestamp(Some(at)))),
        })
    });
    value["partitions"] = partitions.collect();
    let bindings = described.bindings.iter().map(|binding| {
        json!({
            "topic": binding.topic,
            "partition": binding.partition,
            "cursor": binding.cursor,
            "lag": binding.lag,
            "stalled": binding.stalled,
        })
    });
    value["bindings"] = bindings.collect();
    if described.exchange_binding_count > 0 {
        value["exchange_bindings"] = exchange::bindings_as_json(described);
        value["exchange_binding_count"] = described.exchange_binding_count.into();
    }
    if let Some(governed) = &described.governed {
        value["effective"] = crate::policy::sources_json(governed);
    }
    value["binding_starts"] = bindings::starts(described);
    let warnings = described.warnings.iter();
    let warnings = warnings.map(|it| json!({"reason": it.reason, "message": it.message}));
    value["warnings"] = warnings.collect();
    value["consumers"] = described.consumers.iter().map(consumers::as_json).collect();
    if let Some(condition) = described.condition {
        value["paused"] = json!(spec::paused(condition.paused()));
        value["blocked"] = condition.blocked.into();
        value["suspects"] = condition.suspects.into();
    }
    value
}
