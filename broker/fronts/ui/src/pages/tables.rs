//! The tables of queues, groups and topics, which the overview and the lists share.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;

use super::chart::spark;
use super::parts::{
    Tone, address_link, consumer_count, group_lag, kind, known, link, queue_stats, rates, table,
    topic_stats, verdict,
};
use crate::format::{age, bytes, count, rate, span};
use crate::links;

/// Names are shown without their namespace if that is `scope`.
pub(super) fn queues(queues: &[v1::Summary], scope: &str) -> Html {
    let lengths = queues.iter().map(|it| backlog(it.activity.as_ref()).len());
    let minutes = lengths.max().unwrap_or(0);
    let mut columns = vec!["Name", "<Verdict", "Waiting", "In flight", "Oldest", "Dead"];
    columns.extend(["Consumers", "In/s", "Done/s"]);
    columns.extend((minutes > 0).then_some("Waiting, last hour"));
    let rows = html! {
        @for queue in queues {
            @let (activity, stats) = (queue.activity.as_ref(), queue_stats(queue));
            tr {
                td { (address_link(&queue.address, scope)) (orphan_mark(queue)) }
                td.l { (verdict(activity)) }
                td { (known(stats.map(|it| count(it.ready)))) }
                td { (known(stats.map(|it| count(it.in_flight)))) }
                td { (known(stats.map(oldest))) }
                td { (known(stats.map(|it| count(it.dead_lettered)))) }
                td { (known(consumer_count(queue).map(count))) }
                td { (known(rates(activity).map(|it| rate(it.received)))) }
                td { (known(rates(activity).map(|it| rate(it.done)))) }
                @if minutes > 0 { (trend(activity, minutes)) }
            }
        }
    };
    table(&columns, rows)
}

pub(super) fn groups(groups: &[v1::GroupSummary], scope: &str) -> Html {
    let lengths = groups.iter().map(|it| backlog(it.activity.as_ref()).len());
    let minutes = lengths.max().unwrap_or(0);
    let mut columns = vec![
        "Name", "<Verdict", "<Topic", "Members", "Lag", "Late by", "Read/s",
    ];
    columns.extend((minutes > 0).then_some("Lag, last hour"));
    let rows = html! {
        @for group in groups {
            @let activity = group.activity.as_ref();
            @let href = links::group(&group.namespace, &group.name);
            @let members = (kind(activity) != Kind::NoLeader).then_some(u64::from(group.members));
            tr {
                td { (link(&href, &group.namespace, &group.name, scope)) }
                td.l { (verdict(activity)) }
                td.l.quiet {
                    @if let Some(topic) = group.topics.first() {
                        (address_link(&topic.address, &group.namespace))
                    }
                    @if group.topics.len() > 1 { small { " +" (group.topics.len() - 1) } }
                }
                td { (known(members.map(count))) }
                td { (known(group_lag(group).map(count))) }
                td { (known(late_by(group))) }
                td { (known(rates(activity).map(|it| rate(it.done)))) }
                @if minutes > 0 { (trend(activity, minutes)) }
            }
        }
    };
    table(&columns, rows)
}

pub(super) fn topics(topics: &[v1::Summary], scope: &str) -> Html {
    let columns = [
        "Name",
        "<Kind",
        "Partitions",
        "Messages",
        "Size",
        "In/s",
        "Unrouted/s",
    ];
    let rows = html! {
        @for topic in topics {
            @let (activity, stats) = (topic.activity.as_ref(), topic_stats(topic));
            @let is_exchange = stats.is_some_and(|it| it.partitions == 0);
            tr {
                td { (address_link(&topic.address, scope)) (orphan_mark(topic)) }
                td.l {
                    @if Tone::of(kind(activity)).is_alarming() { (verdict(activity)) }
                    @else if is_exchange { "Exchange" } @else { "Topic" }
                }
                @if is_exchange { td { "–" } td { "–" } td { "–" } } @else {
                    td { (known(stats.map(|it| count(it.partitions.into())))) }
                    td { (known(stats.map(|it| count(it.messages)))) }
                    td { (known(stats.map(|it| bytes(it.bytes)))) }
                }
                td { (known(rates(activity).map(|it| rate(it.received)))) }
                td {
                    @if is_exchange { (known(rates(activity).map(|it| rate(it.unroutable)))) }
                    @else { "–" }
                }
            }
        }
    };
    table(&columns, rows)
}

/// The age of the oldest message, or a dash for an empty queue.
pub(super) fn oldest(stats: v1::QueueStats) -> String {
    stats.oldest.map_or_else(|| "–".to_owned(), age)
}

pub(super) fn late_by(group: &v1::GroupSummary) -> Option<String> {
    if group_lag(group) == Some(0) {
        return Some("–".to_owned());
    }
    Some(span(group.activity.as_ref()?.late_by?.seconds))
}

fn backlog(activity: Option<&v1::Activity>) -> &[f32] {
    let history = activity.and_then(|it| it.history.as_ref());
    history.map_or(&[][..], |it| &it.backlog[..])
}

fn trend(activity: Option<&v1::Activity>, minutes: usize) -> Html {
    let tone = Tone::of(kind(activity)).or_calm();
    html! { td.trend { (spark(backlog(activity), minutes, tone)) } }
}

fn orphan_mark(summary: &v1::Summary) -> Html {
    html! { @if summary.orphaned { " " small { "orphaned" } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_without_figures_has_no_zero_in_its_row() {
        let queue = v1::Summary {
            address: "queue/shop/billing".to_owned(),
            ..v1::Summary::default()
        };
        let table = queues(&[queue], "shop").into_string();
        assert_eq!(table.matches("Not known").count(), 7, "{table}");
        assert!(!table.contains('0'), "{table}");
    }
}
