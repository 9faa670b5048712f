//! The overview as text: findings, sums, and a table for each kind of object. Pure.

use std::time::Duration;

use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::verdict::Kind;
use millrace_proto::v1::{BrokerState, BrokersResponse, GroupSummary, OverviewResponse, Summary};

use super::findings::Diagnosis;
use crate::activity::{self, UNKNOWN, cells};
use crate::backup::shown;
use crate::describe::FieldTable;
use crate::groups::total_lag;
use crate::table::{age, bytes, table};

/// Number of the digits of its id by which a broker is shown.
const ID_DIGITS: usize = 8;

pub(super) fn text(
    overview: &OverviewResponse,
    findings: &Diagnosis,
    brokers: Option<&BrokersResponse>,
) -> String {
    let queue_head = "QUEUE VERDICT IN/S DONE/S READY IN-FLIGHT OLDEST DEAD CONSUMERS";
    let group_head = "GROUP VERDICT IN/S DONE/S MEMBERS LAG LATE-BY";
    let broker_head = "BROKER NODE STATE ZONE LEADS DISK-FREE SYNC-P99 CONNECTIONS UP VERSION";
    let brokers = brokers.map_or(&[][..], |it| &it.brokers);
    let parts = [
        findings.text(),
        sums(overview),
        rows(queue_head, &overview.queues, queue_row),
        rows(group_head, &overview.groups, group_row),
        rows("TOPIC VERDICT IN/S MESSAGES", &overview.topics, topic_row),
        super::balance::text(&overview.balances),
        rows(broker_head, brokers, broker_row),
    ];
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("\n")
}

fn sums(overview: &OverviewResponse) -> String {
    let mut fields = FieldTable::default();
    let (serving, all) = (overview.brokers_serving, overview.brokers);
    fields.add("Brokers", format_args!("{serving} of {all} answer"));
    let by_verdict = |all: Option<u64>, count: fn(u64, u64) -> u64| {
        let counts = overview.verdicts.iter();
        let counts = counts.map(|it| (count(it.queues, it.groups), it.kind().name()));
        let counts = counts.filter(|(count, _)| *count > 0);
        let counts: Vec<_> = counts.map(|(n, name)| format!("{n} {name}")).collect();
        match counts.is_empty() {
            true => known(all),
            false => format!("{} ({})", known(all), counts.join(", ")),
        }
    };
    let queues = by_verdict(Some(overview.queue_count), |queues, _| queues);
    fields.add("Queues", queues);
    fields.add("Groups", by_verdict(overview.group_count, |_, it| it));
    fields.add("Topics and exchanges", overview.topic_count);
    let totals = overview.totals.as_ref();
    fields.add("A second", activity::rates(totals.and_then(|it| it.rates)));
    let messages = totals.map(|it| {
        let (ready, in_flight, delayed) = (it.ready, it.in_flight, it.delayed);
        format!("{ready} ready, {in_flight} in flight, {delayed} delayed")
    });
    fields.add("In queues", known(messages));
    fields.add("Dead letters", known(totals.map(|it| it.dead_letters)));
    if overview.group_count != Some(0) {
        fields.add("Lag of groups", known(totals.map(|it| it.lag)));
    }
    let connections = overview.connections.iter();
    let connections = connections.map(|it| format!("{} {}", it.connections, it.protocol));
    let connections: Vec<_> = connections.collect();
    if !connections.is_empty() {
        fields.add("Connections", connections.join(", "));
    }
    if let Some(backups) = &overview.backups {
        fields.add("Last backup", shown::summary(backups));
    }
    fields.0
}

fn queue_row(queue: &Summary) -> Vec<String> {
    let mut row = vec![queue.address.clone()];
    row.extend(cells(queue.activity.as_ref()));
    if let Some(Stats::Queue(stats)) = &queue.stats {
        row.extend([
            stats.ready.to_string(),
            stats.in_flight.to_string(),
            age(stats.oldest),
            (stats.dead_lettered + stats.dying).to_string(),
            stats.consumers.to_string(),
        ]);
    }
    row
}

fn group_row(group: &GroupSummary) -> Vec<String> {
    let activity = group.activity.as_ref();
    let mut row = vec![format!("{}/{}", group.namespace, group.name)];
    row.extend(cells(activity));
    if activity::kind(activity) != Kind::NoLeader {
        let late_by = activity.and_then(activity::late_by);
        row.extend([
            group.members.to_string(),
            known(total_lag(group)),
            known(late_by.map(|seconds| format!("{seconds:.0}s"))),
        ]);
    }
    row
}

fn topic_row(topic: &Summary) -> Vec<String> {
    let [verdict, received, _] = cells(topic.activity.as_ref());
    let messages = match &topic.stats {
        Some(Stats::Topic(stats)) if stats.partitions == 0 => "<exchange>".to_owned(),
        Some(Stats::Topic(stats)) => stats.messages.to_string(),
        _ => UNKNOWN.to_owned(),
    };
    vec![topic.address.clone(), verdict, received, messages]
}

fn broker_row(broker: &BrokerState) -> Vec<String> {
    let or_none = |text: String| {
        if text.is_empty() {
            "<none>".into()
        } else {
            text
        }
    };
    let leads: Vec<_> = broker.leads.iter().map(u32::to_string).collect();
    let figures = broker.figures.as_ref();
    let disk = figures.map(|it| {
        let (free, size) = (bytes(it.disk_free_bytes), bytes(it.disk_size_bytes));
        format!("{free}/{size}")
    });
    let sync = figures.map(|it| {
        let sync = it.sync_p99.and_then(|it| Duration::try_from(it).ok());
        let sync = sync.map(|it| format!("{:.1}ms", it.as_secs_f64() * 1e3));
        or_none(sync.unwrap_or_default())
    });
    vec![
        or_none(broker.name.clone()),
        broker.id.chars().take(ID_DIGITS).collect(),
        state(broker).to_owned(),
        or_none(broker.zone.clone()),
        or_none(leads.join(",")),
        known(disk),
        known(sync),
        known(figures.map(|it| it.connections)),
        known(figures.map(|it| age(it.started_at))),
        or_none(broker.version.clone()),
    ]
}

pub(super) const fn state(broker: &BrokerState) -> &'static str {
    match &broker.figures {
        None => "Silent",
        Some(figures) if figures.draining => "Draining",
        Some(figures) if figures.disk_free_bytes < figures.disk_reserve_bytes => "DiskFull",
        Some(_) => "Serving",
    }
}

fn known(value: Option<impl ToString>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}

/// A table, or nothing without items. The cells that a row lacks are not known.
fn rows<T>(head: &str, items: &[T], row: fn(&T) -> Vec<String>) -> String {
    if items.is_empty() {
        return String::new();
    }
    let head: Vec<_> = head.split(' ').collect();
    let mut rows: Vec<_> = items.iter().map(row).collect();
    for row in &mut rows {
        row.resize(head.len(), UNKNOWN.to_owned());
    }
    table(&head, &rows)
}
